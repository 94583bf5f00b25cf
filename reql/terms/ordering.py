"""The `order_by` term (terms/sort.cc; datum_stream/indexed_sort).

Without the option `index`, rows are sorted in memory, within the array limit; the planner may skip those that later
terms do not need. With it, rows come in index order, and further fields only break ties.
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlCompileError, ReqlError, ReqlQueryLogicError
from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_end, key_from_bytes
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.plan import Order, Plan
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.runtime.partial_decoding import CachedRows, decoder
from rewinddb.reql.runtime.stored_values import Conditions, Selection, Table, TableSlice
from rewinddb.reql.runtime.values import as_string, check_array_size
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.parallel_scan import NotParallelizable, read_all
from rewinddb.reql.streams.row_sources import (
    ArrayStream,
    TextArrayStream,
    grouped_value,
    over_groups,
    slice_stream,
    ungrouped_stream,
)
from rewinddb.reql.streams.stream_base import Stream, check_batch_options
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, combined_determinism, convert_at_path
from rewinddb.reql.syntax.registry import NEVER, TERMS, fail, fail_limit, special
from rewinddb.reql.syntax.traits import INLINABLE, PASSES_CHANGES, PROPAGATES_ROWS, SIZE_OF_FIRST, SORTS_BY_FIELD
from rewinddb.reql.tables.stored_tables import IndexScan, TableScan
from rewinddb.reql.terms.fields import FieldFunc, fields_of, subject_of
from rewinddb.reql.terms.sort_consumers import NeededRows, needed_rows
from rewinddb.reql.terms.sorting import Sorter, SortKey, evaluate_sort_keys, reject_args, sort_rows, value_node

MAX_LOOKED_UP_ROWS: Final = 1024  # a sort that returns more does not use the column cache

NOT_A_TABLE = (
    "Indexed order_by can only be performed on a TABLE or TABLE_SLICE. Make sure order_by comes before any "
    "transformations (such as map) or filters."
)

MAX_PARALLEL_TOP_N: Final = (
    1000  # largest top-N of stored rows to parallelize; transferring more is slower than reading
)


class OrderBy(Node):
    """A compiled order_by. The compiler adds the terms that are chained to it to `consumers`."""

    __slots__ = ("_index",)

    def __init__(self, nodes: list[Node], index: Node | None, path: Path, raw: Any) -> None:
        determinism = combined_determinism(nodes if index is None else [*nodes, index])
        optargs = {} if index is None else {"index": index}
        super().__init__(self._run, Term.ORDER_BY, path, raw, determinism, arguments=nodes, optargs=optargs)
        self._index = index
        self.consumers = []

    def _run(self, env: Env) -> Any:
        first = self.arguments[0]
        if first.term == Term.ARGS:
            convert_at_path(lambda env, node: reject_args(node), env, first, self.path)
        value = first.run(env)
        try:
            grouped = grouped_value(env, value)
            if grouped is not None:
                return over_groups(env, grouped, lambda group_value: self._order(env, group_value))
            return self._order(env, value)
        except ReqlError as error:
            if error.path is None:
                error.path = first.path if error.at == 0 else self.path
            raise

    def _order(self, env: Env, value: Any) -> Any:
        sort_keys = evaluate_sort_keys(env, self.arguments[1:])
        part: TableSlice | None = None
        stream: Stream | None = None
        conditions: Conditions = ()
        if isinstance(value, (Table, TableSlice)):
            part = value if isinstance(value, TableSlice) else TableSlice(value)
        elif value.__class__ is Selection:
            part, stream, conditions = TableSlice(value.table), value.stream, value.conditions
        else:
            stream = ungrouped_stream(env, value)
        if stream is not None and stream.is_exhausted():
            if self._index is None:
                _require_sort_key(sort_keys)
        elif self._index is not None:
            if part is None or stream is not None:
                fail(NOT_A_TABLE)
            part = self._sorted_part(env, part)
            if not sort_keys:
                return part
            scan = slice_stream(env, part)
            stream, conditions = IndexedSort(scan, sort_keys, part.index or ""), scan.conditions
        else:
            if stream is None:
                assert part is not None
                stream = slice_stream(env, part)
                conditions = stream.conditions
            _require_sort_key(sort_keys)
            needed = needed_rows(env, self.consumers or (), may_be_hoisted=self.determinism != NEVER)
            is_strict = env.array_limit < env.world.array_limit  # the query has asked for the error of a large sort
            planned = None
            if isinstance(stream, TableScan) and env.world.plans_filters and not is_strict:
                if part is not None and needed.is_counted and not stream.steps and all(map(_is_field_name, sort_keys)):
                    Plan((Rule.UNSORTED_COUNT,)).report(env, stream.source)
                    return Selection(part.table, stream, conditions)
                planned = _planned_sort(env, stream, sort_keys, needed)
            count = None if needed.filters or needed.has_steps else needed.limit
            stream = _sort_state(env, stream, sort_keys, count).sort(env, stream) if planned is None else planned
        if part is not None:
            return Selection(part.table, stream, conditions)
        return [*stream.rows(env)] if stream.is_array or not stream.is_exhausted() else stream

    def _sorted_part(self, env: Env, part: TableSlice) -> TableSlice:
        """The slice in the order of the index."""
        assert self._index is not None
        descending = self._index.term == Term.DESC
        index = convert_at_path(as_string, env, self._index.run(env), value_node(self._index).path)
        if part.sorting:
            raise ReqlQueryLogicError("Cannot perform multiple indexed ORDER_BYs on the same table.", part.table.path)
        if part.index is not None and part.index != index:
            raise ReqlQueryLogicError(
                f"Cannot order by index `{index}` after calling BETWEEN on index `{part.index}`.", part.table.path
            )
        sorting = -1 if descending else 1
        return TableSlice(part.table, index, part.low, part.high, part.low_open, part.high_open, sorting)


def _require_sort_key(sort_keys: list[SortKey]) -> None:
    if not sort_keys:
        fail("Must specify something to order by.")


def _is_field_name(sort_key: SortKey) -> bool:
    return isinstance(sort_key.func, FieldFunc) and sort_key.func.key.__class__ is str


def _planned_sort(env: Env, scan: TableScan, sort_keys: list[SortKey], needed: NeededRows) -> Stream | None:
    """Returns the needed rows in order. Returns None if no plan skips any: the sort is then that of RethinkDB."""
    if scan.steps and not _steps_keep_fields(env, scan, sort_keys, needed):
        return None
    if not scan.narrow_sort(needed.filters, None if needed.limit is None else _order(sort_keys, needed.limit)):
        return None
    steps = scan.take_steps()
    if needed.filters:
        Plan((Rule.FILTER_BEFORE_SORT,)).report(env, scan.source)
    if needed.limit is not None and (steps or needed.has_steps):
        Plan((Rule.LIMIT_BEFORE_STEP,)).report(env, scan.source)
    sorting = _sort_state(env, scan, sort_keys, needed.limit)
    sorting.counts_all = False
    sorting.is_moved = bool(steps) or (needed.limit is not None and (needed.has_steps or bool(needed.filters)))
    stream = sorting.sort(env, scan)
    if scan.has_failing_rows:
        rows = list(stream.rows(env))
        scan.raise_failure(env, rows)
        stream = ArrayStream(rows)
    for step in steps:
        stream.add(step)
    return stream


def _steps_keep_fields(env: Env, scan: TableScan, sort_keys: list[SortKey], needed: NeededRows) -> bool:
    """Whether the sort and the filters after it give the same result before the scan's steps."""
    reads = [fields_of([sort_key.func for sort_key in sort_keys]), *(one.reads() for one in needed.filters)]
    return all((step := one.step(env)) is not None and all(map(step.keeps_all, reads)) for one in scan.steps)


def _order(sort_keys: list[SortKey], limit: int) -> Order | None:
    keys = []
    for func, is_descending in sort_keys:
        if not (subject := subject_of(func)):
            break
        keys.append((subject, is_descending))
    return Order(keys, limit, len(keys) < len(sort_keys)) if keys else None


def _sort_state(env: Env, stream: Stream, sort_keys: list[SortKey], count: int | None) -> SortState:
    """Sorts all rows, or finds the first `count` of them."""
    check_batch_options(env)
    reads = fields_of([sort_key.func for sort_key in sort_keys]) if stream.keeps_texts() else None
    return SortState(sort_keys, count) if reads is None else TextSortState(sort_keys, count, reads)


class SortState:
    """The state of an in-memory sort; a `StreamConsumer`. `count` limits it to the first rows.

    Attributes:
        counts_all: The array limit applies to all rows, as in RethinkDB, and not only to those that it keeps.
        is_moved: Its input or `count` is due to an index, which another process may not know yet, or any more.
    """

    is_full = False
    counts_all = True
    is_moved = False

    def __init__(self, sort_keys: list[SortKey], count: int | None) -> None:
        self._sort_keys = sort_keys
        self._count = count
        self._sorter = Sorter(sort_keys, count)
        self._passed = 0
        self.streams_rows = count is None

    def read(self, env: Env, stream: Stream) -> None:
        for rows in stream.chunks(env):
            self._pass(env, len(rows))
            self._sorter.add_rows(rows, rows)

    def sort(self, env: Env, stream: Stream) -> Stream:
        read_all(env, stream, self)
        return self.rows()

    def rows(self) -> Stream:
        """All rows in order."""
        return ArrayStream(self._sorter.rows())

    def _pass(self, env: Env, count: int) -> None:
        self._passed += count
        limit = None if self.counts_all or not self._sorter.is_plain else self._count
        check_array_size(env, self._passed if limit is None else min(self._passed, limit))

    def part(self, env: Env) -> SortState | None:
        part = None if self.is_moved else self._new_part()
        if part is not None:
            part.counts_all = self.counts_all
        return part

    def _new_part(self) -> SortState | None:
        return SortState(self._sort_keys, self._count)

    def partial_result(self, env: Env) -> tuple[int, list[Any]]:
        if not self._sorter.is_plain:
            raise NotParallelizable("the error depends on which rows are compared")
        return self._passed, self._sorter.rows()

    def add(self, env: Env, kept: tuple[int, list[Any]]) -> None:
        passed, rows = kept
        self._pass(env, passed)
        self._sorter.add_rows(self._compared(rows), rows)

    def _compared(self, rows: list[Any]) -> Rows:
        """Returns the values to compare for rows received from a part."""
        return rows


class _KeptTexts:
    """Turns what a `TextSortState` keeps into texts. `read` returns the rows of keys."""

    read: Callable[[list[bytes]], list[bytes]] | None = None

    def of(self, kept: list[Any]) -> list[bytes]:
        if self.read is None:
            return kept
        texts = iter(self.read([one[0] for one in kept if one.__class__ is tuple]))
        return [next(texts) if one.__class__ is tuple else one for one in kept]


class TextSortState(SortState):
    """`SortState` for stored rows, which stay JSON text; only the sort fields are decoded.

    A row from the column cache is kept as a tuple of its key, and is read only if it is among the first in the end.
    """

    def __init__(self, sort_keys: list[SortKey], count: int | None, reads: Fields) -> None:
        super().__init__(sort_keys, count)
        self._texts = texts = _KeptTexts()
        self._sorter = Sorter(sort_keys, count, lambda kept: d.loads(texts.of([kept])[0]))
        self._reads = reads
        self._presorted: list[bytes] | None = None

    def read(self, env: Env, stream: Stream) -> None:
        if isinstance(stream, TableScan) and (texts := stream.sorted_texts(env)) is not None:
            self._presorted = texts
            return
        while (kept := self._next(env, stream)) is not None:
            self._pass(env, len(kept[0]))
            self._sorter.add_rows(*kept)
            env.fibers.maybe_yield()

    def _next(self, env: Env, stream: Stream) -> tuple[Rows, list[Any]] | None:
        """Returns the next partially decoded rows, and what to keep of them."""
        if isinstance(stream, TableScan) and self._count is not None and self._count <= MAX_LOOKED_UP_ROWS:
            stream.terminal_reads = self._reads
            found = stream.source_rows(env)
            if not isinstance(found, CachedRows):
                return None if found is None else stream.filtered(env, found, self._reads)
            self._texts.read = found.read
            rows, keys = stream.apply_operations(env, found)
            return rows, list(zip(keys))
        if stream.operations:
            return stream.filtered_chunk(env, self._reads)
        texts = stream.source_texts(env)
        return None if texts is None else (decoder(self._reads)(texts), texts)

    def rows(self) -> Stream:
        return TextArrayStream(self._presorted or self._texts.of(self._sorter.rows()))

    def partial_result(self, env: Env) -> tuple[int, list[Any]]:
        passed, kept = super().partial_result(env)
        return passed, self._texts.of(kept)

    def _new_part(self) -> SortState | None:
        if self._count is None or self._count > MAX_PARALLEL_TOP_N:
            return None
        return TextSortState(self._sort_keys, self._count, self._reads)

    def _compared(self, rows: list[bytes]) -> Rows:
        return decoder(self._reads)(rows)


class IndexedSort(Stream):
    """Rows in index order, with ties sorted by the comparisons."""

    __slots__ = ("_name", "_next_key", "_sort_keys", "_waiting", "inner")

    def __init__(self, inner: Stream, sort_keys: list[SortKey], name: str) -> None:
        super().__init__()
        self.inner = inner
        self.ordered = True
        self._sort_keys = sort_keys
        self._name = name
        self._waiting: Rows = []
        self._next_key = b""

    def source_chunk(self, env: Env) -> Rows | None:
        if not isinstance(self.inner, IndexScan):
            return self.inner.chunk(env)  # type: ignore[no-any-return]
        entries = self.inner.entries(env, with_rows=True)
        if entries is None:
            rows, self._waiting = self._waiting, []
            return sort_rows(rows, self._sort_keys) if rows else None
        texts = env.rows.get_many(self.inner.source.table.table_id, entries[1])
        out: Rows = []
        waiting, current = self._waiting, self._next_key
        for entry, text in zip(entries[0], texts, strict=True):
            if text is None:
                continue
            key = entry[: key_end(entry)]
            if key != current:
                out += sort_rows(waiting, self._sort_keys)
                waiting, current = [], key
            waiting.append(d.loads(text))
            if len(waiting) > env.array_limit:
                fail_limit(
                    f"Too many rows (> {env.array_limit}) with the same value for index `{self._name}`:\n"
                    f"{d.trunc_print(key_from_bytes(key))}"
                )
        self._waiting, self._next_key = waiting, current
        return out

    def close(self) -> None:
        self.inner.close()


@special(
    Term.ORDER_BY,
    "orderby",
    "1..*",
    optargs={"index": None},
    traits=SORTS_BY_FIELD | PROPAGATES_ROWS | PASSES_CHANGES | INLINABLE | SIZE_OF_FIRST,
)
def order_by(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, raw_optargs = compiler.split(raw, path)
    spec = TERMS[Term.ORDER_BY]
    nodes = [compiler.child(argument, (*path, at), Term.ORDER_BY, at == 0) for at, argument in enumerate(arguments)]
    if not nodes:
        raise ReqlCompileError(f"Expected {spec.arity()} but found 0.", path)
    return OrderBy(nodes, compiler.compile_optargs(spec, raw_optargs, path).get("index"), path, raw)
