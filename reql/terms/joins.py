"""Join terms: inner_join, outer_join, eq_join and zip (terms/rewrites.cc, datum_stream/eq_join)."""

from collections.abc import Callable, Iterable, Iterator, Set
from functools import partial
from itertools import chain, islice, product
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, Path, ReqlCompileError, ReqlError, ReqlQueryLogicError
from rewinddb.model.index_function import Decode
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import order
from rewinddb.model.values.datum import dumps, expect, loads, merge, merge_plain
from rewinddb.model.values.lazy_row import Members, decode_field, decode_members, merged_texts, split_rows
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.estimates import row_count
from rewinddb.reql.planner.join_lookup import JoinLookup
from rewinddb.reql.planner.predicate_keys import FunctionCondition
from rewinddb.reql.runtime.partial_decoding import decode_all, decoder
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.runtime.values import (
    Func,
    NativeFunc,
    as_bool,
    as_func_or_constant,
    as_string,
    as_table,
    yielding_rows,
)
from rewinddb.reql.streams.operations import Operation, RowOperation, RowReads, Rows, reads_of
from rewinddb.reql.streams.row_sources import (
    IteratorStream,
    as_rows,
    as_stream,
    chunked,
    materialize_if_array,
    over_groups,
    to_list,
    ungrouped_stream,
)
from rewinddb.reql.streams.stream_base import MAX_CHUNK, Stream
from rewinddb.reql.syntax.chunk_size import ChunkSize
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, combined_determinism, convert_argument, convert_at_path
from rewinddb.reql.syntax.registry import TERMS, fail, special, stream_term, term
from rewinddb.reql.syntax.traits import FORBIDS_WRITES, MAY_BE_SLOW, PROPAGATES_ROWS
from rewinddb.reql.tables.stored_tables import StoredTable
from rewinddb.reql.terms.fields import ABSENT, FieldFunc, each_or, fields_of, func_or_field
from rewinddb.reql.terms.sequences import ConcatMap

# ---- inner_join and outer_join ---------------------------------------------------------------------------------

Pairs = Callable[[Any], Any]  # a row of the left side -> its rows in the join
Condition = Callable[[], Func]


class RightSide:
    """The right side of a nested loop join, reevaluated for each left row.

    If it only reads tables, its rows are cached as long as they fit within the array limit.
    """

    __slots__ = ("_cached", "_env", "_is_planned", "_key", "_lookup", "_may_cache", "_node", "_path")

    def __init__(self, env: Env, node: Node, path: Path) -> None:
        self._env = env
        self._node = node
        self._path = path
        self._cached: Rows | None = None
        self._may_cache = _only_reads(node)
        self._is_planned = False
        self._lookup: tuple[StoredTable, JoinLookup, FunctionCondition] | None = None
        self._key: Node | None = None  # computes the primary key of the only right row that can match

    def partners(self, condition: Condition, left_row: Any) -> Rows | None:
        """Fast path of `matches` for an equality with the primary key. Returns None if it does not apply."""
        env = self._env
        if not self._is_planned:
            self._is_planned = True
            self._plan(condition)
        if self._key is None or self._lookup is None:
            return None
        source, lookup, _ = self._lookup
        env.slots[condition().slots[0]] = left_row
        try:
            key = self._key.run(env)
            if key is None:
                lookup.report_no_partner()
                return []
            if key.__class__ not in (str, int, float):
                return None
            text = source.get(env, key)
        except ReqlQueryLogicError:  # the predicate raises it, or the value is no primary key
            return None
        lookup.report_primary()
        return [] if text is None else [loads(text)]

    def matches(self, condition: Condition, left_row: Any) -> Iterator[Rows]:
        """Yields the rows that match a left row: through an index if it can, else of all. Call `partners` first."""
        env = self._env
        if self._lookup is None:
            for rows in self.chunks():
                yield _matching_rows(env, condition(), left_row, rows)
            return
        source, lookup, required = self._lookup
        source.prepare_read(env)
        env.slots[condition().slots[0]] = left_row
        if required.is_refuted(env):
            lookup.report_no_partner()
            return
        restricted = required.key_sets(env)
        texts = lookup.rows(restricted)
        env.maybe_yield()
        for rows in self.chunks() if texts is None else map(decode_all, chunked(texts)):
            try:
                found = _matching_rows(env, condition(), left_row, rows)
            except ReqlError:  # it counts only for the rows that a lookup would find
                found = _matching_rows(env, condition(), left_row, lookup.test(restricted).admitted(rows))
            yield found

    def _plan(self, condition: Condition) -> None:
        env = self._env
        if not env.world.plans_filters or self._node.term != Term.TABLE or not self._may_cache:
            return
        source = self._node.run(env).source
        if isinstance(source, StoredTable):
            source.prepare_read(env)
            required = FunctionCondition.of(condition(), arity=2) if row_count(env, source) else None
            if required is not None and required.mentions(source.indexes().subjects):
                self._lookup = source, JoinLookup(env, source), required
                self._key = required.equated_with(source.indexes().primary)

    def chunks(self) -> Iterator[Rows]:
        env = self._env
        if self._cached is not None:
            yield from chunked(self._cached)
            return
        try:
            stream = ungrouped_stream(env, self._node.run(env))
        except ReqlError as error:
            if error.path is None:
                error.path = self._node.path if error.at == 0 else self._path
            raise
        seen: Rows | None = [] if self._may_cache else None
        for rows in stream.chunks(env):
            if seen is not None:
                seen += rows
                if len(seen) > env.array_limit:
                    seen, self._may_cache = None, False
            yield rows
        self._cached = seen


def _only_reads(node: Node) -> bool:
    """Whether the term returns the same rows each time within a query, apart from concurrent writes."""
    spec = TERMS.get(node.term)
    own = 0 if spec is None or node.term in (Term.TABLE, Term.DB, Term.GET, Term.GET_ALL) else spec.determinism
    return not own and all(map(_only_reads, [*node.arguments, *node.optargs.values()]))


def _join(id: Term, name: str, pairs_of: Callable[[Any, Condition, RightSide], Pairs]) -> None:
    @special(id, name, "3", traits=FORBIDS_WRITES | PROPAGATES_ROWS | MAY_BE_SLOW)
    def join(compiler: Compiler, raw: list[Any], path: Path) -> Node:
        arguments, raw_optargs = compiler.split(raw, path)
        spec = TERMS[id]
        if len(arguments) != 3:
            raise ReqlCompileError(f"Expected {spec.arity()} but found {len(arguments)}.", path)
        nodes = [compiler.child(argument, (*path, at), id, at == 0) for at, argument in enumerate(arguments)]
        compiler.compile_optargs(spec, raw_optargs, path)

        def run(env: Env) -> Any:
            value = nodes[0].run(env)
            if value.__class__ is Grouped:
                return convert_at_path(partial(over_groups, apply=partial(apply, env)), env, value, path)
            return apply(env, value)

        def apply(env: Env, value: Any) -> Any:
            try:
                stream = as_stream(env, value)
            except ReqlError as error:
                if error.path is None:
                    error.path = nodes[0].path if error.at == 0 else path
                raise
            pairs = _PairBuilder(env, nodes[2], RightSide(env, nodes[1], path), pairs_of)
            kind = _StoredPairs if stream.is_stored and stream.keeps_texts() and nodes[1].term == Term.TABLE else _Pairs
            operation = kind(pairs.func(path), path)
            return convert_at_path(materialize_if_array, env, stream.add(operation), path)

        determinism = combined_determinism(nodes)
        return Node(run, id, path, raw, determinism, arguments=nodes)


class _Pairs(ConcatMap):
    __slots__ = ()
    nests_rows = True


class _StoredPairs(_Pairs):
    __slots__ = ()
    pairs_stored_rows = True


class _PairBuilder:
    """The function that a join maps over its left side. The condition is evaluated when the first pair needs it."""

    __slots__ = ("_env", "_func", "_node", "_pairs")

    def __init__(
        self, env: Env, node: Node, right: RightSide, pairs_of: Callable[[Any, Condition, RightSide], Pairs]
    ) -> None:
        self._env = env
        self._node = node
        self._func: Func | None = None
        self._pairs = pairs_of(env, self._condition, right)

    def func(self, path: Path) -> Func:
        return NativeFunc(self._env, self._pairs, 1, path)

    def _condition(self) -> Func:
        if self._func is None:
            self._func = convert_at_path(as_func_or_constant, self._env, self._node.run(self._env), self._node.path)
        return self._func


def _matching(env: Env, condition: Condition, right: RightSide, left_row: Any) -> Iterator[Rows]:
    for rows in right.matches(condition, left_row):
        yield [{"left": left_row, "right": row} for row in rows]


def _matching_rows(env: Env, func: Func, left_row: Any, rows: Rows) -> Rows:
    """Returns the matching right rows. With the left row bound, the condition is a one-argument row function."""
    if len(func.slots) != 2 or func.compiled_body is None:
        return [row for row in yielding_rows(env, rows) if as_bool(env, func.datum(left_row, row))]
    left, right = func.slots
    env.slots[left] = left_row
    of_right = Func(env, (right,), func.run, func.path, func.determinism)
    of_right.compiled_body = of_right.body = func.compiled_body
    code = of_right.row_code(len(rows))
    if code is None:
        return [row for row in yielding_rows(env, rows) if as_bool(env, of_right.datum(row))]
    return of_right.run_code(code, code.keep, rows, lambda row: as_bool(env, of_right.datum(row)))


def _inner(env: Env, condition: Condition, right: RightSide) -> Pairs:
    def pairs(row: Any) -> Rows | Stream:
        found = right.partners(condition, row)
        if found is None:
            return IteratorStream(_matching(env, condition, right, row))
        return [{"left": row, "right": found[0]}] if found else found

    return pairs


def _outer(env: Env, condition: Condition, right: RightSide) -> Pairs:
    inner = _inner(env, condition, right)

    def pairs(row: Any) -> Rows:
        found = inner(row)
        return (found if found.__class__ is list else to_list(env, found)) or [{"left": row}]

    return pairs


_join(Term.INNER_JOIN, "inner_join", _inner)
_join(Term.OUTER_JOIN, "outer_join", _outer)


# ---- eq_join ---------------------------------------------------------------------------------------------------


LITERAL_PREFIX: Final = b'{"$reql_type$":"LITERAL"'
JOIN_CHUNK_ROWS: Final = 48  # rows joined at once, so that they and their output stay in the CPU cache


class EqJoin(Stream):
    """Pairs each left row with the table rows that its key finds, in left order.

    If nothing else is done to stored rows, the pairs are built directly from their JSON texts.

    Attributes:
        is_plain: No right row so far contains an `r.literal`, which `zip` would have to handle.
        zip: The operation that merges the pairs, if it is the first operation.
    """

    __slots__ = (
        "_func",
        "_index",
        "_is_by_primary_key",
        "_is_planned",
        "_left_fields",
        "_reads",
        "_table",
        "_waiting",
        "inner",
        "is_plain",
        "zip",
    )

    def __init__(self, inner: Stream, func: Func, table: Any, index: str, path: Path) -> None:
        super().__init__(inner.is_array, inner.is_infinite, path)
        self.inner = inner
        self.is_plain = isinstance(table.source, StoredTable)
        self.zip: Operation | None = None
        self.ordered = True
        self._func = func
        self._table = table
        self._index = index
        self._is_by_primary_key = index == table.source.primary_key
        self._left_fields: Decode | None = None
        self._is_planned = False
        self._reads: RowReads | None = None  # of the steps after `zip`, if only that is decoded
        self._waiting: list[Any] = []

    @property
    def scan(self) -> Any:
        return self.inner.scan

    @property
    def left_input(self) -> Stream:
        return self.inner

    def set_chunk_size(self, chunk_size: ChunkSize) -> None:
        super().set_chunk_size(chunk_size)
        self.inner.set_chunk_size(chunk_size)

    def source_chunk(self, env: Env) -> Rows | None:
        if self.zip is not None and not self._is_planned:
            self._is_planned, self._reads = True, self._plan_reads()
        if self._reads is not None:
            return self._partial_pairs(env, self._reads)
        rows = self._next_left_rows(self.inner.chunk, env)
        if rows is None:
            return None
        names, matches = self._matches(env, each_or(self._func, rows, ABSENT))
        return _decoded_pairs(env, rows, names, matches)

    def _plan_reads(self) -> RowReads | None:
        """Returns what the steps after `zip` read, if a side has had large rows."""
        sources = (self._table.source, getattr(self.inner, "source", None))
        if not any(isinstance(one, StoredTable) and one.traffic.chunk_rows < MAX_CHUNK for one in sources):
            return None
        return reads_of(self.operations[1:]) if self.operations[0] is self.zip and self.inner.keeps_texts() else None

    def _partial_pairs(self, env: Env, reads: RowReads) -> Rows | None:
        """Returns pairs with the fields that are read after `zip`, and those of both rows, whose merge may fail."""
        lefts = self._next_left_rows(self.inner.texts, env)
        if lefts is None:
            return None
        names, matches = self._matches(env, self._keys_in(lefts))
        pairs = self._split_pairs(env, split_rows(lefts), names, matches)
        if pairs is None:
            return _decoded_pairs(env, decode_all(lefts), names, matches)
        decoded: dict[tuple[int, frozenset[str]], Any] = {}  # a row may be in many pairs

        def part(row: Members, needed: Set[str]) -> Any:
            key = id(row), frozenset(row.keys() & needed)
            if key not in decoded:
                decoded[key] = decode_members(row, key[1])
            return decoded[key]

        out = []
        for left, right in yielding_rows(env, pairs):
            present = left.keys() | right.keys()
            needed = reads.tree.keys() | (left.keys() & right.keys()) if reads.required <= present else present
            out.append({"left": part(left, needed), "right": part(right, needed)})
        return out

    def _split_pairs(
        self, env: Env, lefts: list[Members] | None, names: list[Any], matches: dict[Any, list[bytes]]
    ) -> list[tuple[Members, Members]] | None:
        """Returns the members of both rows of each pair, or None unless all rows are plain objects."""
        if lefts is None or not self.is_plain:
            return None
        split = split_rows(list(chain.from_iterable(matches.values())), env.pace)
        if split is not None and len(split) == len(lefts) == len(matches) - 1 and self._is_by_primary_key:
            return list(zip(lefts, split, strict=True))  # each row has a key of its own, and so one partner
        return None if split is None else _pairs(lefts, names, _regrouped(split, matches))

    def texts(self, env: Env) -> list[bytes] | None:
        operations = self.operations
        if not self.inner.keeps_texts() or (operations and operations != [self.zip]):
            return super().texts(env)
        lefts = self._next_left_rows(self.inner.texts, env)
        if lefts is None:
            return None
        if operations:
            return self._zipped_texts(env, lefts)
        names, matches = self._matches(env, self._keys_in(lefts))
        return [b'{"left":%b,"right":%b}' % pair for pair in stepwise(_pairs(lefts, names, matches), env.pace)]

    def _zipped_texts(self, env: Env, lefts: list[bytes]) -> list[bytes]:
        func = self._func
        rows = split_rows(lefts)
        field: Any = func.key if isinstance(func, FieldFunc) and func.key.__class__ is str else None
        keys = self._keys_in(lefts) if rows is None or field is None else decode_field(rows, field)
        names, matches = self._matches(env, keys)
        pairs = self._split_pairs(env, rows, names, matches)
        if pairs is not None and (merged := merged_texts(stepwise(pairs, env.pace))) is not None:
            return merged
        zipped = self._operate(env, _decoded_pairs(env, decode_all(lefts), names, matches), 0)
        return list(map(dumps, stepwise(zipped, env.pace)))

    def _next_left_rows(self, more: Callable[[Any], Any], env: Env) -> Any:
        """The next few rows of the left side."""
        rows = self._waiting or more(env)
        if rows is None:
            return None
        source = self._table.source
        count = min(JOIN_CHUNK_ROWS, source.traffic.chunk_rows) if isinstance(source, StoredTable) else JOIN_CHUNK_ROWS
        self._waiting = rows[count:]
        return rows[:count]

    def _keys_in(self, lefts: list[bytes]) -> list[Any]:
        """Returns the join key of each row, decoding only the fields that it needs."""
        decode = self._left_fields
        if decode is None:
            fields = fields_of([self._func])
            decode = self._left_fields = decode_all if fields is None else decoder(fields)
        try:
            return each_or(self._func, decode(lefts), ABSENT)
        except ReqlError:  # its message may need the whole row
            return each_or(self._func, decode_all(lefts), ABSENT)

    def _matches(self, env: Env, keys: list[Any]) -> tuple[list[Any], dict[Any, list[bytes]]]:
        """Returns a hashable form of each key, and a map from those to the texts of the matching rows."""
        hashable = order.hashable_key
        names = [
            key if key.__class__ is str else ABSENT if key is None or key is ABSENT else hashable(key) for key in keys
        ]
        lookups = {name: key for name, key in zip(names, keys, strict=True) if name is not ABSENT}
        found = self._find(env, list(lookups.values())) if lookups else []
        matches: dict[Any, list[bytes]] = dict(zip(lookups, found, strict=True))
        matches[ABSENT] = []
        return names, matches

    def _find(self, env: Env, keys: list[Any]) -> list[list[bytes]]:
        """The texts of the table's rows under each key."""
        table = self._table
        source = table.source
        if self._is_by_primary_key:
            found = [[] if text is None else [text] for text in source.get_many(env, keys)]
        else:
            found = [_all_texts(env, source.get_all(env, table, [key], self._index)) for key in keys]
        if self.is_plain:
            # One search of the joined texts is four times as fast as one per text, and `rfind` twice as fast as `in`.
            self.is_plain = b"".join(chain.from_iterable(found)).rfind(LITERAL_PREFIX) < 0
        return found

    def zipped(self, env: Env, rows: Rows) -> Rows:
        """Applies `zip` to the most recent rows."""
        if not self.is_plain:
            return _zipped(env, rows)
        pace = env.pace
        return [merge_plain(row["left"], row["right"], pace) for row in stepwise(rows, pace)]

    def close(self) -> None:
        self.inner.close()


def _pairs(lefts: list[Any], names: list[Any], rights: dict[Any, list[Any]]) -> list[tuple[Any, Any]]:
    """Pairs each left row with the right rows of its key, of which an index may have any number."""
    return list(chain.from_iterable(map(product, zip(lefts), map(rights.__getitem__, names), strict=True)))


def _regrouped(values: Iterable[Any], matches: dict[Any, list[bytes]]) -> dict[Any, list[Any]]:
    """Groups one value for each text of `matches` by the same keys."""
    rest = iter(values)
    return {name: list(islice(rest, len(texts))) for name, texts in matches.items()}


def _decoded_pairs(env: Env, lefts: Rows, names: list[Any], matches: dict[Any, list[bytes]]) -> Rows:
    rights = _regrouped(map(loads, stepwise(list(chain.from_iterable(matches.values())), env.pace)), matches)
    return [{"left": left, "right": right} for left, right in stepwise(_pairs(lefts, names, rights), env.pace)]


def _all_texts(env: Env, stream: Stream) -> list[bytes]:
    out: list[bytes] = []
    while (texts := stream.texts(env)) is not None:
        out += texts
        env.fibers.maybe_yield()
    return out


@stream_term(
    Term.EQ_JOIN,
    "eqjoin",
    "3",
    takes=(as_rows, None),
    optargs={"index": None, "ordered": as_bool},
    traits=FORBIDS_WRITES | PROPAGATES_ROWS,
)
def eq_join(env: Env, value: Any, by: Any, table: Any, *, path: Path, ordered: bool = False, **optargs: Any) -> Any:
    """Joins each row with the rows of a table whose primary key or index has the value of a field or function."""
    stream = ungrouped_stream(env, value)
    table = convert_argument(as_table, env, table, 2)
    func = func_or_field(env, by, path, 1)
    index = table.source.primary_key
    if "index" in optargs:
        index = convert_argument(as_string, env, optargs["index"], THE_TERM)
    return materialize_if_array(env, EqJoin(stream, func, table, index, path))


# ---- zip -------------------------------------------------------------------------------------------------------


def _zipped(env: Env, rows: Rows) -> Rows:
    return [_zip_row(env, row) for row in rows]


def _zip_row(env: Env, row: Any) -> Any:
    expect(row, "OBJECT")
    if "left" not in row:
        fail("ZIP can only be called on the result of a join.")
    return merge(row["left"], row["right"], env.pace) if "right" in row else row["left"]


@term(Term.ZIP, "zip", "1", needs_path=True, traits=PROPAGATES_ROWS)
def zip_(env: Env, value: Any, *, path: Path) -> Any:
    """Merges both sides of a join."""
    stream = as_stream(env, value)
    if isinstance(stream, EqJoin) and not stream.operations and not stream.is_infinite:  # a feed may form no cycle
        stream.zip = RowOperation("zip", path, stream.zipped)
        return materialize_if_array(env, stream.add(stream.zip))
    return materialize_if_array(env, stream.add(RowOperation("zip", path, _zipped)))
