"""The history that the repair of an accident needs outlasts its share of the disk, and every loss is explained."""

import logging

import pytest

from rewinddb.backup.service.checkpoints.lifecycle import CheckpointLimits
from rewinddb.server.data.disk_space import Disk, Levels, Space
from rewinddb.server.data.protected_history import accident_effects
from tests.backup.service.checkpoints.kit import DAY_MS, GIB, CheckpointServer

pytestmark = pytest.mark.slow

A_WEEK = CheckpointLimits(20, 7 * DAY_MS)


@pytest.fixture
def server(tmp_path):
    """Its history may take 200 KB, and begins with a checkpoint of 50 rows."""
    server = CheckpointServer(tmp_path, A_WEEK)
    server.disk_bytes, server.free_bytes = 1_000_000, GIB
    server.create_table()
    overwrite(server, 8)
    yield server
    server.end()


def overwrite(server, times):
    """Writes 50 KB of log each time, and lets a checkpoint become due."""
    for _ in range(times):
        server.put(*range(50), value=server.machine.applied_index)
        server.release_log()
        server.pass_time(3700, every_s=1850)


def accident(server):
    """Returns the log index before it."""
    before = server.machine.applied_index
    server.write(list(accident_effects(server.machine.catalog, [before + 1], server.now_ms)))
    return before


def reaches(server, log_index):
    return server.checkpoints.oldest is not None and server.checkpoints.oldest.log_index <= log_index


def test_share_applies_without_an_accident_and_is_logged(server, caplog):
    before = server.machine.applied_index
    with caplog.at_level(logging.INFO, "rewinddb.backup"):
        overwrite(server, 10)
    assert not reaches(server, before)
    assert "deleted the local history before" in caplog.text and "checkpoints.disk_percent" in caplog.text
    server.again()
    start = server.checkpoints.describe_start()
    assert f"(log entry {server.checkpoints.oldest.log_index})" in start and "share of the disk" in start


def test_accident_is_protected_for_a_day_also_after_a_restart(server):
    before = accident(server)
    overwrite(server, 10)
    server.end()
    server.start(A_WEEK)
    overwrite(server, 10)
    assert before in server.kept
    assert server.kept[-1] == server.machine.applied_index, "later checkpoints still have their share"
    overwrite(server, 5)
    assert not reaches(server, before)


def test_shortage_gives_up_the_oldest_accident_first(server, caplog):
    first = accident(server)
    overwrite(server, 8)
    second = accident(server)
    overwrite(server, 6)
    full_bytes = server.checkpoints.size_bytes
    without_history = Levels.of(1_000_000).history + full_bytes * 2 // 3
    server.checkpoints.disk = Disk(
        server.path, lambda path: Space(without_history - server.checkpoints.size_bytes, 1_000_000)
    )
    server.pass_time(60)
    assert not reaches(server, first) and reaches(server, second)
    assert "nearly full" in caplog.text and "nearly full" in server.checkpoints.describe_start()
