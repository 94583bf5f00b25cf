"""`kill -9` at random times: acknowledged writes survive, and other writes are applied at most once."""

import shutil
import subprocess
import sys
import threading
from itertools import chain, repeat
from types import SimpleNamespace

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.faults.power_cut import cut_power
from integration.kit.waiting import wait_until
from rewinddb.wal import record

pytestmark = pytest.mark.not_deployed("it kills its server")

WRITERS = 4
BATCH = 20


class Writer(threading.Thread):
    """Writes through the official driver until the server dies, and records what was acknowledged.

    Each writer has its own rows (IDs begin with its name) and one counter. After a crash, only the write that it was
    waiting for is indeterminate.
    """

    def __init__(self, number, run_number):
        super().__init__(name=f"writer {number}")
        self.number = number
        self.run_number = run_number
        self.acknowledged = {}
        self.in_doubt = {}
        self.counted = 0
        self.count_in_doubt = False
        self.failure = None

    def write(self, server):
        self.server = server
        self.start()

    def run(self):
        try:
            with self.server.connect() as conn:
                for step in range(1_000_000):
                    self.step(conn, step)
        except errors.ReqlDriverError, errors.ReqlAuthError, OSError, EOFError:
            return  # the server was killed, as expected
        except errors.ReqlError as error:
            self.failure = error

    def step(self, conn, step):
        table = r.db("crash").table("rows")
        size = BATCH if step % 5 == 0 else 1
        rows = {
            f"{self.run_number}-{self.number}-{step}-{n}": {"step": step, "n": n, "kind": n % 3} for n in range(size)
        }
        self.in_doubt = rows
        answer = table.insert([{"id": key, **row} for key, row in rows.items()], durability="hard").run(conn)
        assert answer["inserted"] == size, answer
        self.acknowledged |= rows
        self.in_doubt = {}
        self.count_in_doubt = True
        counter = r.db("crash").table("counters").get(self.number)
        answer = counter.update({"n": r.row["n"] + 1}, durability="hard").run(conn)
        assert answer["replaced"] == 1, answer
        self.counted += 1
        self.count_in_doubt = False


def start_writers(writers, server):
    """Returns once a write is acknowledged, so that every round has something to lose."""
    for writer in writers:
        writer.write(server)
    wait_until(lambda: any(writer.acknowledged or not writer.is_alive() for writer in writers), "the first write")


def prepare(conn):
    r.db_create("crash").run(conn)
    r.db("crash").table_create("rows").run(conn)
    r.db("crash").table("rows").index_create("kind").run(conn)
    r.db("crash").table_create("counters").run(conn)
    r.db("crash").table("counters").insert([{"id": n, "n": 0} for n in range(WRITERS)]).run(conn)
    r.db("crash").table("rows").index_wait().run(conn)


def check(conn, writers, known, counts):
    """Checks the database against the records of the writers of this run and all earlier ones."""
    table = r.db("crash").table("rows")
    table.index_wait().run(conn)
    found = {row.pop("id"): row for row in table.run(conn)}
    for writer in writers:
        assert writer.failure is None
        known |= writer.acknowledged
        if writer.in_doubt:
            there = [key for key in writer.in_doubt if key in found]
            assert len(there) in (0, len(writer.in_doubt)), f"half of one insert survived: {there}"
            known |= {key: writer.in_doubt[key] for key in there}
        n = r.db("crash").table("counters").get(writer.number)["n"].run(conn)
        expected = counts[writer.number] + writer.counted
        assert n in ((expected, expected + 1) if writer.count_in_doubt else (expected,))
        counts[writer.number] = n
    assert found == known
    assert table.count().run(conn) == len(known)
    for kind in range(3):
        indexed = set(table.get_all(kind, index="kind")["id"].run(conn))
        assert indexed == {key for key, row in known.items() if row["kind"] == kind}


@pytest.mark.timeout(3600)
def test_acknowledged_writes_survive_kill_9(start, rng, rounds):
    known, counts = {}, dict.fromkeys(range(WRITERS), 0)
    server = start()
    prepare(server.connect())
    flags = ("--config", str(small_flushes(server.data_dir.parent)))
    server.stop()
    delay = threading.Event()
    for run_number in range(rounds):
        server = start(*flags)
        writers = [Writer(number, run_number) for number in range(WRITERS)]
        start_writers(writers, server)
        delay.wait(rng.uniform(0.0, 0.7))
        server.kill()
        for writer in writers:
            writer.join(DEADLINE_S)
            assert not writer.is_alive()
        server = start(*flags)
        check(server.connect(), writers, known, counts)
        if run_number % 2 == 0:
            server.kill()  # again, possibly during recovery
        else:
            assert server.stop() == 0, server.output
    assert len(known) > rounds


@pytest.mark.timeout(3600)
def test_acknowledged_writes_survive_power_loss(start, rng, rounds, tmp_path):
    known, counts = {}, dict.fromkeys(range(WRITERS), 0)
    image, log = tmp_path / "image", tmp_path / "data" / "log"
    command = (sys.executable, "-m", "integration.kit.faults.power_cut", str(image))
    flags = ("--config", str(small_flushes(tmp_path)))
    server = start(*flags, command=command)
    prepare(server.connect())
    server.stop()
    delay = threading.Event()
    for run_number in range(rounds):
        server = start(*flags, command=command)
        writers = [Writer(number, run_number) for number in range(WRITERS)]
        start_writers(writers, server)
        delay.wait(rng.uniform(0.1, 0.7))
        server.kill()
        for writer in writers:
            writer.join(DEADLINE_S)
        cut_power(log, image, rng)
        shutil.rmtree(image)
        shutil.copytree(log, image)
        server = start(*flags, command=command)
        check(server.connect(), writers, known, counts)
        assert server.stop() == 0, server.output
    assert len(known) > rounds


def small_flushes(directory):
    """Settings that make crashes coincide with flushes and segment switches."""
    path = directory / "busy.yaml"
    path.write_text("storage: {flush_interval_ms: 150}\nlog: {segment_bytes: 1_048_576, retain_bytes: 0}\n")
    return path


def test_soft_writes_are_lost_whole_or_not_at_all(start, rng, tmp_path):
    """The disk hangs while soft writes are acknowledged. The power fails when it has written some of their pages."""
    image, writes = tmp_path / "image", 8
    server = start(command=(sys.executable, "-m", "integration.kit.faults.power_cut", str(image)))
    conn = server.connect()
    r.table_create("t").run(conn)
    image.with_suffix(".stall").touch()
    sent = [[{"id": [n, part], "text": f"<{n}.{part}>" * 1600} for part in range(2)] for n in range(writes)]  # 4 pages
    for n, rows in enumerate(sent):
        assert r.table("t").insert(rows, durability="soft").run(conn, atomic=True)["inserted"] == 2
        if n == 0:
            wait_until(
                lambda: b"<0.1>" in last_segment(server.data_dir).read_bytes(), "the first write is being synced"
            )
    image.with_suffix(".once").touch()  # the other writes now reach the file together
    last = sent[-1][-1]["text"].encode()
    wait_until(lambda: last in last_segment(server.data_dir).read_bytes(), "all writes are in the page cache")
    server.kill()
    survivors = []
    for kept_pages in (3, 9, 15):
        directory = tmp_path / f"cut-{kept_pages}"
        shutil.copytree(server.data_dir, directory)
        chances = chain(repeat(0, kept_pages), [1], iter(rng.random, None))
        cut_power(directory / "log", image, SimpleNamespace(random=chances.__next__))
        with start(data_dir=directory) as survivor:
            found = list(r.table("t").order_by(index="id").run(survivor.connect()))
        assert [row["id"] for row in found] == [row["id"] for rows in sent[: len(found) // 2] for row in rows]
        assert all(row == sent[row["id"][0]][row["id"][1]] for row in found)
        survivors.append(len(found) // 2)
    assert 0 < survivors[0] < survivors[-1] < writes, "each cut has to keep some writes and lose others"


@pytest.mark.timeout(3600)
def test_truncated_log_recovers_a_prefix(start, rng, rounds, tmp_path):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    server.stop()
    server = start()
    conn = server.connect()
    for n in range(6):
        r.table("t").insert({"id": n, "text": "x" * 40}).run(conn)
    server.kill()
    ends = ends_of_entries(server.data_dir, b"x" * 40)  # without the entry in which the server reports its start
    assert len(ends) == 6
    cuts = range(ends[2], ends[5] + 1) if rounds >= 200 else sorted(rng.sample(range(ends[2], ends[5] + 1), 8))
    for cut in cuts:
        directory = tmp_path / f"cut-{cut}"
        shutil.copytree(server.data_dir, directory)
        zero_behind(directory, cut)
        (directory / "log" / "synced").unlink()  # power was lost before the truncated part reached the disk
        with start(data_dir=directory) as survivor:
            ids = sorted(r.table("t")["id"].run(survivor.connect()))
            assert ids == list(range(sum(end <= cut for end in ends)))
        shutil.rmtree(directory)


def test_log_with_zeroed_acknowledged_tail_is_rejected(start, tmp_path):
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    for n in range(40):
        r.table("t").insert({"id": n}).run(conn)
    server.kill()
    end = ends_of_entries(server.data_dir)[-20]
    zero_behind(server.data_dir, end)
    command = [sys.executable, "-m", "rewinddb", "serve", "--data-dir", str(server.data_dir), "--driver-port", "0"]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert refused.returncode == 1
    assert f"{last_segment(server.data_dir).name}, offset {end}" in refused.stdout + refused.stderr


def last_segment(data_dir):
    """The segment that is being written."""
    return max(path for path in (data_dir / "log").glob("*.wal") if not path.name.startswith("spare"))


def ends_of_entries(data_dir, containing=b""):
    """The end offsets of the entries in the open segment."""
    path = last_segment(data_dir)
    found = record.decode(path.read_bytes(), int(path.name.split("-")[0], 16))
    return [
        offset + record.HEADER_BYTES + len(one.payload)
        for one, offset in zip(found.records, found.offsets, strict=True)
        if one.kind == record.Kind.ENTRY and containing in bytes(one.payload)
    ]


def zero_behind(data_dir, cut):
    """Simulates a power loss in a zero-filled segment: keeps the bytes before `cut` and zeroes the rest."""
    path = last_segment(data_dir)
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.truncate(cut)
        file.truncate(size)
