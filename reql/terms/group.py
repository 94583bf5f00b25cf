"""The `group` and `ungroup` terms (terms/seq.cc, type_manip.cc; shards.cc for how rows are assigned to groups)."""

from collections.abc import Callable, Iterator
from itertools import product
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlError, ReqlQueryLogicError
from rewinddb.model.index_function import Fields
from rewinddb.model.pacing import MaybeYield, paced, stepwise
from rewinddb.model.values import order
from rewinddb.model.values.keys import key_end, key_from_bytes
from rewinddb.reql.compilation.index_functions import compile_function, index_values, values_in_index
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.missing_field import MissingFieldError
from rewinddb.reql.runtime.partial_decoding import PartialRows, decode_all, decoder
from rewinddb.reql.runtime.read_paths import fields_read
from rewinddb.reql.runtime.stored_values import Table, TableSlice
from rewinddb.reql.runtime.values import Func, as_bool, as_string, as_table, check_array_size, wrong_kind
from rewinddb.reql.streams.operations import Operation, Rows
from rewinddb.reql.streams.row_sources import as_stream, grouped_value
from rewinddb.reql.streams.stream_base import Stream, check_group_count
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import fail, stream_term, term, unevaluated
from rewinddb.reql.syntax.traits import FORBIDS_WRITES, PROPAGATES_ROWS
from rewinddb.reql.tables.stored_tables import FailingStream, IndexScan, StoredTable
from rewinddb.reql.terms.fields import FieldFunc, each_or, fields_of, func_or_field

Groups = dict[Any, tuple[Any, Rows]]


class Group(Operation):
    """Groups rows by the values of functions. With `multi`, by each element of array values."""

    __slots__ = ("_funcs", "_is_stored", "_multi")
    keeps_rows = True

    def __init__(self, funcs: list[Func], multi: bool, path: Path, is_stored: bool) -> None:
        super().__init__("group", path)
        self._funcs = funcs
        self._multi = multi
        self._is_stored = is_stored  # RethinkDB then checks the group limit per row

    def apply(self, env: Env, rows: Rows) -> Groups:
        return self.partition(env, rows, [each_or(func, rows, None) for func in stepwise(self._funcs, env.pace)])

    def reads(self) -> Fields | None:
        return fields_of(self._funcs)

    def partition(self, env: Env, rows: Rows, columns: list[list[Any]]) -> Groups:
        """The groups of rows whose values are in columns, one column for each function."""
        groups: Groups = {}
        pace = env.pace
        max_groups_per_row = 1  # groups of one row
        if self._multi:
            for row, values in zip(rows, zip(*columns, strict=True), strict=True):
                keys = set()
                for group in paced(_combinations(values), pace):
                    keys.add(_put(groups, group, row, pace))
                    if len(keys) >= env.array_limit:  # check early; the number of combinations can be huge
                        check_group_count(env, len(keys))
                max_groups_per_row = max(max_groups_per_row, len(keys))
        elif len(columns) == 1:
            hashable = order.hashable_key
            for row, group in zip(rows, columns[0], strict=True):
                key = group if group.__class__ is str else hashable(group, pace)
                found = groups.get(key)
                if found is None:
                    groups[key] = (group, [row])
                else:
                    found[1].append(row)
        else:
            for row, values in zip(rows, zip(*columns, strict=True), strict=True):
                _put(groups, list(values), row, pace)
        if rows:
            check_group_count(env, max_groups_per_row if self._is_stored else len(groups))
        return groups


def _put(groups: Groups, group: Any, row: Any, pace: MaybeYield) -> Any:
    """Adds a row to its group, and returns the group's key."""
    key = order.hashable_key(group, pace)
    found = groups.get(key)
    if found is None:
        groups[key] = (group, [row])
    else:
        found[1].append(row)
    return key


def _combinations(values: tuple[Any, ...]) -> Iterator[Any]:
    """All groups of a row: every choice of elements from those of its values that are arrays."""
    choices = [(value or [None]) if value.__class__ is list else [value] for value in values]
    if len(choices) == 1:
        return iter(choices[0])
    return map(list, product(*choices))


class GroupByIndex(Group):
    """Groups the rows of an `IndexedRows` by the index value and any functions."""

    __slots__ = ()

    def apply(self, env: Env, rows: Rows) -> Groups:
        plain = [row for _, row in rows]
        columns = [each_or(func, plain, None) for func in self._funcs]
        return self.partition(env, plain, [*columns, [value for value, _ in rows]])


class IndexedRows(Stream):
    """A stream of (index value, row) pairs. The rows of each value are in primary key order.

    It scans the table and evaluates the index function, unless the index covers few rows and scanning it is faster.
    Both plans produce the same pairs.
    """

    __slots__ = ("_function", "_index", "_part", "_rows", "_source", "_value")
    is_stored = True

    def __init__(self, env: Env, source: StoredTable, table: Table, name: str) -> None:
        super().__init__()
        self._index = source.ordered_index(env, name)
        self._source = source
        self._part = TableSlice(table, name, sorting=1)
        self._rows: Stream | None = None
        self._function = compile_function(self._index.definition["function"])
        self._value = value_reader(self._index.definition)
        self.ordered = True

    def chunk(self, env: Env) -> Any:
        """Returns the next rows after all operations, decoding only the fields that they and the index need."""
        if self._rows is None:
            self._rows = self._choose(env)
        keys: list[bytes] | None = None
        if isinstance(self._rows, IndexScan):
            entries = self._rows.entries(env, with_rows=True)
            if entries is None:
                return None
            found = env.rows.get_many(self._source.table.table_id, entries[1])
            keys = [key for key, text in zip(entries[0], found, strict=True) if text is not None]
            texts = [text for text in found if text is not None]
        else:
            read = self._rows.source_texts(env)
            if read is None:
                return None
            texts = read
        decode = self._decode
        if decode is None:
            reads, index_fields = self.fields(), fields_read(self._function)
            decode = self._decode = (
                decode_all if reads is None or index_fields is None else decoder(reads | index_fields)
            )
        rows = decode(texts)
        self._partial = None if decode is decode_all else PartialRows(rows, texts)
        try:
            return self._operate(env, self._pairs(rows, keys), 0)
        except MissingFieldError:  # its message needs the whole row
            return self._operate(env, self._pairs(decode_all(texts), keys), 0)

    def _choose(self, env: Env) -> Stream:
        """Chooses an index scan if the index has few entries relative to the table, else a table scan."""
        few = self._source.count(env) // ROWS_PER_INDEX_LOOKUP
        index = self._source.stream(env, self._part.table, self._part)
        assert isinstance(index, IndexScan)
        count = 0
        while count <= few:
            entries = index.entries(env)
            if entries is None:
                return self._source.stream(env, self._part.table, self._part)
            count += len(entries[1])
            env.fibers.maybe_yield()
        return self._source.stream(env, self._part.table, TableSlice(self._part.table))

    def _pairs(self, rows: Rows, keys: list[bytes] | None) -> Rows:
        if keys is not None:
            return [(self._value(key, row), row) for key, row in zip(keys, rows, strict=True)]
        is_multi = bool(self._index.definition.get("multi"))
        out: Rows = []
        for row, values in zip(rows, values_in_index(self._function, rows, is_multi), strict=True):
            out += [(value, row) for value in values]
        return out


ROWS_PER_INDEX_LOOKUP: Final = 6  # one index lookup costs as much as scanning this many rows


def value_reader(definition: dict[str, Any]) -> Callable[[bytes, Any], Any]:
    """Returns (index key, row) -> indexed value. Keys omit time zones, so times are recomputed from the row."""
    function: Func | None = None
    multi = bool(definition.get("multi"))

    def read(key: bytes, row: Any) -> Any:
        nonlocal function
        key = key[: key_end(key)]
        value = key_from_bytes(key)
        if b"PT" not in key:
            return value
        if function is None:
            function = compile_function(definition["function"])
        return next((found for found in index_values(function, multi, row) if order.equal(found, value)), value)

    return read


@stream_term(
    Term.GROUP, "group", "1..*", optargs={"index": None, "multi": unevaluated}, traits=FORBIDS_WRITES | PROPAGATES_ROWS
)
def group(env: Env, value: Any, *by: Any, path: Path, **optargs: Any) -> Stream:
    """Returns a grouped stream; later terms apply to each group."""

    def multi() -> bool:
        return "multi" in optargs and convert_argument(as_bool, env, optargs["multi"](), "multi")

    funcs = [func_or_field(env, func, path, at) for at, func in enumerate(stepwise(by, env.pace), 1)]
    stream: Stream | None = None
    if "index" in optargs:
        name = convert_argument(as_string, env, optargs["index"], "index")
        table: Table = convert_argument(as_table, env, value, 0)
        if name == table.source.primary_key:
            funcs.append(FieldFunc(env, name, path))
            stream = as_stream(env, TableSlice(table, name))
        elif isinstance(table.source, StoredTable):
            try:
                stream = IndexedRows(env, table.source, table, name)
            except ReqlError as error:
                stream = FailingStream(error)
            return stream.add(GroupByIndex(funcs, multi(), path, is_stored=True))
        else:
            stream = as_stream(env, TableSlice(table, name, sorting=1))
    if stream is None:
        stream = as_stream(env, value)
    if not funcs:
        fail("Cannot group by nothing.")
    if stream.grouped:
        raise ReqlQueryLogicError(
            "Cannot call `group` on the output of `group` (did you mean to `ungroup`?).", stream.path
        )
    return stream.add(Group(funcs, multi(), path, stream.is_stored))


@term(Term.UNGROUP, "ungroup", "1", grouped="never")
def ungroup(env: Env, value: Any) -> list[Any]:
    """An array of {group, reduction}."""
    grouped = grouped_value(env, value)
    if grouped is None:
        error = wrong_kind("GROUPED_DATA", value)
        error.at = 0
        raise error
    check_array_size(env, len(grouped.groups))
    return [{"group": group, "reduction": reduction} for group, reduction in grouped.items(env.pace)]
