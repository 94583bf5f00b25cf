"""ReQL values (datums): canonical form, JSON encoding and merging.

In a canonical datum, integers of magnitude up to 2**53 are ints (except -0.0), all other numbers are finite floats, and
pseudo-types are valid and normalized.

Invariant: all driver input passes through `canonical`. Stored rows were canonical when written and are only parsed
(`loads`).

This module also re-exports names from `datum_types` and `printing`.
"""

import json
import math
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.pacing import MIN_STEPWISE_ITEMS, MaybeYield, never_yield, stepwise
from rewinddb.model.values import pseudo_binary, pseudo_geometry, pseudo_time
from rewinddb.model.values.datum_types import BINARY as BINARY
from rewinddb.model.values.datum_types import GEOMETRY as GEOMETRY
from rewinddb.model.values.datum_types import GROUPED_DATA as GROUPED_DATA
from rewinddb.model.values.datum_types import LITERAL as LITERAL
from rewinddb.model.values.datum_types import MAXVAL as MAXVAL
from rewinddb.model.values.datum_types import MINVAL as MINVAL
from rewinddb.model.values.datum_types import PTYPE_KEY as PTYPE_KEY
from rewinddb.model.values.datum_types import TIME as TIME
from rewinddb.model.values.datum_types import Datum as Datum
from rewinddb.model.values.datum_types import Extremum
from rewinddb.model.values.datum_types import expect as expect
from rewinddb.model.values.datum_types import fail_typed as fail_typed
from rewinddb.model.values.datum_types import is_number as is_number
from rewinddb.model.values.datum_types import is_object as is_object
from rewinddb.model.values.datum_types import is_ptype as is_ptype
from rewinddb.model.values.datum_types import raw_type_name as raw_type_name
from rewinddb.model.values.datum_types import type_name as type_name
from rewinddb.model.values.json_size import CHECK_JSON_SIZE, check_json_size
from rewinddb.model.values.printing import extremum_error
from rewinddb.model.values.printing import json_text as json_text
from rewinddb.model.values.printing import number_text as number_text
from rewinddb.model.values.printing import pretty_text as pretty_text
from rewinddb.model.values.printing import print_datum as print_datum
from rewinddb.model.values.printing import printf_g as printf_g
from rewinddb.model.values.printing import trunc_print as trunc_print

MAX_INT: Final = 2**53  # doubles represent every integer up to this exactly

ABSENT: Final = object()  # the value of an empty `r.literal()`: the field is removed


def number(value: int | float) -> int | float:
    """A computed number in canonical form; raises ReqlQueryLogicError if it is not finite."""
    if type(value) is int:
        if -MAX_INT <= value <= MAX_INT:
            return value
        try:
            value = float(value)
        except OverflowError:
            value = math.inf if value > 0 else -math.inf
    if -MAX_INT <= value <= MAX_INT:
        whole = int(value)
        if whole == value and (whole or math.copysign(1.0, value) > 0):
            return whole
        return value
    if value - value != 0:
        text = "nan" if value != value else "inf" if value > 0 else "-inf"
        raise ReqlQueryLogicError(f"Non-finite number: {text}")
    return value


def to_int(value: int | float) -> int:
    """Converts a NUMBER datum to an int, or raises `Number not an integer ...`."""
    if type(value) is int:
        return value
    if value == 0:
        return 0  # -0.0
    size = " (<-2^53)" if value < -MAX_INT else " (>2^53)" if value > MAX_INT else ""
    raise ReqlQueryLogicError(f"Number not an integer{size}: {printf_g(value)}")


def canonical(value: Any, pace: MaybeYield = never_yield) -> Datum:
    """Converts parsed JSON to a canonical datum, modifying containers in place. Literals are allowed anywhere.

    Raises ReqlQueryLogicError for numbers outside the range of a double and for invalid pseudo-types.
    """
    kind = type(value)
    if kind is dict:
        for key, item in value.items() if len(value) < MIN_STEPWISE_ITEMS else stepwise(value.items(), pace):
            kind = type(item)
            if kind is str:
                continue
            if kind is int:
                if not -MAX_INT <= item <= MAX_INT:
                    value[key] = number(item)
            elif kind is float:
                if item.is_integer() or item - item != 0:
                    value[key] = number(item)
            elif kind is dict or kind is list:
                value[key] = canonical(item, pace)
        return checked_object(value, literal_ok=True) if PTYPE_KEY in value else value
    if kind is list:
        for position, item in enumerate(stepwise(value, pace)):
            kind = type(item)
            if kind is str:
                continue
            if kind is int:
                if not -MAX_INT <= item <= MAX_INT:
                    value[position] = number(item)
            elif kind is float:
                if item.is_integer() or item - item != 0:
                    value[position] = number(item)
            elif kind is dict or kind is list:
                value[position] = canonical(item, pace)
        return value
    return number(value) if kind is int or kind is float else value


def checked_object(datum: dict[str, Any], literal_ok: bool = False) -> dict[str, Any]:
    """Validates and normalizes a newly built object if it claims to be a pseudo-type.

    Raises RethinkDB's error for an unknown or invalid pseudo-type, and for a literal unless `literal_ok`.
    """
    name = datum.get(PTYPE_KEY, ABSENT)
    if name is ABSENT:
        return datum
    if type(name) is not str:
        raise ReqlQueryLogicError(
            f"Error: Field `{PTYPE_KEY}` must be a string (got `{trunc_print(name)}` of type {type_name(name)}):\n"
            f"{trunc_print(datum)}"
        )
    if name == TIME:
        return pseudo_time.validated(datum)
    if name == BINARY:
        return pseudo_binary.validated(datum)
    if name == GEOMETRY:
        return pseudo_geometry.validated(datum)
    if name == LITERAL:
        if not literal_ok:
            raise ReqlQueryLogicError(
                "Stray literal keyword found: literal is only legal inside of the object passed to merge or update "
                "and cannot nest inside other literals."
            )
        for key in sorted(datum):
            if key not in (PTYPE_KEY, "value"):
                raise ReqlQueryLogicError(f"Invalid literal term with illegal key `{key}`.")
        return datum
    raise ReqlQueryLogicError(f"Unknown {PTYPE_KEY} `PTYPE<{name}>`.")


def _refuse(value: Any) -> Any:
    raise TypeError(type(value).__name__)


_text: Final = msgspec.json.Encoder().encode  # same output as orjson, and four times as fast for strings with quotes


def dumps(datum: Datum, pace: MaybeYield = never_yield, edited: Datum = None) -> bytes:
    """Encodes JSON with sorted keys, as sent to drivers and stored in rows. The text has no spare capacity.

    For `edited`, see `check_json_size`. Extrema raise ReqlQueryLogicError, more than 1024 levels
    ReqlResourceLimitError.
    """
    if datum.__class__ is str:
        return _text(datum)
    if CHECK_JSON_SIZE.get():
        check_json_size(datum, pace, edited)
    try:
        return compact_copy(orjson.dumps(datum, option=orjson.OPT_SORT_KEYS))
    except TypeError:
        _find_extremum(datum, pace)
        # orjson stops at 254 levels; the standard library is slower but goes deeper.
        text = json.dumps(datum, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()
    try:
        orjson.loads(text)  # the output must be readable again
    except orjson.JSONDecodeError:
        raise ReqlResourceLimitError("A value cannot be nested more than 1024 levels deep.") from None
    return text


def _find_extremum(datum: Datum, pace: MaybeYield) -> None:
    if type(datum) is Extremum:
        raise extremum_error(datum)
    if type(datum) is list:
        for item in stepwise(datum, pace):
            _find_extremum(item, pace)
    elif type(datum) is dict:
        for key in stepwise(sorted(datum), pace):
            _find_extremum(datum[key], pace)


loads: Final = orjson.loads  # for stored rows, which are already canonical


def parse_json(text: bytes | str) -> Datum:
    """Any JSON text as a canonical datum; raises ValueError for bad JSON, ReqlQueryLogicError for bad data."""
    return canonical(orjson.loads(text))


def has_literals(datum: Datum, pace: MaybeYield = never_yield, visited: set[int] | None = None) -> bool:
    """Whether a literal occurs at any depth. Only the arguments of merge and update may contain one.

    A shared part is visited once: 40 steps of `a = [a, a]` take little memory, but have 2^40 paths.
    """
    kind = type(datum)
    if kind is dict and PTYPE_KEY in datum:
        return bool(datum[PTYPE_KEY] == LITERAL)
    if kind is dict or kind is list:
        for item in stepwise(datum.values() if kind is dict else datum, pace):
            if type(item) is dict or type(item) is list:
                if visited is None:
                    visited = set()
                elif id(item) in visited:
                    continue
                else:
                    visited.add(id(item))
                if has_literals(item, pace, visited):
                    return True
    return False


def drop_literals(datum: Datum, pace: MaybeYield = never_yield) -> Datum:
    """Replaces every literal with its value. Returns ABSENT if the datum is itself an empty literal.

    The argument is not modified, and is returned as it is if it has no literals.
    """
    if not has_literals(datum, pace):
        return datum
    if type(datum) is list:
        items = [drop_literals(item, pace) for item in stepwise(datum, pace)]
        return [item for item in items if item is not ABSENT]
    if datum.get(PTYPE_KEY) == LITERAL:
        return datum.get("value", ABSENT)
    dropped = {key: drop_literals(item, pace) for key, item in stepwise(datum.items(), pace)}
    return checked_object({key: item for key, item in stepwise(dropped.items(), pace) if item is not ABSENT})


def merge(left: Datum, right: Datum, pace: MaybeYield = never_yield) -> Datum:
    """Recursively merges `right` into `left`. Literals in `right` replace the value instead of merging.

    Neither argument is changed. ABSENT if `right` is a literal without a value and there is nothing to merge into.
    """
    if type(left) is not dict or type(right) is not dict:
        return drop_literals(right, pace)
    if (PTYPE_KEY in left or PTYPE_KEY in right) and not (is_object(left) and is_object(right)):
        return drop_literals(right, pace)
    merged = {**left, **right}
    fields = right.items() if len(right) < MIN_STEPWISE_ITEMS else stepwise(right.items(), pace)
    deep = [key for key, item in fields if type(item) is dict or type(item) is list]
    if not deep and PTYPE_KEY not in merged:
        return merged
    if len(deep) > 1:
        deep.sort()  # so that an error names the first offending field in key order
    for key in stepwise(deep, pace):
        item = right[key]
        if type(item) is dict and key in left and item.get(PTYPE_KEY) != LITERAL and is_object(item):
            merged[key] = merge(left[key], item, pace)
        elif has_literals(item, pace):
            value = drop_literals(item, pace)
            if value is ABSENT:
                del merged[key]
            else:
                merged[key] = value
    return checked_object(merged) if PTYPE_KEY in merged else merged


def check_mergeable(layer: Datum) -> None:
    """Raises RethinkDB's error if a pseudo-type object is to be merged into another object."""
    if type(layer) is dict and PTYPE_KEY in layer and is_object(layer) and layer[PTYPE_KEY] != LITERAL:
        raise ReqlQueryLogicError(f"Cannot merge objects of type `{type_name(layer)}`.")


def merge_plain(left: Datum, right: Datum, pace: MaybeYield = never_yield) -> Datum:
    """Fast path of `merge` for a `right` without literals. Recurses only into fields that both have."""
    if type(left) is not dict or type(right) is not dict or PTYPE_KEY in left or PTYPE_KEY in right:
        return merge(left, right, pace)
    merged = {**left, **right}
    for key in stepwise(sorted(key for key in stepwise(left, pace) if type(right.get(key)) is dict), pace):
        merged[key] = merge(left[key], right[key], pace)
    return merged
