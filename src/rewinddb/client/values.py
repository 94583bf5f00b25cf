"""Converts Python values into a query's JSON, and results back into Python values.

msgspec converts dataclasses, structs, TypedDicts and the standard library's types. A Pydantic model converts itself.

Invariant: a value that would not come back as it was is refused. The exception is a time, which the server rounds to
milliseconds.
"""

from base64 import b64decode
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta, tzinfo
from functools import cache
from importlib import import_module
from math import isfinite
from typing import Any, Final

import msgspec
from rethinkdb.ast import recursively_make_hashable
from rethinkdb.errors import ReqlDriverCompileError, ReqlDriverError

from rewinddb.client.errors import RowTypeError
from rewinddb.driver_literals import MAX_EXACT_INTEGER, to_wire

type Converters = Mapping[str, Callable[[dict[str, Any]], Any]]
"""By the name of a pseudo-type, such as TIME."""

_REQL_TYPES: Final = (datetime, bytes, bytearray, memoryview)  # msgspec would make strings of them
_DOLLAR: Final = ord("$")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_decode_json: Final = msgspec.json.Decoder().decode


def encode_datum(value: Any) -> Any:
    """Returns the wire form of the value in a `Datum`. Its parts that need another look are `Datum`s again."""
    kind = type(value)
    if kind is str or kind is bool or value is None:
        return value
    if kind is int:
        if abs(value) > MAX_EXACT_INTEGER:
            raise ReqlDriverCompileError("An integer beyond 2**53 cannot be stored exactly. Store it as a string.")
        return value
    if kind is float:
        if not isfinite(value):
            raise ReqlDriverCompileError(f"The number {value} cannot be stored.")
        return value
    return to_wire(_to_builtins(value, _encode_other))


def _to_builtins(value: Any, encode_other: Callable[[Any], Any]) -> Any:
    try:
        return msgspec.to_builtins(
            value, builtin_types=_REQL_TYPES, str_keys=True, enc_hook=encode_other, order="deterministic"
        )
    except TypeError as error:
        raise ReqlDriverCompileError(f"A value of type {type(value).__name__} cannot be stored: {error}") from None


def _encode_other(value: Any) -> Any:
    if hasattr(type(value), "model_dump"):
        return _to_builtins(value.model_dump(by_alias=True, round_trip=True), _encode_pydantic_field)
    for base, copy in ((str, str.__str__), (int, int.__int__), (float, float.__float__)):
        if isinstance(value, base):  # a subclass, such as NumPy's float64
            return copy(value)  # type: ignore[arg-type]
    raise ReqlDriverCompileError(f"A value of type {type(value).__name__} cannot be stored. Convert it first.")


def _encode_pydantic_field(value: Any) -> Any:
    """Pydantic has types of its own, such as URLs. It would write a secret as asterisks."""
    if hasattr(value, "get_secret_value"):
        raise ReqlDriverCompileError(f"A {type(value).__name__} is stored only if its field has a serializer.")
    return import_module("pydantic_core").to_jsonable_python(value, fallback=_encode_other)


def decode_response(body: bytes, converters: Converters) -> dict[str, Any]:
    try:
        response: dict[str, Any] = _decode_json(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ReqlDriverError(f"The server's response is not JSON in UTF-8: {error}") from None
    if _DOLLAR in body and body.find(b"$reql_type$") >= 0:  # the search for one byte is many times faster
        _convert_pseudo_types(response, converters)
    return response


def _convert_pseudo_types(container: Any, converters: Converters) -> None:
    for key, value in container.items() if type(container) is dict else enumerate(container):
        kind = type(value)
        if kind is dict:
            name = value.get("$reql_type$")
            if name != "TIME":
                _convert_pseudo_types(value, converters)
            if name in converters:
                container[key] = converters[name](value)
        elif kind is list:
            _convert_pseudo_types(value, converters)


def _decode_time(value: dict[str, Any]) -> datetime:
    milliseconds = round(value["epoch_time"] * 1000)  # far from 1970, a float is too coarse for `fromtimestamp`
    try:
        return (_EPOCH + timedelta(0, 0, 0, milliseconds)).astimezone(_time_zone(value["timezone"]))
    except OverflowError:
        raise ReqlDriverError("A time is outside the years 1 to 9999. Read it with time_format='raw'.") from None


@cache
def _time_zone(offset: str) -> tzinfo | None:
    return datetime.strptime(offset, "%z").tzinfo


NATIVE_FORMATS: Final[Converters] = {
    "TIME": _decode_time,
    "BINARY": lambda value: b64decode(value["data"]),
    "GROUPED_DATA": lambda value: {recursively_make_hashable(group): rows for group, rows in value["data"]},
}


def as_types(result: Any, row_type: Any) -> Any:
    """Converts a row or a list of rows."""
    return [as_type(row, row_type) for row in result] if type(result) is list else as_type(result, row_type)


def as_type(row: Any, row_type: Any) -> Any:
    """Converts a row, unless it or the type is None. Raises RowTypeError."""
    if row is None or row_type is None:
        return row
    try:
        return msgspec.convert(row, row_type, str_keys=True, builtin_types=(bytes,), dec_hook=_decode_other)
    except msgspec.ValidationError as error:
        problem = str(error)
    raise RowTypeError(f"A row is not a valid {getattr(row_type, '__name__', row_type)}: {problem}", row)


def _decode_other(kind: Any, value: Any) -> Any:
    if not hasattr(kind, "model_validate"):
        return kind(value) if issubclass(kind, str | int | float) else value  # msgspec checks the result's type
    try:
        return kind.model_validate(value, strict=False, by_alias=True, by_name=True)
    except import_module("pydantic_core").ValidationError as error:  # its own text quotes the row
        problems = (f"{one['msg']} - at `{'.'.join(map(str, one['loc']))}`" for one in error.errors())
        raise ValueError("; ".join(problems)) from None
