"""Replication converges after random writes with cut connections, a killed source and feed overflows."""

import signal
import socket
import threading
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from os import kill

import psutil
import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.kit.faults.patches import patched
from integration.kit.replication import SHOP, follow, in_sync, rewinddb, same, status
from integration.kit.waiting import wait_until
from integration.migration.random_writers import COUNTED, DELETED, KEYS, WRITERS, write
from rewinddb.app.server_process import COMMAND

DROPPED_KEY = -1  # of a row whose change the overflow drops
OVERFLOW_ROWS = 3000  # three times what the patch `short_feeds` lets the source keep for a slow reader


class Wire:
    """A TCP proxy whose connections can be cut."""

    def __init__(self, to_port):
        self._to_port = to_port
        self._ends = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self):
        ends, self._ends = self._ends, []
        for end in ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._listener.close()
        self.cut()

    def _accept(self):
        with suppress(OSError):  # it is closed
            while True:
                near, _ = self._listener.accept()
                try:
                    far = socket.create_connection(("127.0.0.1", self._to_port), 10)
                except OSError:
                    near.close()
                    continue
                far.settimeout(None)
                self._ends += (near, far)
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    @staticmethod
    def _forward(source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def listen(conn, numbers):
    """Records every version of the counted rows on the replica."""
    with suppress(ReqlError):
        for change in COUNTED.changes().run(conn):
            numbers[change["new_val"]["id"]].append(change["new_val"]["n"])


def is_in_order(versions, kept):
    """Whether the replica had a row's versions in order.

    RethinkDB notifies feeds before a change is durable, so versions after `kept`, the last one acknowledged before the
    kill, may be lost once.
    """
    backwards = [after for before, after in pairwise(versions) if after <= before]
    return not backwards or (len(backwards) == 1 and backwards[0] >= kept)


def overflow(source, copy):
    """Suspends the worker while more changes occur than the source buffers."""
    readers = []

    def suspend_workers():
        """There is none for a moment after the previous fault."""
        for child in psutil.Process(copy.pid).children():
            with suppress(psutil.NoSuchProcess):
                if "rewinddb.app.worker" in child.cmdline():
                    child.suspend()
                    readers.append(child.pid)
        return readers

    wait_until(suspend_workers)
    with source.connect() as conn:
        rows = r.range(OVERFLOW_ROWS).map(lambda at: {"id": at + KEYS, "by": "overflow"})
        assert DELETED.insert(rows, durability="soft").run(conn)["errors"] == 0
        DELETED.insert({"id": DROPPED_KEY}).run(conn)
        DELETED.between(KEYS, r.maxval).delete(durability="soft").run(conn)
    for reader in readers:
        with suppress(ProcessLookupError):
            kill(reader, signal.SIGCONT)


@pytest.mark.not_deployed("it runs an altered server")
def test_replica_converges_with_versions_in_order(source, start, tmp_path, rng, rounds):
    with source.connect() as conn:
        r.db_create("shop").run(conn)
        for name in ("counted", "deleted"):
            SHOP.table_create(name).run(conn)
        COUNTED.insert(r.range(KEYS).map(lambda at: {"id": at, "n": 0})).run(conn)
    copy, wire = start(data_dir=tmp_path / "copy", command=patched(COMMAND, "short_feeds")), Wire(source.port)
    is_over, numbers, acknowledged, kept = threading.Event(), defaultdict(list), [], {}
    writers = [
        threading.Thread(target=write, args=(source, rng.random(), is_over, acknowledged)) for _ in range(WRITERS)
    ]
    with copy.connect() as conn, copy.connect() as listening:
        follow(conn, wire)
        in_sync(conn, "shop.counted", "shop.deleted")
        threading.Thread(target=listen, args=(listening, numbers), daemon=True).start()
        for writer in writers:
            writer.start()
        wait_until(lambda: sum(map(len, list(numbers.values()))) > KEYS)  # so that some rows have several versions
        faults = ["cut", "kill", "overflow", "cut", "cut"][: max(rounds, 3)]
        rng.shuffle(faults)
        for fault in faults:
            if fault == "overflow":
                with source.connect() as there:  # otherwise, the recovery from an earlier fault could copy the row
                    DELETED.wait().run(there)  # a restarted RethinkDB listens before its tables are available
                    DELETED.insert({"id": DROPPED_KEY - 1}).run(there)
                wait_until(lambda: DELETED.get(DROPPED_KEY - 1).run(conn), "a row after the earlier faults")
                in_sync(conn, "shop.counted", "shop.deleted")
                overflow(source, copy)
                wait_until(lambda: DELETED.get(DROPPED_KEY).run(conn), "the row whose change was dropped")
            elif fault == "kill":
                kept = dict(sorted(acknowledged))
                source.kill()
                wait_until(lambda: not status(conn)["in_step"])
                source.start()
            else:
                wire.cut()
            is_over.wait(rng.random() * 2)
        is_over.set()
        for writer in writers:
            writer.join()
        wait_until(lambda: status(conn)["in_step"])
        rewinddb("replicate", "--compare", "-c", f"127.0.0.1:{copy.port}")
        with source.connect() as there:
            assert same(there, conn, COUNTED)
            assert same(there, conn, DELETED)
    wire.close()
    for key, versions in numbers.items():
        assert is_in_order(versions, kept.get(key, 0)), f"versions of {key} came out of order: {versions}"
