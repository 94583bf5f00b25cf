"""The RocksDB engine: rocksdict workarounds, crashes and damaged files."""

import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from rewinddb.model.errors import Corrupt, DiskFull, FolderInUse, NoSpace, Overloaded, StorageDamaged
from rewinddb.storage import rocks
from rewinddb.storage.bulk_load import write_sorted
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.engine_caches import STEP_BYTES
from rewinddb.storage.layout import CATALOG_HIGH, CATALOG_LOW, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import FORMAT_KEY, FORMAT_VERSION, PAUSES_S, RocksEngine, RocksReader
from rewinddb.storage.rocks_errors import convert_error
from rewinddb.storage.rocks_options import RocksSettings
from tests.platforms import needs_linux
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, index_function, new_table

SMALL = RocksSettings(cache_bytes=8 << 20, memtable_bytes=4 << 20)


def rows_of(count: int, value: bytes = b"v" * 100) -> WriteSet:
    changes = WriteSet()
    for number in range(count):
        changes.put(b"r%06d" % number, value)
    return changes


def record_empty_table(engine: RocksEngine) -> None:
    """Makes the engine remember that table 1 has no keys."""
    low, changes = table_prefix(1), WriteSet()
    changes.rows = dict.fromkeys(low + b"%c%03d" % (letter, at) for letter in b"cn" for at in range(200))
    engine.write(changes, 1)
    assert engine.scan_chunk(low, prefix_end(low), 10) == ([], [])
    assert not list(engine._tombstones.subranges(low, prefix_end(low)))


@pytest.fixture
def engine(tmp_path: Path) -> RocksEngine:
    return RocksEngine(tmp_path / "db", SMALL)


def test_view_is_snapshot_for_gets_and_scans(engine: RocksEngine) -> None:
    engine.write(rows_of(100, b"old"), 1)
    view = engine.view()
    changes = rows_of(50, b"new")
    changes.delete(b"r000099")
    changes.put(b"r000200", b"new")
    changes.delete_range(b"r000060", b"r000070")
    engine.write(changes, 2)
    engine.flush()
    keys, values = view.scan_chunk(b"r", b"s", 1000)
    assert len(keys) == 100 and set(values) == {b"old"}
    assert view.get(b"r000001") == b"old" and view.get(b"r000200") is None
    assert view.get_many([b"r000099", b"r000065"]) == [b"old", b"old"]
    assert view.applied_index == 1 and engine.applied_index == 2
    view.close()
    with pytest.raises(RuntimeError):
        view.get(b"r000001")


@pytest.mark.parametrize("limit", [1, 7, 31, 32, 33, 64, 65, 1000])
@pytest.mark.parametrize("reverse", [False, True])
def test_chunks_concatenate_to_range(engine: RocksEngine, limit: int, reverse: bool) -> None:
    engine.write(rows_of(100), 1)
    low, high = b"r000010", b"r000075"
    found: list[bytes] = []
    at_low, at_high = low, high
    while True:
        keys, values = engine.scan_chunk(at_low, at_high, limit, reverse)
        assert len(keys) == len(values)
        assert engine.scan_values(at_low, at_high, limit, reverse) == (values, keys[-1] if len(keys) == limit else b"")
        found += keys
        if len(keys) < limit:
            break
        if reverse:
            at_high = keys[-1]
        else:
            at_low = keys[-1] + b"\0"
    expected = [b"r%06d" % number for number in range(10, 75)]
    assert found == (expected[::-1] if reverse else expected)


@pytest.mark.slow
def test_unflushed_writes_are_lost_together_with_the_applied_index(tmp_path: Path) -> None:
    pid = os.spawnv(os.P_NOWAIT, sys.executable, [sys.executable, "-c", CRASHING, str(tmp_path / "db")])
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
    engine = RocksEngine(tmp_path / "db", SMALL)
    assert engine.applied_index == 5
    assert engine.get(b"r000001") == b"kept"
    assert engine.get(b"r000099") is None


CRASHING = """
import os, sys
from pathlib import Path
from rewinddb.storage import rocks, tombstone_ranges
from rewinddb.storage.bulk_load import write_sorted
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.engine_caches import STEP_BYTES
from rewinddb.storage.layout import prefix_end, table_prefix
from rewinddb.storage.rocks import RocksEngine
engine = RocksEngine(Path(sys.argv[1]))
first = WriteSet(); first.put(b"r000001", b"kept"); engine.write(first, 5)
assert engine.flush() == 5
second = WriteSet(); second.put(b"r000001", b"lost"); second.put(b"r000099", b"lost"); engine.write(second, 6)
os._exit(7)
"""


@pytest.fixture
def damaged(tmp_path: Path) -> Path:
    """A directory with 20,000 rows, some of them corrupted."""
    engine = RocksEngine(tmp_path / "damaged", SMALL)
    for start in range(20):
        changes = WriteSet()
        for number in range(start * 1000, start * 1000 + 1000):
            changes.put(b"r%06d" % number, os.urandom(100))
        engine.write(changes, start)
    engine.close()
    files = sorted((tmp_path / "damaged").glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(files[-1].read_bytes())
    data[len(data) // 2] ^= 0xFF
    files[-1].write_bytes(data)
    return tmp_path / "damaged"


@pytest.mark.slow
def test_a_damaged_file_is_reported_by_scans_of_every_kind(damaged: Path) -> None:
    reader = RocksReader(damaged, SMALL)
    for reverse in (False, True):
        with pytest.raises(Corrupt):
            reader.scan_chunk(b"r", b"s", 30_000, reverse)
    with pytest.raises(Corrupt):
        reader.get_many([b"r%06d" % number for number in range(20_000)])


@pytest.mark.slow
def test_damage_is_reported_by_view_and_row_reader(damaged: Path) -> None:
    engine = RocksEngine(damaged, SMALL)
    view = engine.view()
    with pytest.raises(Corrupt):
        view.get_many([b"r%06d" % number for number in range(20_000)])
    for reverse in (False, True):
        with pytest.raises(Corrupt):
            view.scan_chunk(b"r", b"s", 30_000, reverse)
        with pytest.raises(Corrupt):
            view.scan_values(b"r", b"s", 30_000, reverse)
    with pytest.raises(Corrupt):
        engine.row_reader(b"r", b"s")(30_000)
    view.close()
    engine.close()


@pytest.mark.slow
def test_short_scan_does_not_mistake_damage_for_end(damaged: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine, keys = RocksEngine(damaged, SMALL), [b"r%06d" % number for number in range(20_000)]
    bad = 0
    with pytest.raises(Corrupt):
        while engine.get(keys[bad]):
            bad += 20
    for low, high in ((keys[bad], keys[bad + 1]), (keys[bad - 20], keys[bad + 1])):
        for read in (engine.scan_values, engine.scan_chunk):
            for reverse in (False, True):
                with pytest.raises(Corrupt):
                    read(low, high, 64, reverse)
    engine.close()


def test_cached_results_are_not_read_again(engine: RocksEngine) -> None:
    """Writes that bypass the engine are invisible to its row, lookup and tombstone caches until they are cleared."""
    table, index = table_prefix(1), sindex_prefix(2) + b"a"

    def found() -> list[int]:
        scans = [
            engine.scan_values(table, prefix_end(table), limit, reverse)
            for limit in (1, 100)
            for reverse in (False, True)
        ]
        scans += [engine.scan_values(index, index[:-1] + b"b", limit) for limit in (1, 64)]
        rows = [engine.get(table + b"k"), *engine.get_many([table + b"k"])]
        return [len(values) for values, _ in scans] + [row is not None for row in rows]

    record_empty_table(engine)
    assert found() == [0] * 8
    engine._db[table + b"k"] = engine._db[index + b"k"] = b"unseen"
    assert found() == [0] * 8
    changes = WriteSet()
    changes.delete_range(b"x", b"y")
    engine.write(changes, 1)
    assert found() == [1] * 8


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_finds_rows_around_and_inside_former_gaps(engine: RocksEngine, reverse: bool) -> None:
    record_empty_table(engine)
    low, written = table_prefix(1), []
    for index, keys in enumerate(([b"b", b"m", b"y"], [b"a", b"f", b"z"]), 1):
        changes = WriteSet()
        for key in keys:
            changes.put(low + key, key)
        engine.write(changes, index)
        written = sorted(written + keys, reverse=reverse)
        for limit in (10, 10, 2):
            assert engine.scan_chunk(low, prefix_end(low), limit, reverse)[1] == written[:limit]


class Stalled:
    """A database stub that rejects a given number of writes."""

    def __init__(self, whole: Any, stalls: int) -> None:
        self.block_checkpoints, self.stalls = whole, stalls

    def write(self, batch: object) -> None:
        self.stalls -= 1
        if self.stalls >= 0:
            raise Exception("Incomplete: Write stall")
        self.block_checkpoints.write(batch)


def test_stalled_write_is_retried_and_applied_once(tmp_path: Path) -> None:
    pauses: list[float] = []
    engine = RocksEngine(tmp_path / "data" / "db", SMALL, pauses.append)
    whole = engine._db
    for stalls in range(len(PAUSES_S) + 1):
        pauses.clear()
        engine._db = stalled = Stalled(whole, stalls)
        engine.write(rows_of(1, b"%d" % stalls), stalls + 1)
        assert (pauses, stalled.stalls) == (list(PAUSES_S[:stalls]), -1)
        assert (engine.applied_index, engine.get(b"r000000")) == (stalls + 1, b"%d" % stalls)
    engine._db = whole
    engine.close()


def test_row_reader_does_not_fill_cache(engine: RocksEngine) -> None:
    engine.write(rows_of(5000), 1)
    engine.flush()
    before = engine.sizes()["cache_bytes"]
    assert len(engine.row_reader(b"r", b"s")(6000)) == 5000
    assert engine.sizes()["cache_bytes"] < before + 100_000


def test_ingest_invalidates_negative_caches(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    record_empty_table(engine)
    low, keys = table_prefix(1), [b"a", b"b", b"c"]
    assert engine.scan_chunk(low, prefix_end(low), 10) == ([], [])
    assert engine.get_many([low + b"b"]) == [engine.get(low + b"b")] == [None]
    file = write_sorted(tmp_path / "rows.sst", 1, [(keys, keys)], SMALL)
    assert file is not None
    engine.ingest([file.path])
    assert not file.path.exists(), "it is moved, not copied"
    assert engine.scan_chunk(low, prefix_end(low), 10) == ([low + key for key in keys], keys)
    assert engine.get_many([low + b"b"]) == [engine.get(low + b"b")] == [b"b"]
    engine.close()


class Counted:
    """A proxy for a database or iterator that records each call."""

    def __init__(self, whole: Any, calls: list[str]) -> None:
        self.block_checkpoints, self.calls = whole, calls

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: object, **options: object) -> Any:
            self.calls.append(name)
            result = getattr(self.block_checkpoints, name)(*arguments, **options)
            return Counted(result, self.calls) if name == "iter" else result

        return call


@pytest.mark.parametrize("limit", [64, 1000])
@pytest.mark.parametrize("reverse", [False, True])
def test_scan_cost_depends_on_rows_not_limit(engine: RocksEngine, limit: int, reverse: bool) -> None:
    engine.write(rows_of(2000), 1)
    calls: list[str] = []
    engine._db = Counted(engine._db, calls)
    for reader in (engine, engine.view()):
        for low, high in ((b"r001000", b"r001002"), (b"r001998", b"s"), (b"r", b"r000002")):
            calls.clear()
            assert len(reader.scan_values(low, high, limit, reverse)[0]) == 2
            assert len(calls) < 20
    calls.clear()
    assert len(engine.scan_chunk(b"r", b"s", 1000, reverse)[0]) == 1000 and len(calls) < 20, (
        "long chunks are built in C"
    )


def test_directory_has_one_writer(tmp_path: Path, engine: RocksEngine) -> None:
    with pytest.raises(FolderInUse):
        RocksEngine(tmp_path / "db", SMALL)
    RocksReader(tmp_path / "db", SMALL).close()


def test_checkpoint_opens_read_only_at_its_index(tmp_path: Path, engine: RocksEngine) -> None:
    engine.write(rows_of(10), 41)
    assert engine.checkpoint(tmp_path / "copy") == 41
    engine.write(rows_of(20), 42)
    reader = RocksReader(tmp_path / "copy", SMALL)
    assert reader.applied_index == 41
    assert len(reader.scan_chunk(b"r", b"s", 100)[0]) == 10
    reader.close()
    assert engine.sizes()["keys"] > 0


@pytest.mark.parametrize("pattern", ["OPTIONS-*", "IDENTITY", "LO[CG]*", "rocksdict-config.json"])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"[")], ids=["deleted", "overwritten"])
def test_checkpoint_survives_damage_to_a_file_without_data(tmp_path, engine, pattern, damage):
    engine.write(rows_of(10), 41)
    damage(max(engine.directory.glob(pattern)))
    assert engine.checkpoint(tmp_path / "copy") == 41
    reader = RocksReader(tmp_path / "copy", SMALL)
    assert len(reader.scan_chunk(b"r", b"s", 100)[0]) == 10
    reader.close()


def test_an_idle_engine_reports_no_work_and_no_errors(engine: RocksEngine) -> None:
    sizes = engine.sizes()
    idle = ("running_compactions", "running_flushes", "is_write_stopped", "background_errors")
    assert [sizes[name] for name in idle] == [0] * 4


class FullDisk:
    """A database stub on a full disk."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        def fail(*arguments: object, **options: object) -> None:
            raise Exception("IO error: No space left on device: while appending to a file")

        return fail


@pytest.mark.parametrize(
    "change", [lambda engine: engine.write(rows_of(1), 42), RocksEngine.flush, lambda engine: engine.ingest([])]
)
def test_rocksdb_errors_are_converted(engine: RocksEngine, change: Callable[[RocksEngine], None]) -> None:
    engine.write(rows_of(1, b"old"), 41)
    engine._db, whole = FullDisk(), engine._db
    with pytest.raises(DiskFull):
        change(engine)
    engine._db = whole
    assert (engine.applied_index, engine.get(b"r000000")) == (41, b"old")


def test_engine_closes_on_full_disk(engine: RocksEngine) -> None:
    """The unflushed data is in the log."""
    view = engine.view()
    assert engine.get(b"r000000") is None
    engine._db, whole = FullDisk(), engine._db
    engine.close()
    engine.close()
    assert not engine.has_views and not view.is_open
    with pytest.raises(Corrupt, match="is closed"):
        engine.get(b"r000000")
    assert engine.flush() == 0  # a flush on another thread may come after the close
    whole.close()


def test_checkpoint_is_refused_when_compactions_lag(
    engine: RocksEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RocksDB would block while holding the GIL. Other threads can write after the refusal."""
    engine.write(rows_of(1), 1)
    engine.flush()
    engine.write(rows_of(1), 2)  # the checkpoint flushes first, without the GIL, and that file counts
    with monkeypatch.context() as patch, pytest.raises(Overloaded, match="compactions"):
        patch.setattr(rocks, "SLOWDOWN_FILES", 3)
        engine.checkpoint(tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as other:
        patch.setattr(rocks, "SLOWDOWN_FILES", 4)
        patch.setattr(rocks, "CHECKPOINT_WAIT_S", 0.01)
        assert other.submit(engine.checkpoint, tmp_path / "copy").result() == 2


def test_checkpoint_is_not_refused_for_compactions_that_are_disabled(engine: RocksEngine, tmp_path: Path) -> None:
    """A single server takes its first checkpoint before it allows them, whatever backlog its last run has left."""
    engine.governor.allow_compactions(is_allowed=False)
    for index in range(1, rocks.SLOWDOWN_FILES + 1):
        engine.write(rows_of(1), index)
        engine.flush()
    assert engine.checkpoint(tmp_path / "copy") == rocks.SLOWDOWN_FILES


def test_checkpoint_of_a_closed_engine_is_not_reported_as_damage(engine: RocksEngine, tmp_path: Path) -> None:
    engine.close()
    with pytest.raises(Overloaded, match="closed"):
        engine.checkpoint(tmp_path / "copy")


def test_failed_checkpoint_raises(engine: RocksEngine, tmp_path: Path) -> None:
    (tmp_path / "copy").mkdir()
    with pytest.raises(Corrupt):
        engine.checkpoint(tmp_path / "copy")
    assert engine.checkpoint(tmp_path / "another") == 0


def test_stall_retries_are_bounded(tmp_path: Path) -> None:
    pauses: list[float] = []
    tiny = RocksSettings(cache_bytes=1 << 20, memtable_bytes=64 << 10, memtables=2, background_jobs=1)
    engine = RocksEngine(tmp_path / "db", tiny, pauses.append)
    stalls = 0
    for index in range(1, 2000):
        try:
            engine.write(rows_of(900, os.urandom(200)), index)
        except Overloaded:
            stalls += 1
            assert engine.applied_index < index
            break
    assert stalls == 1 and len(pauses) >= 3
    while True:  # the pause does nothing here, so wait by flushing, which frees memtables
        engine.flush()
        try:
            engine.write(rows_of(1), 5000)
            break
        except Overloaded:
            continue
    assert engine.applied_index == 5000


def test_memtables_are_a_part_of_the_cache(tmp_path: Path) -> None:
    settings = RocksSettings(cache_bytes=48 << 20)
    assert settings.write_buffer_bytes * settings.memtables <= settings.cache_bytes // 2
    engine = RocksEngine(tmp_path / "db", settings)
    for index in range(1, 5):
        engine.write(rows_of(1, bytes(1 << 20)), index)
    sizes = engine.sizes()
    assert 4 << 20 <= sizes["memtable_bytes"] <= sizes["cache_bytes"] <= settings.cache_bytes


@pytest.mark.slow
def test_open_engine_shrinks_its_caches(tmp_path: Path) -> None:
    large = RocksSettings(cache_bytes=4 << 30)
    engine = RocksEngine(tmp_path / "db", large)
    assert large.buffers_rows and not SMALL.buffers_rows
    engine.write(rows_of(1000), 1)
    keys = [b"r%06d" % number for number in range(1000)]
    assert {engine.get(key) for key in keys} == {b"v" * 100}
    left = list(engine.resize_caches(SMALL))
    assert left == sorted(left, reverse=True) and left[-1] == 0
    assert all(before - after <= STEP_BYTES for before, after in pairwise(left))
    assert engine._db.property_int_value("rocksdb.block-cache-capacity") == SMALL.block_cache_bytes
    assert len(engine._caches._buffer._data) == SMALL.buffer_bytes
    engine.write(rows_of(500, b"new"), 2)
    assert [engine.get(key) for key in keys] == [b"new"] * 500 + [b"v" * 100] * 500
    for start in range(0, 6000, 500):
        rows = {b"s%06d" % number: bytes(1000) for number in range(start, start + 500)}
        changes = WriteSet()
        changes.rows.update(rows)
        engine.write(changes, 3)
        assert all(map(engine.get, rows))
    recent = engine._caches.rows
    kept = [*recent._young.items(), *recent._old.items(), *recent._evicted.items()]
    assert SMALL.recent_bytes // 3 < sum(len(key) + len(value) for key, value in kept) < SMALL.recent_bytes * 3 // 2
    engine.close()


HINTS = {
    Overloaded: "",
    NoSpace: "then start the server again.",
    DiskFull: "then start the server again.",
    FolderInUse: "",
    Corrupt: "the server's process.",
    StorageDamaged: "is repaired.",
}


def test_errors_are_classified() -> None:
    """The server waits on a full disk, but stops if writes can never succeed."""
    for text, kind in (
        ("Incomplete: Write stall", Overloaded),
        ("IO error: No space left on device: x", NoSpace),
        ("IO error: Read-only file system: x", DiskFull),
        ("IO error: Disk quota exceeded: x", DiskFull),
        ("IO error: While lock file: x/LOCK: Resource temporarily unavailable", FolderInUse),
        ("IO error: while locking file: No locks available", FolderInUse),
        ("Corruption: block checksum mismatch", StorageDamaged),
        ("IO error: While pread offset 0 len 9: /quota/000008.sst: Input/output error", StorageDamaged),
        ("IO error: While fdatasync: x/000008.sst: Input/output error", Corrupt),
        ("Corruption: IO error: While open a file for random read: x/000008.sst: Too many open files", Corrupt),
        ("IO error: Resource temporarily unavailable", Corrupt),
    ):
        error = convert_error(Exception(text))
        assert type(error) is kind and error.message.startswith("the storage ") and error.hint.endswith(HINTS[kind]), (
            text
        )


@pytest.mark.parametrize("kind", [RocksEngine, RocksReader])
def test_existing_database_uses_current_settings(tmp_path: Path, kind: type[RocksReader]) -> None:
    RocksEngine(tmp_path / "db", SMALL).close()
    settings = RocksSettings(cache_bytes=48 << 20)
    opened = kind(tmp_path / "db", settings)
    capacity = opened._db.property_int_value("rocksdb.block-cache-capacity")
    assert capacity == settings.block_cache_bytes
    opened.close()


THREAD_PRIORITIES = """
import json, os, sys
from pathlib import Path
from rewinddb.storage.rocks import RocksEngine

engine = RocksEngine(Path(sys.argv[1]))
threads = {(task / "comm").read_text().strip(): int(task.name) for task in Path("/proc/self/task").iterdir()}
print(json.dumps({name: os.getpriority(os.PRIO_PROCESS, thread) for name, thread in threads.items()}))
engine.close()
"""


@pytest.mark.slow
@needs_linux("a priority for each thread")
def test_compactions_run_at_low_priority_and_flushes_do_not(tmp_path: Path) -> None:
    """In a process of its own: RocksDB's threads are shared by all engines, and other tests stop and start them."""
    printed = subprocess.check_output([sys.executable, "-c", THREAD_PRIORITIES, tmp_path / "db"], timeout=60)
    niceness = json.loads(printed)
    assert niceness["rocksdb:low"] >= 10
    assert niceness["rocksdb:high"] == os.getpriority(os.PRIO_PROCESS, 0)


@pytest.mark.slow
@pytest.mark.parametrize("compression", ["lz4", "zstd"])
def test_bottom_level_uses_configured_compression(tmp_path: Path, compression: str) -> None:
    rng = random.Random(5)
    words = [b"%x" % rng.getrandbits(40) for _ in range(300)]
    engine = RocksEngine(tmp_path / "db", RocksSettings(cache_bytes=8 << 20, compression=compression))
    rows = {b"r%06d" % number: b" ".join(rng.choices(words, k=60)) for number in range(3000)}
    for half in (0, 1):  # a file that overlaps no other would only be moved
        changes = WriteSet()
        changes.rows.update(list(rows.items())[half::2])
        engine.write(changes, half + 1)
        engine.flush()
    engine._db.compact_range(b"a", b"z")
    packed = sum(file.stat().st_size for file in (tmp_path / "db").glob("*.sst")) / sum(map(len, rows.values()))
    assert (0.2 < packed < 0.35) if compression == "zstd" else (0.35 < packed < 0.5)
    assert engine.scan_chunk(b"r", b"s", 5000)[1] == list(rows.values())
    engine.close()


def test_newer_storage_format_is_rejected(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    assert engine.get(FORMAT_KEY) == bytes([FORMAT_VERSION])
    newer = WriteSet()
    newer.put(FORMAT_KEY, bytes([FORMAT_VERSION + 1]))
    engine.write(newer, 1)
    engine.flush()
    engine.close()
    for opened in (RocksReader, RocksEngine, RocksEngine):  # the lock is released after the rejection
        with pytest.raises(Corrupt, match=f"storage format {FORMAT_VERSION + 1}") as caught:
            opened(tmp_path / "db", SMALL)
        assert "newer" in caught.value.hint


def test_a_catalog_that_cannot_be_read_is_refused(tmp_path: Path) -> None:
    log = AppliedLog(Machine(RocksEngine(tmp_path / "db", SMALL), index_function))
    log.add(NEW_DATABASE, new_table(1))
    log.machine.close()
    engine = RocksEngine(tmp_path / "db", SMALL)
    keys, _ = engine.scan_chunk(CATALOG_LOW, CATALOG_HIGH, 100)
    damaged = WriteSet()
    damaged.put(next(key for key in keys if key.startswith(b"c2")), b"\x92\x01")
    engine.write(damaged, engine.applied_index)
    with pytest.raises(Corrupt, match=r"the catalog document .* cannot be read"):
        Machine(engine, index_function)
    engine.close()


@pytest.mark.parametrize("limit", [5, 100])
@pytest.mark.parametrize("own_rows", [0, 3, 80])
def test_reverse_scan_stops_before_the_tombstones_of_its_neighbor(tmp_path: Path, limit: int, own_rows: int) -> None:
    neighbor, own = table_prefix(1), table_prefix(2)
    dead = [neighbor + b"%05d" % n + b"x" * 200 for n in range(4000)] + [own + b"001%04d" % n for n in range(300)]
    live = [own + b"%03d" % n for n in range(own_rows)]
    engine = RocksEngine(tmp_path, RocksSettings(compacts=False))
    for rows in (dict.fromkeys(dead + live, b"row"), dict.fromkeys(dead)):
        changes = WriteSet()
        changes.rows.update(rows)
        engine.write(changes, 1)
        engine.flush()
    cached = engine.sizes()["cache_bytes"]
    assert engine.scan_chunk(own, prefix_end(own), limit, reverse=True)[0] == live[::-1][:limit]
    assert engine.sizes()["cache_bytes"] - cached < 100_000  # the neighbor's blocks were not read
    engine.close()


def test_bulk_writes_wait_long_before_the_engine_slows_down_all_writes(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    engine._db.set_options({"disable_auto_compactions": "true"})
    with pytest.raises(Overloaded):
        for number in range(1, rocks.SLOWDOWN_FILES * 2 // 3):
            engine.check_bulk_write_room()
            engine.write(WriteSet(), number)
            engine.flush()
    engine.close()
