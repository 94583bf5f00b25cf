"""Type terms: type_of, coerce_to, info, binary, minval and maxval (terms/type_manip.cc, datum_terms.cc)."""

import re
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NotRequired, TypedDict

from rewinddb.model.errors import ReqlError, ReqlPermissionError
from rewinddb.model.pacing import paced
from rewinddb.model.rethinkdb.function_blob import from_func_term
from rewinddb.model.rethinkdb.pretty_query import term_text
from rewinddb.model.table_definition import DEFAULT_SETTINGS, GapPeriod, TableDefinition, dumped_fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.pseudo_binary import binary_bytes, binary_size, make_binary
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import Permissions
from rewinddb.reql.runtime.stored_values import Db, Grouped, Selection, SingleSelection, Table, TableSlice, Value
from rewinddb.reql.runtime.values import Func, as_datum, as_string, check_array_size
from rewinddb.reql.streams.row_sources import as_stream, is_sequence, to_list
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import ROOT_TERMS, TERMS, fail, term
from rewinddb.reql.syntax.traits import (
    CHEAP_SCALAR,
    INLINABLE,
    KEEPS_RAW,
    NEEDS_MAIN_PROCESS,
    READS_NO_ROWS,
    RETURNS_OBJECT,
    SERIALIZES,
    TAKES_GROUPED_DATA,
)
from rewinddb.reql.syntax.utf8 import decode_utf8
from rewinddb.reql.terms.javascript import JavascriptFunc

DATUM_TYPE_NAMES: Final = frozenset(
    {"NULL", "BINARY", "BOOL", "NUMBER", "STRING", "ARRAY", "OBJECT", "MINVAL", "MAXVAL"}
)
NON_DATUM_TYPE_NAMES: Final = frozenset(
    {
        "DB", "TABLE", "TABLE_SLICE", "SELECTION<STREAM>", "SELECTION<ARRAY>", "STREAM", "SELECTION<OBJECT>", "DATUM",
        "FUNCTION", "GROUPED_DATA",
    }
)  # fmt: skip
_NUMBER: Final = re.compile(
    r"\s*[+-]?(\d++\.?\d*+([eE][+-]?\d+)?|\.\d+([eE][+-]?\d+)?|inf(inity)?|nan)\Z", re.I | re.ASCII
)
MAX_EXACT_DIGITS: Final = 15  # integers with this many digits are always exact
_HEX: Final = re.compile(r"\s*[+-]?0x([0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]+)(p[+-]?\d+)?\Z", re.I | re.ASCII)


def value_type_name(env: Env, value: Any) -> str:
    """Returns a value's type name, as `type_of` and `info` report it."""
    if not isinstance(value, Value):
        return d.type_name(value)
    if isinstance(value, Stream):
        return "GROUPED_STREAM" if value.grouped else "STREAM"
    if isinstance(value, Selection):
        return "SELECTION<ARRAY>" if value.stream.is_array else "SELECTION<STREAM>"
    if isinstance(value, Func):
        return "FUNCTION"
    names: dict[type, str] = {
        Db: "DB",
        Table: "TABLE",
        TableSlice: "TABLE_SLICE",
        SingleSelection: "SELECTION<OBJECT>",
        Grouped: "GROUPED_DATA",
    }
    return names[value.__class__]


@term(
    Term.TYPE_OF,
    "typeof",
    "1",
    grouped="never",
    traits=TAKES_GROUPED_DATA | RETURNS_OBJECT | CHEAP_SCALAR,
    result_kind="string",
)
def type_of(env: Env, value: Any) -> str:
    return value_type_name(env, value)


def _extremum(id: Term, value: Any) -> None:
    @term(id, id.name.lower(), "0")
    def extremum(env: Env) -> Any:
        return value


_extremum(Term.MINVAL, d.MINVAL)
_extremum(Term.MAXVAL, d.MAXVAL)


@term(Term.BINARY, "binary", "1", takes=(as_datum,), traits=RETURNS_OBJECT)
def binary(env: Env, value: Any) -> dict[str, Any]:
    """A binary, or the UTF-8 bytes of a string."""
    if d.is_ptype(value, d.BINARY):
        return value  # type: ignore[no-any-return]
    d.expect(value, "STRING")
    return make_binary(value.encode())


# ---- coerce_to -------------------------------------------------------------------------------------------------


def _start_name(value: Any) -> str:
    """Returns the source type for coerce_to, where pseudo-types other than binary count as objects."""
    return "BINARY" if d.is_ptype(value, d.BINARY) else d.raw_type_name(value)


def _is_convertible(env: Env, value: Any, target: str) -> bool:
    """Whether the value already counts as the non-datum type `target` (val_t::type_t::is_convertible)."""
    kinds: dict[str, Any] = {
        "DB": Db,
        "TABLE": Table,
        "TABLE_SLICE": (Table, TableSlice),
        "SELECTION<STREAM>": (Table, TableSlice, Selection),
        "SELECTION<OBJECT>": SingleSelection,
        "FUNCTION": Func,
        "GROUPED_DATA": Grouped,
    }
    if target in kinds:
        return isinstance(value, kinds[target])
    if isinstance(value, SingleSelection):
        return target == "DATUM"
    return not isinstance(value, Value) or (target == "STREAM" and is_sequence(value))


@term(Term.COERCE_TO, "coerce_to", "2", takes=(None, as_string), traits=TAKES_GROUPED_DATA | INLINABLE | SERIALIZES)
def coerce_to(env: Env, value: Any, target: str) -> Any:
    name = target.translate(_UPPER)
    if name not in DATUM_TYPE_NAMES and name not in NON_DATUM_TYPE_NAMES:
        fail(f"Unknown Type: {name}")
    if name in NON_DATUM_TYPE_NAMES and name != "SELECTION<ARRAY>":
        if _is_convertible(env, value, name):
            return value
    elif name == "SELECTION<ARRAY>" and value_type_name(env, value) == name:
        return value
    if isinstance(value, Value) and not isinstance(value, SingleSelection):
        return _coerce_value(env, value, name)
    return _coerce_datum(env, as_datum(env, value), name, value)


def _coerce_at_root(env: Env, value: Any, target: str) -> Any:
    """`coerce_to` at the root of a query. An array stays a stream, so its rows are serialized without decoding."""
    if target.translate(_UPPER) == "ARRAY" and is_sequence(value):
        stream = as_stream(env, value)
        if not stream.grouped:
            stream.is_array = True
            return stream
    return coerce_to(env, value, target)


ROOT_TERMS[Term.COERCE_TO] = replace(TERMS[Term.COERCE_TO], body=_coerce_at_root)

_UPPER: Final = {ord(letter): letter.upper() for letter in "abcdefghijklmnopqrstuvwxyz"}


def _fail_coercion(start: str, name: str, value: Any) -> Any:
    try:
        d.fail_typed(value, f"Cannot coerce {start} to {name}.")
    except ReqlError as error:
        error.at = 0
        raise


def _coerce_value(env: Env, value: Any, name: str) -> Any:
    """Coerces a non-datum: sequences become arrays or objects, and any value becomes true."""
    if name == "BOOL":
        return True
    start = value_type_name(env, value)
    if not is_sequence(value):
        return _fail_coercion(start, name, value=True)
    if name in ("ARRAY", "DATUM"):
        return to_list(env, as_stream(env, value))
    if name == "OBJECT":
        return object_from(env, as_stream(env, value).rows(env))
    return _fail_coercion(start, name, value=True)


def _coerce_datum(env: Env, datum: Any, name: str, value: Any) -> Any:
    start = _start_name(datum)
    if start == name:
        return value
    if name == "BOOL":
        return datum is not None
    if name == "STRING":
        return decode_utf8(binary_bytes(datum)) if start == "BINARY" else json_of(env, datum)
    if start == "STRING" and name == "BINARY":
        return make_binary(datum.encode())
    if start == "STRING" and name == "NUMBER":
        return number_from(datum)
    if start == "OBJECT" and name == "ARRAY":
        check_array_size(env, max(len(datum), 2) if datum else 0)  # each field is an array of two
        return [[key, datum[key]] for key in sorted(datum)]
    if start == "ARRAY" and name == "OBJECT":
        return object_from(env, datum)
    return _fail_coercion(start, name, datum)


def json_of(env: Env, datum: Any) -> str:
    """Returns a datum's JSON text, reusing the stored text of a row."""
    stored = env.stored
    return d.json_text(datum, None if stored is None else stored.text_of(datum), env.pace)


def number_from(text: str) -> int | float:
    """Parses a number with the syntax of C's scanf."""
    if len(text) <= MAX_EXACT_DIGITS and text.isdecimal() and text.isascii():
        return int(text)
    if _NUMBER.match(text):
        return d.number(float(text))
    if _HEX.match(text):
        return d.number(float.fromhex(text.strip()))
    fail(f"Could not coerce `{text}` to NUMBER.")


def object_from(env: Env, pairs: Any) -> dict[str, Any]:
    """An object from [key, value] pairs."""
    if pairs.__class__ is list and (whole := _plain_object(pairs)) is not None:
        return whole
    out: dict[str, Any] = {}
    for pair in paced(pairs, env.pace):
        d.expect(pair, "ARRAY")
        if len(pair) != 2:
            fail(f"Expected array of size 2, but got size {len(pair)}.")
        key, value = pair
        d.expect(key, "STRING")
        if key in out:
            fail(
                f"Duplicate key {d.print_datum(key)} in coerced object.  "
                f"(got {d.trunc_print(out[key])} and {d.trunc_print(value)} as values)"
            )
        out[key] = value
    return d.checked_object(out)


def _plain_object(pairs: list[Any]) -> dict[str, Any] | None:
    """Fast path of `object_from`. Returns None for invalid pairs or a pseudo-type."""
    if not set(map(type, pairs)) <= _LISTS:
        return None
    try:
        out = dict(pairs)
    except ValueError, TypeError:
        return None
    is_plain = len(out) == len(pairs) and set(map(type, out)) <= _STRINGS and d.PTYPE_KEY not in out
    return out if is_plain else None


_LISTS: Final = frozenset({list})
_STRINGS: Final = frozenset({str})


# ---- info ------------------------------------------------------------------------------------------------------


@term(
    Term.INFO,
    "info",
    "1",
    grouped="never",
    traits=TAKES_GROUPED_DATA | NEEDS_MAIN_PROCESS | READS_NO_ROWS | RETURNS_OBJECT | KEEPS_RAW,
)
def info(env: Env, value: Any) -> dict[str, Any]:
    """Describes a value, including its table and database."""
    out: dict[str, Any] = {"type": value_type_name(env, value)}
    if isinstance(value, Db):
        out |= _db_info(value)
        if "at" in env.options and env.permissions is not None:
            out["readable_tables"] = _readable_tables(env, env.permissions, value)
    elif isinstance(value, Table):
        out |= {**_table_info(env, value), **_definition_fields(env, value)}
    elif isinstance(value, TableSlice):
        out |= {"table": info(env, value.table), **_slice_info(value)}
    elif isinstance(value, (Selection, SingleSelection)):
        out["table"] = info(env, value.table)
    elif isinstance(value, Func):
        out["source_code"] = _source_code(value)
    elif not isinstance(value, Value) and value is not None and value is not d.MINVAL and value is not d.MAXVAL:
        if d.is_ptype(value, d.BINARY):
            out["count"] = binary_size(value)
        out["value"] = d.pretty_text(value, env.pace)
    return out


def _db_info(db: Db) -> dict[str, Any]:
    return {"type": "DB", "name": db.name, "id": db.uuid}


def _readable_tables(env: Env, permissions: Permissions, db: Db) -> list[str]:
    """A past name does not tell which grants apply, since they follow a table through renames and restores."""
    database = env.rows.catalog.databases_by_uuid.get(db.uuid)
    names = []
    for name, table in paced([] if database is None else sorted(database.tables.items()), env.pace):
        with suppress(ReqlPermissionError):
            permissions.require("read", db.uuid, table.uuid)
            names.append(name)
    return names


class TableInfoRow(TypedDict):
    """`not_in_step` is set for a historical table that was out of sync with its replication source at that time."""

    name: str
    primary_key: str
    db: dict[str, Any]
    id: str
    indexes: list[str]
    doc_count_estimates: list[int]
    not_in_step: NotRequired[GapPeriod]


def _table_info(env: Env, table: Table) -> TableInfoRow:
    stored = getattr(table.source, "table", None)
    row: TableInfoRow = {
        "name": table.name,
        "primary_key": table.source.primary_key,
        "db": _db_info(table.db),
        "id": table.source.uuid,
        "indexes": [] if stored is None else sorted(stored.indexes),
        "doc_count_estimates": table.source.doc_counts(env),
    }
    if stored is not None and (gap := stored.options.get("not_in_step")) is not None:
        row["not_in_step"] = gap
    return row


def _definition_fields(env: Env, table: Table) -> dict[str, Any]:
    """The expiry and, at a past time, when `config` cannot be read, the settings that differ from their defaults."""
    stored = getattr(table.source, "table", None)
    fields = {} if stored is None else dumped_fields(TableDefinition.of(stored).config_fields())
    return {
        name: value
        for name, value in fields.items()
        if name not in DEFAULT_SETTINGS or ("at" in env.options and value != DEFAULT_SETTINGS[name])
    }


def _source_code(function: Func) -> str:
    """A function as `info` prints it (print_source)."""
    if isinstance(function, JavascriptFunc):
        return f"javascript timeout={function.timeout_ms}ms, source={function.source}"
    if not function.raw:
        return ""
    captured, values = function.captured, function.env.slots
    bindings = [f"{name}: {d.pretty_text(values[slot])}" for name, slot in sorted(captured.variables.items())]
    blob = from_func_term(function.raw)
    arguments = ", ".join(map(_variable, blob.arg_ids))
    if captured.implicit_depth == 0:
        implicit = "(no implicit)"
    elif captured.implicit_depth > 1:
        implicit = "(multiple implicits)"
    else:
        slot = captured.implicit_slot
        implicit = f"implicit: {'(not stored)' if slot < 0 else d.pretty_text(values[slot])}"
    captures = ", ".join([implicit, *bindings])
    return f"function (captures = [{captures}]) (args = [{arguments}]) {term_text(blob.body, _NAMES)}"


def _variable(number: int) -> str:
    return f"var{number}" if number >= 0 else f"_var{-number}"


_NAMES: Final = {int(id): id.name for id in Term}.__getitem__
_SORTING: Final = {0: "UNORDERED", 1: "ASCENDING", -1: "DESCENDING"}


def _slice_info(part: TableSlice) -> dict[str, Any]:
    out: dict[str, Any] = {"index": part.index, "sorting": _SORTING[part.sorting]}
    for side, bound, is_open, extreme in (
        ("left", part.low, part.low_open, d.MINVAL),
        ("right", part.high, part.high_open, d.MAXVAL),
    ):
        if bound is extreme:
            out[f"{side}_bound_type"] = "unbounded"
        elif bound is d.MINVAL or bound is d.MAXVAL:
            out[f"{side}_bound_type"] = "unachievable"
        else:
            out[f"{side}_bound"] = bound
            out[f"{side}_bound_type"] = "open" if is_open else "closed"
    return out
