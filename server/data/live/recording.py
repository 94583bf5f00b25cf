"""The `Data` of a live query's run: one applied state, which records what is read of it."""

from collections.abc import Sequence
from typing import Final

from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.data import NewError, RowReader
from rewinddb.reql.context.responses import QueryAborted
from rewinddb.reql.planner.key_sets import Equalities, merged
from rewinddb.server.data.attempt import END
from rewinddb.server.data.live.dependencies import ANY_ROW, Dependency, EntryRange, Values, Whole
from rewinddb.server.data.overlay import PRIMARY
from rewinddb.server.data.ports import LiveRows, SnapshotRows
from rewinddb.server.data.read_only_data import ReadOnlyData
from rewinddb.server.data.refused_writes import RefusedWrites

MAX_DEPENDENCIES: Final = 2000  # keys, or ranges of one index; with more, a query depends on all rows of the table


def _read_only_error() -> ReqlOpFailedError:
    return ReqlOpFailedError("A live query can only read rows.")


class RecordingData(ReadOnlyData):
    """Holds the state at which `begin` is called, until `finish`.

    The catalog is always the live one, so a run is void if a table that it has read was redefined meanwhile.
    Implements `planner.dependencies.DependencyRecorder`.

    Attributes:
        lacks_index: Whether it has found an index that was not ready.
    """

    writer = RefusedWrites(_read_only_error)

    def __init__(self, rows: LiveRows, max_rows: int) -> None:
        super().__init__(rows)
        self.catalog = rows.catalog
        self.lacks_index = False
        self._live = rows
        self._rows: RowReader = rows
        self._failure: NewError | None = None
        self._max_rows = self._rows_left = max_rows
        self._read: dict[int, set[Dependency]] = {}  # by table ID
        self._ranges: dict[tuple[int, int], list[EntryRange]] = {}  # by table ID and index ID
        self._values = ANY_ROW
        self._trial: list[tuple[int, EntryRange]] | None = None  # with their table IDs
        self.get, self.get_many, self.count, self.scan_rows = self._get, self._get_many, self._count, self._scan_rows
        self.scan_index_chunk, self.scan_index_rows = self._scan_index_chunk, self._scan_index_rows

    def begin(self) -> None:
        self._live.states.hold(self)

    def read_from(self, rows: SnapshotRows) -> None:
        self._rows = rows

    def fail(self, error: NewError) -> None:
        self._live.states.release(self)
        self._rows, self._failure = self._live, error

    def finish(self) -> dict[int, set[Dependency]]:
        """Releases the state, and returns what was read of each table."""
        del self.get, self.get_many, self.count, self.scan_rows, self.scan_index_chunk, self.scan_index_rows  # cycles
        self._live.states.release(self)
        for (table_id, index_id), ranges in self._ranges.items():
            by_values: dict[Values, list[Range]] = {}
            for one in ranges:
                by_values.setdefault(one.values, []).append(one.keys)
            for values, keys in by_values.items():
                self._read[table_id].update([EntryRange(index_id, one, values) for one in merged(keys)])
        return {table_id: {Whole.ROWS} if Whole.ROWS in read else read for table_id, read in self._read.items()}

    def require(self, equalities: Equalities) -> None:
        self._values = Values.of(equalities) if equalities else ANY_ROW

    def begin_trial(self) -> None:
        self._trial = []

    def end_trial(self, is_used: bool) -> None:
        ranges, self._trial = self._trial or [], None
        for table_id, entries in ranges if is_used else ():
            self._add_range(table_id, entries)

    def index_ready(self, index_id: int) -> bool:
        is_ready = self._rows.index_ready(index_id)
        self.lacks_index |= not is_ready
        return is_ready

    def _get(self, table_id: int, key: bytes) -> bytes | None:
        self._record(table_id, (key,), 1)
        return self._rows.get(table_id, key)

    def _get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        self._record(table_id, keys if self._trial is None else (), len(keys))
        return self._rows.get_many(table_id, keys)

    def _count(self, table_id: int) -> int:
        self._record(table_id, (Whole.COUNT,), 0)
        return self._rows.count(table_id)

    def _scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        rows, last = self._rows.scan_rows(table_id, low, high, limit, reverse)
        self._record_range(table_id, PRIMARY, _covered(low, high, last, reverse), len(rows))
        return rows, last

    def _scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        entries, keys = self._rows.scan_index_chunk(index_id, low, high, limit, reverse)
        last = entries[-1] if 0 < len(entries) == limit else b""
        self._record_range(self._table_of(index_id), index_id, _covered(low, high, last, reverse), len(keys))
        return entries, keys

    def _scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        rows, count, last = self._rows.scan_index_rows(index_id, table_id, low, high, limit, reverse)
        self._record_range(table_id, index_id, _covered(low, high, last, reverse), count)
        return rows, count, last

    def _table_of(self, index_id: int) -> int:
        return self._rows.catalog.index_tables[index_id]

    def _record_range(self, table_id: int, index_id: int, keys: Range, rows: int) -> None:
        self._ranges.setdefault((table_id, index_id), [])
        self._record(table_id, (), rows)
        if keys[0] < keys[1] and self._trial is None:
            self._add_range(table_id, EntryRange(index_id, keys, self._values))
        elif keys[0] < keys[1] and self._trial is not None:
            self._trial.append((table_id, EntryRange(index_id, keys, self._values)))

    def _add_range(self, table_id: int, entries: EntryRange) -> None:
        ranges = self._ranges[table_id, entries.index_id]
        if len(ranges) < MAX_DEPENDENCIES:
            ranges.append(entries)
        else:
            self._read[table_id].add(Whole.ROWS)

    def _record(self, table_id: int, dependencies: Sequence[Dependency], rows: int) -> None:
        if self._failure is not None:
            raise QueryAborted(self._failure())
        read = self._read.setdefault(table_id, set())
        read.update(dependencies)
        if len(read) > MAX_DEPENDENCIES:
            self._read[table_id] = {Whole.ROWS}
        self._rows_left -= rows
        if self._rows_left < 0:
            limit = f"A live query may read {self._max_rows:,} rows at most (setting `limits.live_rows`)."
            raise QueryAborted(ReqlResourceLimitError(f"{limit}  Narrow it with an index."))


def _covered(low: bytes | None, high: bytes | None, last: bytes, reverse: bool) -> Range:
    """The part of a range that a chunk has read. `last` is its last key, or empty if it has reached the end."""
    low, high = low or b"\0", END if high is None else high
    if not last:
        return low, high
    return (last, high) if reverse else (low, last + b"\0")
