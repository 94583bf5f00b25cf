"""Compiles a stored index definition to a function from a row to its index keys, for use outside queries.

Invariant: index functions are deterministic and see only the row, so every replica computes the same keys.
"""

import json
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, Final

from rewinddb.model.catalog import Index, Table
from rewinddb.model.errors import ReqlError, ReqlNonExistenceError, ReqlResourceLimitError
from rewinddb.model.index_function import (
    COMPOUND_ABSENT,
    COMPOUND_OTHER,
    MISSING_KEY,
    NULL_KEY,
    OMITTED_MISSING,
    OMITTED_NULL,
    OMITTED_OTHER,
    OTHER_KEY,
    Decode,
    Fields,
    IndexFunction,
    KeysOf,
    component_terms,
    lists_omitted_rows,
)
from rewinddb.model.values.keys import index_key_bytes
from rewinddb.model.values.keys import index_keys as keys_of_value
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.no_fibers import StepLimit
from rewinddb.reql.geo.index import index_keys_of
from rewinddb.reql.runtime.partial_decoding import decode_all, decoder
from rewinddb.reql.runtime.read_paths import fields_read
from rewinddb.reql.runtime.row_code import MIN_ROWS
from rewinddb.reql.runtime.values import MAX_YIELDS_PER_ROW, Func, begin_row


class DeterministicWorld:
    """A `World` without data, time or randomness, none of which deterministic terms use."""

    data: Any = SimpleNamespace(writer=None)
    system: Any = None
    feeds: Any = None
    http: Any = None
    javascript: Any = None
    threads: Any = None
    disk: Any = None
    server_name = ""
    server_uuid = ""
    array_limit = 100_000
    durability = "hard"
    runs_write_hooks = False
    plans_filters = False

    def now_s(self) -> float:
        raise AssertionError("a deterministic function cannot read the clock")

    def random(self) -> Any:
        raise AssertionError("a deterministic function cannot use random numbers")

    def new_uuid(self) -> str:
        raise AssertionError("a deterministic function cannot generate a UUID")


def _too_many_steps() -> ReqlResourceLimitError:
    return ReqlResourceLimitError("The function takes too many steps for one row.")


def compile_function(raw: Any, world: World | None = None) -> Func:
    """Compiles a standalone raw FUNC term, such as an index function or a write hook."""

    compiler = Compiler()
    node = compiler.compile(raw)
    fibers = StepLimit(_too_many_steps, MAX_YIELDS_PER_ROW)
    env = Env(world if world is not None else DeterministicWorld(), fibers, "admin", compiler.slot_count)  # type: ignore[arg-type]
    function = node.run(env)
    assert isinstance(function, Func)
    return function


def index_values(function: Func, multi: bool, row: Any) -> list[Any]:
    """The indexed values of a row: none if the function fails, one, or one per element of a multi index."""
    begin_row(function)
    try:
        value = function.datum(row)
    except ReqlError:
        return []
    if multi and value.__class__ is list:
        return value
    return [value]


def values_in_index(function: Func, rows: list[Any], multi: bool) -> list[list[Any]]:
    return [
        [] if value is FAILED else _indexable(value) if multi and value.__class__ is list else _indexable([value])
        for value in _values(function, rows)
    ]


def _indexable(values: list[Any]) -> list[Any]:
    """Returns the values that are valid index keys."""
    if {value.__class__ for value in values} <= _SCALAR_KEY_TYPES:
        return values
    out = []
    for value in values:
        try:
            index_key_bytes(value)
        except ReqlError:
            continue
        out.append(value)
    return out


_SCALAR_KEY_TYPES: Final = frozenset({str, int, float, bool})

FAILED: Final = object()
"""Stands for the value of an index function that failed."""

_MISSING: Final = object()


def shared_index_function(index: Index) -> IndexFunction:
    """Like `index_function`, but compiled once for all changefeeds on an index. Only for the reactor's thread."""
    return _compiled_index(index.index_id, json.dumps(index.definition))


@lru_cache(maxsize=256)
def _compiled_index(index_id: int, definition: str) -> IndexFunction:
    """Two indexes never share an object, since it stands for its index in a feed's route."""
    return _index_function(json.loads(definition))


def index_function(table: Table, index: Index) -> IndexFunction:
    """Builds the key function that the state machine uses for an index. Invalid keys are skipped."""
    return _index_function(index.definition)


def _index_function(definition: dict[str, Any]) -> IndexFunction:
    function = compile_function(definition["function"])
    is_multi, is_geo = bool(definition.get("multi")), bool(definition.get("geo"))

    def keys_of(rows: list[Any]) -> list[list[bytes]]:
        out: list[list[bytes]] = []
        for value in _values(function, rows):
            if value is FAILED:
                out.append([])
            elif is_geo:
                out.append(index_keys_of(value if is_multi and value.__class__ is list else [value]))
            elif is_multi and value.__class__ is list:
                out.append(keys_of_value(value, multi=True))
            else:
                try:
                    out.append([index_key_bytes(value)])
                except ReqlError:
                    out.append([])  # a value that cannot be a key: the row is not in the index
        return out

    def keys_or_empty(rows: list[Any]) -> list[list[bytes]]:
        """Runs while the log is applied, where an exception would stop every member, also after a restart."""
        try:
            return keys_of(rows)
        except RecursionError:  # the function built a value that is nested too deeply
            return [keys_or_empty([row])[0] for row in rows] if len(rows) > 1 else [[]]

    def keys_or_omitted(rows: list[Any]) -> list[list[bytes]]:
        try:
            return list(map(_stored_keys, _values(function, rows, _MISSING)))
        except RecursionError:
            return [keys_or_omitted([row])[0] for row in rows] if len(rows) > 1 else [[OMITTED_OTHER]]

    stored: KeysOf | None = keys_or_omitted if lists_omitted_rows(definition) else None
    if terms := component_terms(definition):
        term, (variables, _) = definition["function"][:2]
        stored = _compound_keys_of(function, [compile_function([term, [variables, one]]) for one in terms])
    return IndexFunction(keys_or_empty, fields_read(function), row_decoder, stored)


def _compound_keys_of(function: Func, components: list[Func]) -> KeysOf:
    """Returns the `keys_or_omitted` of a compound index. Its components run one by one only where the array fails."""

    def keys_of_row(row: Any, value: Any) -> list[bytes]:
        if value is FAILED:
            return _omitted_keys([keys_or_stand_ins(one, [row])[0] for one in components])
        try:
            if None not in value:
                return [index_key_bytes(value)]
        except ReqlError, RecursionError:
            pass
        return _omitted_keys(list(map(_key_or_stand_in, value)))

    def keys_of(rows: list[Any]) -> list[list[bytes]]:
        try:
            values = _values(function, rows)
        except RecursionError:
            return [keys_of([row])[0] for row in rows] if len(rows) > 1 else [keys_of_row(rows[0], FAILED)]
        return list(map(keys_of_row, rows, values, strict=True))

    return keys_of


def _omitted_keys(components: list[bytes]) -> list[bytes]:
    return [b"%bA%b\0" % (COMPOUND_OTHER if OTHER_KEY in components else COMPOUND_ABSENT, b"".join(components))]


def keys_or_stand_ins(function: Func, rows: list[Any]) -> list[bytes]:
    """Returns the key of a function's value for each row, or its stand-in (`model/index_function`)."""
    try:
        values = _values(function, rows, _MISSING)
        if set(map(type, values)) <= {str, int}:  # equal values then have equal keys, unlike 1 and True
            keys = {value: _key_or_stand_in(value) for value in set(values)}
            return [keys[value] for value in values]
        return list(map(_key_or_stand_in, values))
    except RecursionError:
        return [keys_or_stand_ins(function, [row])[0] for row in rows] if len(rows) > 1 else [OTHER_KEY]


def _key_or_stand_in(value: Any) -> bytes:
    if value is None:
        return NULL_KEY
    if value is _MISSING:
        return MISSING_KEY
    try:
        return OTHER_KEY if value is FAILED else index_key_bytes(value)
    except ReqlError, RecursionError:
        return OTHER_KEY


def _stored_keys(value: Any) -> list[bytes]:
    if value is _MISSING:
        return [OMITTED_MISSING]
    if value is None:
        return [OMITTED_NULL]
    try:
        return [OMITTED_OTHER if value is FAILED else index_key_bytes(value)]
    except ReqlError:
        return [OMITTED_OTHER]


def row_decoder(fields: Fields | None) -> Decode:
    """Returns a decoder for these fields of JSON rows; None selects all fields."""
    return decode_all if fields is None else decoder(fields)


def _values(function: Func, rows: list[Any], on_missing: Any = FAILED) -> list[Any]:
    """Evaluates an index function on each row. A non-existence error gives `on_missing`, and any other FAILED."""

    def value_of(row: Any) -> Any:
        begin_row(function)
        try:
            return function.datum(row)
        except ReqlNonExistenceError:
            return on_missing
        except ReqlError:
            return FAILED

    code = function.row_code(MIN_ROWS)  # always worthwhile: it runs for every row written
    if code is None or code.needs_yields:  # the step limit is counted per row
        return [value_of(row) for row in rows]
    values: list[Any] = code.each(rows, function.env, value_of, on_missing)[0]
    return values
