"""The RocksDB engine matches the reference model under any mix of operations."""

import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from rewinddb.model.values.keys import after_prefix
from rewinddb.storage import rocks, rocks_views
from rewinddb.storage.engine import Reader, View, WriteSet, scan
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.rocks_options import RocksSettings
from tests.example_counts import examples
from tests.memory_engine import MemoryEngine

SCATTERED = st.binary(min_size=1, max_size=3).map(lambda tail: b"r" + tail)
OF_A_TABLE = st.text("ab", max_size=4).map(lambda tail: b"r0001" + tail.encode())
ROWS = st.one_of(SCATTERED, OF_A_TABLE)
ENTRIES = st.text("ab", max_size=4).map(lambda tail: b"i0001" + tail.encode())  # of an index
KEYS = st.one_of(ROWS, ENTRIES)
RANGES = st.one_of(
    st.tuples(ROWS, ROWS), st.tuples(OF_A_TABLE, OF_A_TABLE), st.tuples(ENTRIES, ENTRIES)
)  # keys between the two are engine metadata
VALUES = st.one_of(st.none(), st.binary(max_size=40))
LOWEST, HIGHEST = b"r", b"s"


def everything(reader: Reader) -> list[tuple[bytes, bytes]]:
    """All rows and entries."""
    return [*scan(reader, b"i", b"j"), *scan(reader, LOWEST, HIGHEST)]


class BufferedRowsSettings(RocksSettings):
    """A tiny cache configured like a large one, so that rows overflow into `cache_buffer`."""

    recent_bytes = 20_000
    buffers_rows = True


class Engines(RuleBasedStateMachine):
    """One model and one database side by side."""

    settings_class = RocksSettings

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp(prefix="engine-laws-"))
        self.settings = self.settings_class(cache_bytes=1 << 20, memtable_bytes=64 << 10)
        self.model = MemoryEngine()
        self.disk = RocksEngine(self.directory / "db", self.settings)
        self.views: list[tuple[View, View]] = []
        self.copies = 0

    @rule(rows=st.dictionaries(KEYS, VALUES, max_size=30), ranges=st.lists(RANGES, max_size=2))
    def write(self, rows: dict[bytes, bytes | None], ranges: list[tuple[bytes, bytes]]) -> None:
        for engine in (self.model, self.disk):
            changes = WriteSet()
            for key, value in rows.items():
                changes.rows[key] = value
            for low, high in ranges:
                if low < high:
                    changes.delete_range(low, high)
            engine.write(changes, self.model.applied_index + (engine is self.model))

    @rule(count=st.integers(1, 300), size=st.integers(0, 300))
    def write_many(self, count: int, size: int) -> None:
        for engine in (self.model, self.disk):
            changes = WriteSet()
            for number in range(count):
                changes.put(b"r%03d" % number, b"%d" % count * (size // 3))
            engine.write(changes, self.model.applied_index + (engine is self.model))

    @rule(keys=st.lists(KEYS, max_size=10))
    def get(self, keys: list[bytes]) -> None:
        assert self.disk.get_many(keys) == self.model.get_many(keys) == [self.disk.get(key) for key in keys]

    @rule()
    def get_what_is_there(self) -> None:
        """Reads most keys twice, so that the second read hits the cache."""
        keys, values = self.model.scan_chunk(LOWEST, HIGHEST, 1000)
        for _ in range(2):
            assert [self.disk.get(key) for key in keys] == values
            for at in range(0, len(keys), 50):
                assert self.disk.get_many(keys[at : at + 50]) == values[at : at + 50]

    @rule(bounds=RANGES, limit=st.integers(0, 40), reverse=st.booleans(), skip=st.integers(0, 2))
    def chunk(self, bounds: tuple[bytes, bytes], limit: int, reverse: bool, skip: int) -> None:
        low, high = bounds
        expected = self.model.scan_chunk(low, high, limit, reverse, skip)
        assert self.disk.scan_chunk(low, high, limit, reverse, skip) == expected

    @rule(bounds=RANGES, limit=st.integers(0, 40), reverse=st.booleans())
    def values(self, bounds: tuple[bytes, bytes], limit: int, reverse: bool) -> None:
        low, high = bounds
        assert self.disk.scan_values(low, high, limit, reverse) == self.model.scan_values(low, high, limit, reverse)

    @rule()
    def flush(self) -> None:
        assert self.disk.flush() == self.model.flush()

    @rule()
    def reopen(self) -> None:
        self.close_views()
        self.disk.close()
        self.disk = RocksEngine(self.directory / "db", self.settings)

    @rule(cache_bytes=st.sampled_from([1 << 18, 1 << 20, 4 << 20]))
    def have_other_caches(self, cache_bytes: int) -> None:
        for _ in self.disk.resize_caches(self.settings_class(cache_bytes=cache_bytes, memtable_bytes=64 << 10)):
            self.views_and_engines_agree()

    @rule(bounds=RANGES, limit=st.integers(1, 40))
    def read_all(self, bounds: tuple[bytes, bytes], limit: int) -> None:
        next_rows = self.disk.row_reader(*bounds)
        found = next_rows(limit)
        while len(found) % limit == 0 and (more := next_rows(limit)):
            found += more
        assert found == list(scan(self.model, *bounds))

    @rule()
    @precondition(lambda self: len(self.views) < 3)
    def take_view(self) -> None:
        self.views.append((self.model.view(), self.disk.view()))

    @rule()
    @precondition(lambda self: self.copies < 3)
    def checkpoint(self) -> None:
        self.copies += 1
        copy = self.directory / f"copy{self.copies}"
        assert self.disk.checkpoint(copy) == self.model.applied_index
        reader = RocksReader(copy, self.settings)
        assert everything(reader) == everything(self.model)
        assert reader.applied_index == self.model.applied_index
        reader.close()

    @rule()
    @precondition(lambda self: bool(self.views))
    def close_a_view(self) -> None:
        for view in self.views.pop(0):
            view.close()

    def close_views(self) -> None:
        while self.views:
            self.close_a_view()

    @invariant()
    def views_and_engines_agree(self) -> None:
        assert self.disk.applied_index == self.model.applied_index
        for one, other in [(self.model, self.disk), *self.views]:
            assert everything(one) == everything(other)
        for one, other in self.views:
            assert one.applied_index == other.applied_index
            assert one.scan_chunk(b"r0", b"r1", 9, reverse=True) == other.scan_chunk(b"r0", b"r1", 9, reverse=True)
            assert one.get(b"r001") == other.get(b"r001")

    @invariant()
    def lookups_agree(self) -> None:
        """Lookups of the previous step may be cached. Also scans ranges that share one bound with a lookup."""
        lookups = [(under, after_prefix(under)) for under in (b"i0001", b"i0001a", b"i0001b", b"i0001aa")]
        others = [(b"i0001a", b"i0001c"), (b"i0001a", b"i0001ab"), (b"i0001aa", b"i0001bb"), (b"i0001b", b"i0001bab")]
        for low, high in lookups + others:
            assert self.disk.scan_values(low, high, 9) == self.model.scan_values(low, high, 9), (low, high)

    @invariant()
    def tables_and_indexes_agree(self) -> None:
        """The previous step may have recorded tombstone ranges."""
        for prefix in (b"i0001", b"r0001"):
            for reverse in (False, True):
                expected = self.model.scan_chunk(prefix, after_prefix(prefix), 50, reverse)
                assert self.disk.scan_chunk(prefix, after_prefix(prefix), 50, reverse) == expected

    def teardown(self) -> None:
        self.close_views()
        self.disk.close()
        shutil.rmtree(self.directory)


class EnginesWithBufferedRows(Engines):
    settings_class = BufferedRowsSettings


class EnginesThatRememberGaps(Engines):
    """Even a few tombstones make a scan record their range."""

    def __init__(self) -> None:
        self._slowness = pytest.MonkeyPatch()
        for module in (rocks, rocks_views):
            self._slowness.setattr(module, "MAX_SKIPS", 12)
        super().__init__()

    def teardown(self) -> None:
        super().teardown()
        self._slowness.undo()


TestEngines = Engines.TestCase
TestEngines.settings = settings(max_examples=examples(25), stateful_step_count=25)
TestEnginesWithBufferedRows = EnginesWithBufferedRows.TestCase
TestEnginesWithBufferedRows.settings = TestEngines.settings
TestEnginesThatRememberGaps = EnginesThatRememberGaps.TestCase
TestEnginesThatRememberGaps.settings = TestEngines.settings
