"""RethinkDB's binary serialization of datums (its `rdb_protocol/serialize_datum.cc`).

The rows of its data directories and the captured variables of functions have this form. The input is untrusted: no
length or count causes more work than the remaining bytes, and nesting is limited.

    varint        base 128, low group first, high bit = more follows; at most 64 bits
    string        varint length, bytes
    datum         type byte, then
      1 ARRAY     varint count, datums                      (written before RethinkDB 2.1)
      2 BOOL      byte                     3 NULL           nothing
      4 DOUBLE    8 bytes, little endian   5 OBJECT         varint count, (string, datum)*   (old)
      6 STR       string                   7 INT_NEGATIVE   varint of the absolute value
      8 INT_POSITIVE varint                9 BINARY         string
     10 BUF_ARRAY varint size, varint count, offsets of all but the first element, datums
     11 BUF_OBJECT the same with (string, datum)*
     13 MINVAL   14 MAXVAL
"""

import binascii
import math
import struct
from typing import Any

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.values.datum import number
from rewinddb.model.values.pseudo_binary import binary_bytes, make_binary

MAX_DATUM_DEPTH = 100
_MAX_INTEGER = 2**53
_MAX_VARINT_SHIFT = 63
_unpack_double = struct.Struct("<d").unpack_from
_ARRAY, _BOOL, _NULL, _DOUBLE, _OBJECT, _STR = range(1, 7)
_INT_NEGATIVE, _INT_POSITIVE, _BINARY, _BUF_ARRAY, _BUF_OBJECT = range(7, 12)


class NotUtf8(UnfitArchive):
    """A string in a datum cannot be decoded."""


class SerialReader:
    """Reads values sequentially from `data`. Every method raises UnfitArchive on truncated or invalid input."""

    def __init__(self, data: bytes | memoryview, offset: int = 0) -> None:
        self.data = data
        self.offset = offset

    @property
    def remaining(self) -> int:
        return len(self.data) - self.offset

    def read_bytes(self, size: int) -> bytes:
        if size < 0 or size > self.remaining:
            raise UnfitArchive(f"{size} bytes expected at offset {self.offset}, {self.remaining} are left.")
        start = self.offset
        self.offset += size
        return bytes(self.data[start : self.offset])

    def byte(self, low: int, high: int, what: str) -> int:
        """One byte that must lie in [low, high]; `what` names it in the error."""
        value = self.read_bytes(1)[0]
        if not low <= value <= high:
            raise UnfitArchive(f"{what} is {value}, expected {low} to {high}.")
        return value

    def integer(self, size: int, signed: bool = False) -> int:
        """A little-endian integer of `size` bytes."""
        return int.from_bytes(self.read_bytes(size), "little", signed=signed)

    def varint(self) -> int:
        """An unsigned integer of at most 64 bits in base 128."""
        try:
            value, self.offset = _varint(self.data, self.offset)
        except IndexError:
            raise UnfitArchive(f"A number at offset {self.offset} is truncated.") from None
        return value

    def count(self) -> int:
        """Reads an element count. Elements take at least one byte, so it cannot exceed the remaining size."""
        count = self.varint()
        if count > self.remaining:
            raise UnfitArchive(f"{count} elements announced at offset {self.offset}, {self.remaining} bytes are left.")
        return count

    def string(self) -> bytes:
        return self.read_bytes(self.varint())

    def text(self) -> str:
        try:
            return self.string().decode("utf-8")
        except UnicodeDecodeError as error:
            raise UnfitArchive(f"A string before offset {self.offset} is not UTF-8.") from error

    def datum(self) -> Any:
        value, self.offset = read_datum(bytes(self.data), self.offset)
        return value


def read_datum(
    data: bytes, offset: int = 0, max_depth: int = MAX_DATUM_DEPTH, errors: str = "strict"
) -> tuple[Any, int]:
    """Returns a value as a driver's JSON would hold it, and the offset after it. Raises UnfitArchive.

    MINVAL, MAXVAL and uninitialized values occur neither in scopes nor in rows. Each level takes one stack frame.
    `errors` is as for `bytes.decode`.
    """
    try:
        value, end = _datum(data, offset, max_depth, errors)
    except IndexError, struct.error:
        raise UnfitArchive("A value is truncated.") from None
    except UnicodeDecodeError:
        raise NotUtf8("A string is not UTF-8.") from None
    if end > len(data):
        raise UnfitArchive("A value is truncated.")
    return value, end


def _datum(data: bytes, at: int, levels_left: int, errors: str) -> tuple[Any, int]:
    """Decodes every row of a conversion, so the usual cases are inline. The caller checks the returned offset."""
    kind = data[at]
    if kind == _NULL:
        return None, at + 1
    if kind == _DOUBLE:
        return _double(_unpack_double(data, at + 1)[0]), at + 9
    size = data[at + 1]
    at += 2
    if size > 0x7F:
        size, at = _varint(data, at - 1)
    if kind == _STR:
        return data[at : at + size].decode("utf-8", errors), at + size
    if kind in (_INT_POSITIVE, _INT_NEGATIVE):
        if size > _MAX_INTEGER:
            raise UnfitArchive(f"The integer {size} is beyond 2^53.")
        return size if kind == _INT_POSITIVE else -size or -0.0, at
    if kind in (_BUF_OBJECT, _BUF_ARRAY):
        end = at + size
        count = data[at]
        at += 1
        if count > 0x7F:
            count, at = _varint(data, at - 1)
        if count > 1:
            at += (count - 1) * (1 if size < 1 << 8 else 2 if size < 1 << 16 else _offset_size(size))
    elif kind == _BOOL and size < 2:
        return size == 1, at
    elif kind == _BINARY:
        return make_binary(data[at : at + size]), at + size
    elif kind in (_OBJECT, _ARRAY):
        count, end = size, None
    else:
        raise UnfitArchive(f"A boolean is {size}." if kind == _BOOL else f"The type of a value is {kind}.")
    if count and not levels_left:
        raise UnfitArchive("A value is nested too deeply.")
    levels_left -= 1
    result: Any
    if kind in (_BUF_ARRAY, _ARRAY):
        result = []
        for _ in range(count):
            item, at = _datum(data, at, levels_left, errors)
            result.append(item)
    else:
        result = {}
        for _ in range(count):
            size = data[at]
            at += 1
            if size > 0x7F:
                size, at = _varint(data, at - 1)
            name = data[at : at + size].decode("utf-8", errors)
            at += size
            kind = data[at]
            if kind == _STR and (size := data[at + 1]) < 0x80:
                at += 2 + size
                result[name] = data[at - size : at].decode("utf-8", errors)
            else:
                result[name], at = _datum(data, at, levels_left, errors)
    if at != end and end is not None:
        raise UnfitArchive("A value's length does not match its header.")
    return result, at


def _double(value: float) -> int | float:
    if not math.isfinite(value):
        raise UnfitArchive("A number is not finite.")
    return number(value) if value.is_integer() else value


def _varint(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Raises IndexError if it is truncated."""
    value = shift = 0
    while (group := data[at]) > 0x7F and shift < _MAX_VARINT_SHIFT:
        value |= (group & 0x7F) << shift
        shift += 7
        at += 1
    value |= group << shift
    if value >> 64:
        raise UnfitArchive(f"A number at offset {at} is larger than 64 bits.")
    return value, at + 1


def varint_bytes(value: int) -> bytes:
    """`value` (not negative) in base 128."""
    groups = bytearray()
    while value > 0x7F:
        groups.append(value & 0x7F | 0x80)
        value >>= 7
    groups.append(value)
    return bytes(groups)


def string_bytes(value: bytes) -> bytes:
    return varint_bytes(len(value)) + value


def datum_bytes(value: Any) -> bytes:
    """The serialisation that RethinkDB 2.1 and later write; objects in key order, as RethinkDB keeps them."""
    if value is None:
        return bytes([_NULL])
    if isinstance(value, bool):
        return bytes([_BOOL, value])
    if isinstance(value, int | float):
        return _number_bytes(value)
    if isinstance(value, str):
        return bytes([_STR]) + string_bytes(value.encode("utf-8"))
    if isinstance(value, list):
        return bytes([_BUF_ARRAY]) + _container_bytes([datum_bytes(item) for item in value])
    if isinstance(value, dict):
        if value.get("$reql_type$") == "BINARY":
            return bytes([_BINARY]) + string_bytes(_binary(value))
        pairs = sorted((key.encode("utf-8"), item) for key, item in value.items())
        return bytes([_BUF_OBJECT]) + _container_bytes([string_bytes(key) + datum_bytes(item) for key, item in pairs])
    raise TypeError(f"not a datum: {type(value).__name__}")


def _number_bytes(value: int | float) -> bytes:
    if isinstance(value, float) and not (value.is_integer() and abs(value) <= _MAX_INTEGER):
        return bytes([_DOUBLE]) + struct.pack("<d", value)
    if abs(value) > _MAX_INTEGER:
        return bytes([_DOUBLE]) + struct.pack("<d", float(value))
    negative = math.copysign(1.0, value) < 0
    return bytes([_INT_NEGATIVE if negative else _INT_POSITIVE]) + varint_bytes(abs(int(value)))


def _binary(value: dict[str, Any]) -> bytes:
    try:
        return binary_bytes(value)
    except (KeyError, TypeError, binascii.Error) as error:
        raise TypeError("not a binary pseudo-type") from error


def _container_bytes(elements: list[bytes]) -> bytes:
    """Size, count, offset table, elements. The offsets' width follows from the whole size, and adds to it."""
    count = varint_bytes(len(elements))
    content = sum(map(len, elements))
    gaps = max(len(elements) - 1, 0)
    size = width = 0
    for width in (1, 2, 4, 8):
        size = content + len(count) + gaps * width
        if size < 1 << (8 * width):
            break
    table = bytearray()
    offset = 0
    for element in elements[:gaps]:
        offset += len(element)
        table += offset.to_bytes(width, "little")
    return varint_bytes(size) + count + bytes(table) + b"".join(elements)


def _offset_size(inner_size: int) -> int:
    return next(width for width in (1, 2, 4, 8) if inner_size < 1 << (8 * width))
