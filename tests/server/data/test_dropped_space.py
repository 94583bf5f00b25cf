"""The files of dropped tables and indexes are deleted without further writes."""

import random
from copy import replace

import pytest
from twisted.internet.defer import execute

from rewinddb.model.log.effect import Kind
from rewinddb.server.data.disk_space import Disk, Space
from rewinddb.server.data.dropped_space import DELAY_S, INTERVAL_S, RETRY_S, DroppedSpaceCollector
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, index_function, new_index, new_table, put

SETTINGS = RocksSettings(cache_bytes=64 << 20)


class Server:
    def __init__(self, directory):
        self.now_s = 0.0
        self.compactions = 0
        self.room_bytes, self.is_short, self.is_cluster_short = 1 << 40, False, False
        settings = replace(SETTINGS, room_bytes=lambda: self.room_bytes)
        self.machine = Machine(RocksEngine(directory, settings), index_function)
        self.log = AppliedLog(self.machine)
        self.collector = DroppedSpaceCollector(
            self.machine,
            lambda: self.now_s,
            self.in_thread,
            Disk(directory, lambda path: Space(self.room_bytes, 1 << 41)),
            lambda: self.is_short,
            is_cluster_short=lambda: self.is_cluster_short,
        )

    def in_thread(self, work):
        self.compactions += 1
        return execute(work)

    def wait(self, seconds):
        for _ in range(int(seconds) + 1):
            self.now_s += 1
            self.collector.tick()

    @property
    def size(self):
        return sum(file.size_bytes for file in self.machine.engine.files())


@pytest.fixture
def server(tmp_path):
    """Tables 1 and 4 have one row, tables 2 and 3 have 500 KB each."""
    server, rng = Server(tmp_path), random.Random(1)
    server.log.add(NEW_DATABASE, *map(new_table, (1, 2, 3, 4)), put(1, b"a"), put(4, b"a"))
    for table_id in (2, 3):
        server.log.add(*(put(table_id, b"%d" % n, n=n, text=rng.randbytes(500).hex()) for n in range(500)))
    server.machine.flush()
    server.wait(DELAY_S)
    yield server
    server.machine.close()


def test_dropped_tables_are_freed_at_a_limited_rate(server):
    before = server.size
    server.log.add((Kind.DROP_TABLE, 2))
    server.wait(DELAY_S)
    assert server.size < 0.6 * before and server.machine.store.count(3) == len(list(server.machine.store.scan(3))) > 0
    server.log.add((Kind.DROP_TABLE, 3))
    server.wait(DELAY_S)
    assert server.compactions == 1
    server.wait(INTERVAL_S)
    assert server.size < 0.05 * before and server.machine.store.get(4, b"a") == b"{}"


def test_drop_waits_while_compactions_are_not_allowed(server):
    server.machine.engine.governor.allow_compactions(is_allowed=False)
    server.log.add((Kind.DROP_TABLE, 2))
    server.wait(INTERVAL_S)
    assert server.compactions == 0
    server.machine.engine.governor.allow_compactions(is_allowed=True)
    server.wait(1)
    assert server.compactions == 1


def test_dropped_index_is_freed(server):
    server.log.add(new_index(2, 5, "n"))
    server.log.build()
    server.machine.flush()
    server.log.add((Kind.DROP_INDEX, 2, 5))
    server.wait(DELAY_S)
    assert server.compactions == 1


def test_small_table_is_not_worth_a_compaction(server):
    server.log.add((Kind.DROP_TABLE, 1))
    server.wait(INTERVAL_S)
    assert server.compactions == 0


def test_drop_before_a_restart_is_freed(server, tmp_path):
    before = server.size
    server.log.add(*((Kind.DROP_TABLE, table_id) for table_id in (2, 3, 4)))
    server.machine.close()
    restarted = Server(tmp_path)
    restarted.wait(DELAY_S)
    assert restarted.size < 0.05 * before
    restarted.machine.close()


def test_drop_that_cannot_be_compacted_within_the_free_space_waits_until_the_disk_is_full(server):
    server.room_bytes = server.size // 4
    server.log.add((Kind.DROP_TABLE, 2))
    server.wait(INTERVAL_S)
    assert server.compactions == 0
    server.is_short = True
    server.wait(RETRY_S)
    assert server.compactions == 1


@pytest.mark.parametrize(("ago_s", "compactions"), [(1, 1), (INTERVAL_S, 0)])
def test_nearly_full_member_frees_the_table_whose_drop_ends_the_shortage_of_another(server, ago_s, compactions):
    server.room_bytes, server.is_cluster_short = server.size // 4, True
    server.wait(1)
    server.is_cluster_short = False
    server.wait(ago_s)
    server.log.add((Kind.DROP_TABLE, 2))
    server.wait(DELAY_S)
    assert server.compactions == compactions


def test_drop_is_compacted_if_the_remaining_rows_fit(server):
    before = server.size
    server.room_bytes = before // 4
    server.log.add(*((Kind.DROP_TABLE, table_id) for table_id in (2, 3)))
    server.wait(DELAY_S)
    assert server.size < 0.05 * before
