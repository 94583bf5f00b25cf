"""Random writes while links are cut, the source is killed and its queues overflow: after that the copy is equal."""

import random
import signal
import socket
import subprocess
import threading
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from os import kill

from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.backup_kit import until
from integration.replication_kit import SHOP, follow, in_step, rewinddb, same, status

KEYS = 300
WRITERS = 3
OVERFLOW_ROWS = 150_000  # a server keeps 100,000 changes for a slow reader
COUNTED = SHOP.table("counted")  # rows whose numbers only grow
DELETED = SHOP.table("deleted")


class Wire:
    """Passes connections on to a port until they are cut."""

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
                    threading.Thread(target=self._pass_on, args=ends, daemon=True).start()

    @staticmethod
    def _pass_on(source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def write(source, seed, is_over, acknowledged):
    """Writes at random for as long as it takes; while the source is away, it tries again.

    acknowledged: gets the key and the number of each counted row whose update was answered.
    """
    dice = random.Random(seed)
    while not is_over.is_set():
        with suppress(ReqlError), source.connect() as conn:
            while not is_over.is_set():
                key = dice.randrange(KEYS)
                if dice.random() < 0.6:
                    done = COUNTED.get(key).update(lambda row: {"n": row["n"] + 1}, return_changes=True).run(conn)
                    acknowledged.append((key, done["changes"][0]["new_val"]["n"]))
                elif dice.random() < 0.3:
                    DELETED.get(key).delete().run(conn)
                else:
                    DELETED.insert({"id": key, "by": seed, "n": dice.random()}, conflict="replace").run(conn)


def listen(conn, numbers):
    """Notes each version of the counted rows that the copy had."""
    with suppress(ReqlError):
        for change in COUNTED.changes().run(conn):
            numbers[change["new_val"]["id"]].append(change["new_val"]["n"])


def is_in_order(told, kept):
    """Whether a copy had the versions of a row in order. kept: the last one that was acknowledged before the source was
    killed. RethinkDB tells its feeds of a change before it is on disk, so those behind `kept` may be lost once."""
    backwards = [after for before, after in pairwise(told) if after <= before]
    return not backwards or (len(backwards) == 1 and backwards[0] >= kept)


def overflow(source, copy):
    """The process that reads from the source is stopped while more changes come than the source keeps."""
    children = subprocess.run(
        ["ps", "-o", "pid=,args=", "--ppid", str(copy.pid)], capture_output=True, text=True
    ).stdout
    readers = [int(line.split()[0]) for line in children.splitlines() if "backup.child" in line]
    for reader in readers:
        kill(reader, signal.SIGSTOP)
    with source.connect() as conn:
        rows = r.range(OVERFLOW_ROWS).map(lambda at: {"id": at + KEYS, "by": "overflow"})
        assert DELETED.insert(rows, durability="soft").run(conn)["errors"] == 0
        DELETED.between(KEYS, r.maxval).delete(durability="soft").run(conn)
    for reader in readers:
        with suppress(ProcessLookupError):
            kill(reader, signal.SIGCONT)


def test_after_quiet_the_copy_is_equal_and_had_each_version_in_order(source, start, tmp_path):
    dice = random.Random(7)  # the rest of chance is in the threads
    with source.connect() as conn:
        r.db_create("shop").run(conn)
        for name in ("counted", "deleted"):
            SHOP.table_create(name).run(conn)
        COUNTED.insert(r.range(KEYS).map(lambda at: {"id": at, "n": 0})).run(conn)
    copy, wire = start(data_dir=tmp_path / "copy"), Wire(source.port)
    is_over, numbers, acknowledged, kept = threading.Event(), defaultdict(list), [], {}
    writers = [
        threading.Thread(target=write, args=(source, dice.random(), is_over, acknowledged)) for _ in range(WRITERS)
    ]
    with copy.connect() as conn, copy.connect() as listening:
        follow(conn, wire)
        in_step(conn, "shop.counted", "shop.deleted")
        threading.Thread(target=listen, args=(listening, numbers), daemon=True).start()
        for writer in writers:
            writer.start()
        faults = ["cut", "kill", "cut", "overflow", "cut"]
        dice.shuffle(faults)
        for fault in faults:
            if fault == "overflow":
                overflow(source, copy)
            elif fault == "kill":
                kept = dict(sorted(acknowledged))
                source.kill()
                until(lambda: not status(conn)["in_step"])
                source.start()
            else:
                wire.cut()
            is_over.wait(dice.random() * 2)
        is_over.set()
        for writer in writers:
            writer.join()
        until(lambda: status(conn)["in_step"], 300)
        rewinddb("follow", "--compare", "-c", f"127.0.0.1:{copy.port}")
        with source.connect() as there:
            assert same(there, conn, COUNTED)
            assert same(there, conn, DELETED)
    wire.close()
    assert sum(map(len, numbers.values())) > KEYS
    for key, told in numbers.items():
        assert is_in_order(told, kept.get(key, 0)), f"versions of {key} came out of order: {told}"
