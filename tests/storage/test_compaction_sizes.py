"""Compactions fit the free space, and files can be removed without one."""

import random

import pytest

from rewinddb.storage.compaction_sizes import (
    MAX_FILE_BYTES,
    MIN_FILE_BYTES,
    file_bytes_for,
    files_within,
    freeing_bytes,
    next_compaction_bytes,
)
from rewinddb.storage.engine import StoredFile, WriteSet
from rewinddb.storage.manifest import _record, _varints, is_complete, remove_files
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

MIB = 1 << 20


def stored(level, keys, size):
    return StoredFile(keys[:1].encode(), keys[1:].encode(), size, f"{level} {keys}", level)


FILES = [
    *(stored(0, keys, 5) for keys in ("cm", "dk")),
    *(stored(5, keys, 10) for keys in ("ab", "cf", "gz")),
    *(stored(6, keys, 100) for keys in ("aa", "bd", "eh", "ij", "kp", "qz")),
]


def test_file_size_falls_at_once_and_rises_in_large_steps():
    sizes = [MAX_FILE_BYTES]
    for room_mib in (1 << 20, 1000, 10, 130, 260, 1 << 20):
        sizes.append(file_bytes_for(room_mib * MIB, sizes[-1]))
    assert sizes[1:] == [MAX_FILE_BYTES, 8 * MIB, MIN_FILE_BYTES, MIN_FILE_BYTES, 4 * MIB, MAX_FILE_BYTES]


def test_next_compaction_is_that_of_level_0_or_of_the_file_with_the_least_overlap():
    assert next_compaction_bytes(FILES, 5) == 210
    assert next_compaction_bytes([file for file in FILES if file.level != 6], 5) == 30
    assert next_compaction_bytes([], 6) == 0


def test_files_within_a_dropped_range_cost_nothing():
    assert [file.name for file in files_within(FILES, [(b"e", b"q")])] == ["6 eh", "6 ij", "6 kp"]
    assert freeing_bytes(FILES, 5, [(b"e", b"q")]) == 20 + 200


def flush_rows(engine, rng, files):
    for _ in range(files):
        changes = WriteSet()
        changes.rows = {b"r" + rng.randbytes(8): rng.randbytes(1000) for _ in range(100)}
        engine.write(changes, engine.applied_index + 1)
        engine.flush()


def test_no_compaction_starts_without_room(tmp_path):
    room = [300_000]
    engine = RocksEngine(tmp_path, RocksSettings(cache_bytes=8 * MIB, room_bytes=lambda: room[0]))
    flush_rows(engine, random.Random(1), 35)  # more than would stall writes
    assert [file.level for file in engine.files()] == [0] * 35
    assert engine.checkpoint(tmp_path / "checkpoint") == 35
    room[0] = 10 * MIB
    engine.governor.fit_compactions()
    engine.close()
    assert "disable_auto_compactions=false" in max(tmp_path.glob("OPTIONS-*")).read_text()


def test_periodic_checks_do_not_postpone_those_of_writes(tmp_path):
    engine = RocksEngine(tmp_path, RocksSettings(cache_bytes=8 * MIB, room_bytes=lambda: 16 * MIB, compacts=False))
    checked_at = []
    engine.governor.on_growth = lambda: checked_at.append(engine.applied_index)
    for _ in range(35):  # 3.5 MB, with a check after each sixteenth of the room
        flush_rows(engine, random.Random(1), 1)
        engine.governor.fit_compactions()
    engine.close()
    assert len(checked_at) in (3, 4)


@pytest.mark.parametrize("room", [0, 3, 7, 9, 100])
def test_removed_file_is_deleted_wherever_its_record_falls_in_a_block(tmp_path, room):
    settings = RocksSettings(cache_bytes=8 * MIB, compacts=False)
    engine = RocksEngine(tmp_path, settings)
    flush_rows(engine, random.Random(1), 2)
    older, newer = sorted(engine.files(), key=lambda file: file.name)
    engine.close()
    [manifest] = tmp_path.glob("MANIFEST-*")
    pad_manifest(manifest, (32 << 10) - room)
    remove_files(tmp_path, [older])
    assert is_complete(manifest.read_bytes())
    engine = RocksEngine(tmp_path, settings)
    assert (engine.files(), engine.applied_index) == ([newer], 2)
    engine.close()
    assert not (tmp_path / older.name.lstrip("/")).exists()


def pad_manifest(manifest, size):
    """Appends an edit with a field that RocksDB ignores: a tag with the bit 1 << 13, a length and that many bytes."""
    length = size - manifest.stat().st_size - 7 - 2 - 3
    with manifest.open("ab") as file:
        file.write(_record(1, _varints((1 << 13) + 100, length) + bytes(length)))
    assert manifest.stat().st_size == size
