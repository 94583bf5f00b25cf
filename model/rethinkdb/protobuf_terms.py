"""Decodes the protocol buffer term trees that RethinkDB stored up to version 2.1.

Converts the `Term` and `Datum` messages of RethinkDB's `ql2.proto`, as far as index functions use them, to the form
stored by 2.2 and later (`term_storage.cc`, convert_term_tree). The input is untrusted: unknown fields are skipped, and
lengths and depth are limited.

    Term   1 type, 2 datum, 3 arguments, 4 options (1 key, 2 value); backtraces use other field numbers
    Datum  1 type, 2 boolean, 3 number, 4 string, 5 elements, 6 members (1 key, 2 value)
"""

import math
import struct
from typing import Any, Final

import orjson

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.rethinkdb.serialization import SerialReader

MAX_DEPTH: Final = 256
_VARINT, _EIGHT_BYTES, _BYTES, _FOUR_BYTES = 0, 1, 2, 5
_DATUM, _MAKE_OBJ = 1, 3
_NULL, _BOOL, _NUMBER, _STRING, _ARRAY, _OBJECT, _JSON = range(1, 8)
_MAX_INTEGER: Final = 2**53

Message = dict[int, list[Any]]  # field number -> its values, in order


def read_term(data: bytes | memoryview, depth: int = 0) -> list[Any]:
    """The term as `[type, arguments, options, backtrace]`. Raises UnfitArchive."""
    if depth > MAX_DEPTH:
        raise UnfitArchive(f"The function is nested deeper than {MAX_DEPTH} terms.")
    message = _fields(data)
    kind = _one(message, 1, int)
    term: list[Any] = [kind]
    options = {key: read_term(value, depth + 1) for key, value in _pairs(message, 4)}
    if kind == _DATUM:
        term.append(_datum(_one(message, 2, memoryview), depth + 1))
    elif kind == _MAKE_OBJ:
        term.append(options)
    else:
        if 3 in message:
            term.append([read_term(_typed(value, memoryview), depth + 1) for value in message[3]])
        if options:
            term.append(options)
    return [*term, 0]


def _datum(data: memoryview, depth: int) -> Any:
    if depth > MAX_DEPTH:
        raise UnfitArchive(f"A value in the function is nested deeper than {MAX_DEPTH} levels.")
    message = _fields(data)
    kind = _one(message, 1, int)
    if kind == _NULL:
        return None
    if kind == _BOOL:
        return bool(_one(message, 2, int))
    if kind == _NUMBER:
        number = _one(message, 3, float)
        if not math.isfinite(number):
            raise UnfitArchive("A number in the function is not finite.")
        return int(number) if number and number.is_integer() and abs(number) <= _MAX_INTEGER else number
    if kind == _STRING:
        return _text(_one(message, 4, memoryview))
    if kind == _ARRAY:
        return [_datum(_typed(value, memoryview), depth + 1) for value in message.get(5, [])]
    if kind == _OBJECT:
        return {key: _datum(value, depth + 1) for key, value in _pairs(message, 6)}
    if kind == _JSON:
        try:
            return orjson.loads(_one(message, 4, memoryview))
        except orjson.JSONDecodeError as error:
            raise UnfitArchive(f"A value in the function is not JSON: {error}.") from error
    raise UnfitArchive(f"A value in the function has the unknown type {kind}.")


def _pairs(message: Message, number: int) -> list[tuple[str, memoryview]]:
    pairs = [_fields(_typed(value, memoryview)) for value in message.get(number, [])]
    return [(_text(_one(pair, 1, memoryview)), _one(pair, 2, memoryview)) for pair in pairs]


def _fields(data: bytes | memoryview) -> Message:
    """Nested messages are views: a copy at each level would multiply the memory by the depth."""
    view = memoryview(data)
    reader = SerialReader(data)
    message: Message = {}
    while reader.remaining:
        tag = reader.varint()
        kind = tag & 7
        value: Any
        if kind == _VARINT:
            value = reader.varint()
        elif kind == _EIGHT_BYTES:
            value = struct.unpack("<d", reader.read_bytes(8))[0]
        elif kind == _BYTES:
            size = reader.count()
            value = view[reader.offset : reader.offset + size]
            reader.offset += size
        elif kind == _FOUR_BYTES:
            value = reader.read_bytes(4)
        else:
            raise UnfitArchive(f"A term of the function has a field of the unknown kind {kind}.")
        message.setdefault(tag >> 3, []).append(value)
    return message


def _one(message: Message, number: int, kind: type) -> Any:
    """The value of a field. If it is repeated, the last one wins, as usual in protocol buffers."""
    if number not in message:
        raise UnfitArchive(f"A term of the function lacks its field {number}.")
    return _typed(message[number][-1], kind)


def _typed(value: Any, kind: type) -> Any:
    if not isinstance(value, kind):
        raise UnfitArchive("A field in a term of the function has the wrong type.")
    return value


def _text(data: memoryview) -> str:
    try:
        return str(data, "utf-8")
    except UnicodeDecodeError as error:
        raise UnfitArchive("A string in the function is not UTF-8.") from error
