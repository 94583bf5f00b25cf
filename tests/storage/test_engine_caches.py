"""An engine's caches are invalidated, cleared and shrunk together."""

import pytest

from rewinddb.model.values.keys import after_prefix
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.engine_caches import STEP_BYTES, EngineCaches
from rewinddb.storage.rocks_options import RocksSettings
from tests.memory_engine import MemoryEngine
from tests.storage.storage_log import SMALL

LARGE = RocksSettings(cache_bytes=4 << 30)
KEYS = [b"r0001small", b"r0001large", b"i0002a\0k"]


def write(engine: MemoryEngine, value: bytes) -> dict[bytes, bytes | None]:
    changes = WriteSet()
    changes.rows.update(zip(KEYS, [value, value * 1000, value], strict=True))
    engine.write(changes, 1)
    return changes.rows


def read(caches: EngineCaches) -> bytes:
    """The first letter of each value."""
    [entry], _ = caches.lookups.values(b"i0002a\0", after_prefix(b"i0002a\0"), 9)
    return b"".join((value or b"")[:1] for value in (caches.rows.get(KEYS[0]), caches.rows.get(KEYS[1]), entry))


@pytest.mark.parametrize("settings", [SMALL, LARGE], ids=["small", "large"])
def test_reads_are_cached_until_write_or_clear(settings: RocksSettings) -> None:
    engine = MemoryEngine()
    caches = EngineCaches(settings, engine.get, engine.get_many, engine.scan_values)
    write(engine, b"a")
    assert read(caches) == b"aaa"
    unseen = write(engine, b"b")
    assert read(caches) == b"aaa"
    caches.written(unseen)
    assert read(caches) == b"bbb"
    write(engine, b"c")
    caches.forget()
    assert read(caches) == b"ccc"


@pytest.mark.parametrize(("settings", "expected"), [(SMALL, (b"aab", b"aac")), (LARGE, (b"bab", b"cac"))])
def test_only_large_cache_buffers_small_rows(settings: RocksSettings, expected: tuple[bytes, bytes]) -> None:
    """Resizing empties the buffer, but keeps the rows that are cached as objects."""
    engine = MemoryEngine()
    caches = EngineCaches(settings, engine.get, engine.get_many, engine.scan_values)
    write(engine, b"a")
    read(caches)
    for value, found in zip((b"b", b"c"), expected, strict=True):
        write(engine, value)
        assert list(caches.resize(settings)) == []
        assert read(caches) == found


def test_block_cache_shrinks_in_steps() -> None:
    engine, larger = MemoryEngine(), RocksSettings(cache_bytes=256 << 20)
    caches = EngineCaches(larger, engine.get, engine.get_many, engine.scan_values)
    to_free = larger.block_cache_bytes - SMALL.block_cache_bytes
    assert list(caches.resize(SMALL)) == [to_free - STEP_BYTES, to_free - 2 * STEP_BYTES, 0]


def test_growing_ends_an_unfinished_shrinking() -> None:
    engine, larger = MemoryEngine(), RocksSettings(cache_bytes=256 << 20)
    caches = EngineCaches(larger, engine.get, engine.get_many, engine.scan_values)
    shrinking = caches.resize(SMALL)
    next(shrinking)
    assert list(caches.resize(larger)) == list(shrinking) == []


def test_column_cache_is_emptied_and_resized_with_the_others() -> None:
    engine, main = MemoryEngine(), RocksSettings(is_main=True)
    caches = EngineCaches(main, engine.get, engine.get_many, engine.scan_values)
    for change in (caches.forget, lambda: caches.resize(SMALL)):
        caches.columns.mark(b"r0001", (b"a", b"b"), 256, 256)
        assert caches.columns.size_bytes
        change()
        assert not caches.columns.size_bytes
