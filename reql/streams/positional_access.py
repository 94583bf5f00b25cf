"""Positional access: one element or a slice of an array, string, binary or stream (terms/arr.cc).

Negative positions count from the end, and so require a known length.
"""

from typing import Any

from rewinddb.model.errors import ReqlNonExistenceError
from rewinddb.model.values import datum as d
from rewinddb.model.values.pseudo_binary import binary_bytes, make_binary
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import SingleSelection
from rewinddb.reql.runtime.values import DATUM_TYPES, as_integer
from rewinddb.reql.streams.row_sources import (
    as_selection,
    as_stream,
    grouped_value,
    is_selection,
    is_sequence,
    over_groups,
)
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import fail, fail_non_existence


def as_small_integer(env: Env, value: Any) -> int:
    """A whole number that fits 32 bits."""
    number = as_integer(env, value)
    if not -(2**31) <= number < 2**31:
        fail(f"Integer too large: {number}")
    return number


def resolve_index(index: int, size: int) -> int:
    """Resolves a possibly negative index. The result may be past the end."""
    if index >= 0:
        return index
    if -index > size:
        fail_non_existence(f"Index out of bounds: {index}")
    return size + index


def nth(env: Env, value: Any, index: Any) -> Any:
    """Element `index` of an array or of a stream; of each group of a grouped one."""
    grouped = grouped_value(env, value)
    if grouped is not None:
        return over_groups(env, grouped, lambda group_value: nth(env, group_value, index))
    if value.__class__ in DATUM_TYPES and value.__class__ is not list:
        as_stream(env, value)  # raises the error for a non-sequence
    number = convert_argument(as_small_integer, env, index, 1)
    if is_sequence(value):
        return _nth_of_stream(env, value, number)
    if value.__class__ is SingleSelection:
        d.expect(value.datum(), "ARRAY")
    if value.__class__ is not list:
        as_stream(env, value)  # raises the error for a non-sequence
    position = resolve_index(number, len(value))
    if position >= len(value):
        fail_non_existence(f"Index out of bounds: {number}")
    return value[position]


def _nth_of_stream(env: Env, value: Any, number: int) -> Any:
    selection = as_selection(env, value) if is_selection(value) else None
    stream = as_stream(env, value) if selection is None else selection.stream
    if number < -1:
        fail(f"Cannot use an index < -1 ({number}) on a stream.")
    are_texts = stream.keeps_texts()
    if number >= 0:
        stream.expect_output(number + 1)
    found, row = _row_at(env, stream, number, are_texts)
    if not found:
        raise ReqlNonExistenceError(f"Index out of bounds: {number}")
    if selection is None:
        return d.loads(row) if are_texts else row
    single = SingleSelection(selection.table, None, row if are_texts else d.dumps(row), ("nth", value, number))
    single.conditions = selection.conditions
    return single


def _row_at(env: Env, stream: Stream, number: int, as_texts: bool) -> tuple[bool, Any]:
    """Returns (found, the row or its text). Index -1 is the last row."""
    last: list[Any] = []
    passed = 0
    try:
        for rows in stream.chunks(env, as_texts):
            if number >= 0 and passed + len(rows) > number:
                return True, rows[number - passed]
            passed += len(rows)
            last = rows or last
    finally:
        stream.close()
    return (True, last[-1]) if number == -1 and last else (False, None)


def _bounds(size: int, left: int, left_open: bool, right: int, right_open: bool) -> tuple[int, int]:
    """Returns [low, high) of a slice. A negative bound before the start clamps to it, whether open or closed."""
    low, low_fits = (left, True) if left >= 0 else (size + left, True) if -left <= size else (0, False)
    high, high_fits = (right, True) if right >= 0 else (size + right, True) if -right <= size else (0, False)
    if left_open and low_fits:
        low += 1
    if not right_open and high_fits:
        high += 1
    return low, high


def slice_datum(value: Any, left: int, left_open: bool, right: int, right_open: bool) -> Any:
    """The part of an array, of a binary's bytes or of a string's characters."""
    if value.__class__ is list or value.__class__ is str:
        low, high = _bounds(len(value), left, left_open, right, right_open)
        return value[low : max(low, high)]
    if d.is_ptype(value, d.BINARY):
        raw = binary_bytes(value)
        low, high = _bounds(len(raw), left, left_open, right, right_open)
        return make_binary(raw[low : max(low, high)])
    fail(f"Expected ARRAY, BINARY, or STRING, but found {d.type_name(value)}.", 0)
