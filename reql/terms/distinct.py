"""The `distinct` term (terms/sort.cc; datum_stream/ordered_distinct).

On an index it is a skip scan, which jumps from value to value however many rows share each.
"""

from contextlib import suppress
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlError
from rewinddb.model.pacing import sort_stepwise, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.keys import after_prefix, key_end, key_range
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Table, TableSlice
from rewinddb.reql.runtime.values import as_string, check_array_size
from rewinddb.reql.streams.operations import MapRows, RowOperation, Rows, Terminal
from rewinddb.reql.streams.row_sources import run_terminal, slice_stream, ungrouped_stream
from rewinddb.reql.streams.stream_base import MAX_CHUNK, Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import fail, term
from rewinddb.reql.syntax.traits import INLINABLE, PROPAGATES_ROWS, SIZE_OF_FIRST
from rewinddb.reql.tables.stored_tables import StoredTable
from rewinddb.reql.terms.fields import FieldFunc
from rewinddb.reql.terms.group import value_reader

FIRST_SCAN_ENTRIES: Final = 8


class IndexedValues(Stream):
    """Each value of an index once, in its order."""

    __slots__ = ("_high", "_index", "_limit", "_low", "_reverse", "_source", "_value")

    def __init__(self, env: Env, source: StoredTable, part: TableSlice) -> None:
        super().__init__()
        assert part.index is not None
        self._source = source
        self._index = source.ordered_index(env, part.index)
        self._low, self._high = key_range(part.low, part.high, part.low_open, part.high_open)
        self._reverse = part.sorting < 0
        self._limit = FIRST_SCAN_ENTRIES
        self._value = value_reader(self._index.definition)
        self.ordered = True

    def source_chunk(self, env: Env) -> Rows | None:
        if self._low >= self._high:
            return None
        self._source.prepare_read(env)
        limit = self._limit
        self._source.prefetch(env, self._index.index_id, (self._low, self._high), limit, self._reverse)
        entries, keys = env.rows.scan_index_chunk(self._index.index_id, self._low, self._high, limit, self._reverse)
        found: dict[bytes, int] = {}
        for at, entry in enumerate(entries):
            found.setdefault(entry[: key_end(entry)], at)
        if len(entries) < limit:
            self._low = self._high
        else:
            last = entries[-1][: key_end(entries[-1])]
            if self._reverse:
                self._high = last
            else:
                self._low = after_prefix(last)
            # Reading far ahead gains nothing if many rows share a value.
            self._limit = min(limit * 2, MAX_CHUNK) if len(found) * 2 > limit else FIRST_SCAN_ENTRIES
        return [self._value(key, self._row(env, key, keys[at])) for key, at in found.items()]

    def _row(self, env: Env, key: bytes, primary_key: bytes) -> Any:
        """Loads an entry's row if the key alone does not determine the value."""
        if b"PT" not in key:
            return None
        text = env.rows.get(self._source.table.table_id, primary_key)
        return None if text is None else d.loads(text)


@term(
    Term.DISTINCT,
    "distinct",
    "1",
    optargs={"index": as_string},
    needs_path=True,
    traits=PROPAGATES_ROWS | INLINABLE | SIZE_OF_FIRST,
)
def distinct(env: Env, value: Any, *, path: Path, index: str | None = None) -> Any:
    """Returns the distinct rows in order; for a table with `index`, a stream of the index's distinct values."""
    if isinstance(value, (Table, TableSlice)):
        stream = _distinct_by_index(env, value if isinstance(value, TableSlice) else TableSlice(value), index, path)
        if stream is not None:
            return stream
    if index is not None:
        fail("Can only perform an indexed distinct on a TABLE.")
    return run_terminal(env, ungrouped_stream(env, value), Distinct())


class Distinct(Terminal):
    """Keeps the first of each set of equal rows. The accumulator maps hashable keys to rows."""

    __slots__ = ()

    def begin(self, env: Env) -> dict[Any, Any]:
        return {}

    def step(self, env: Env, accumulator: dict[Any, Any], rows: Rows) -> dict[Any, Any]:
        for key, row in zip(order.hashable_keys(rows, env.pace), rows, strict=True):
            accumulator.setdefault(key, row)
        check_array_size(env, len(accumulator))
        return accumulator

    def end(self, env: Env, accumulator: dict[Any, Any]) -> Rows:
        """The rows in order."""
        values = list(accumulator.values())
        kinds = set(map(type, accumulator))
        if kinds <= {int, float} or kinds <= {str}:
            return sorted(values)
        keys = [key if key.__class__ is tuple else order.sort_key(key) for key in stepwise(accumulator, env.pace)]
        indexes = list(range(len(keys)))
        sort_stepwise(indexes, keys, env.pace)
        return list(map(values.__getitem__, indexes))

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal]:
        return PartialDistinct(), self


class PartialDistinct(Distinct):
    """`Distinct` for one part of a parallel scan; keeps the input order."""

    __slots__ = ()

    def end(self, env: Env, accumulator: dict[Any, Any]) -> Rows:
        return list(accumulator.values())


def _distinct_by_index(env: Env, part: TableSlice, index: str | None, path: Path) -> Stream | None:
    """Runs `distinct` along an index. Returns None if the slice already uses another index."""
    primary_key = part.table.source.primary_key
    if index == primary_key:
        return slice_stream(env, part).add(MapRows(FieldFunc(env, primary_key, path), path))
    name = primary_key if index is None else index
    if part.index is not None and part.index != name:
        return None
    along = TableSlice(part.table, name, part.low, part.high, part.low_open, part.high_open, part.sorting or 1)
    if index is None:
        # Primary keys are unique, so this is a no-op; it only marks the stream as no longer a plain read.
        return slice_stream(env, along).add(RowOperation("distinct", path, lambda env, rows: rows))
    if isinstance(part.table.source, StoredTable):
        with suppress(ReqlError):  # raised again when the slice is read
            return IndexedValues(env, part.table.source, along)
    return slice_stream(env, along)
