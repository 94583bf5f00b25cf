"""Order-preserving byte encoding of primary and secondary index keys.

Format 1 is a type letter followed by the value:

    A items, 00 | B f or t | N eight bytes, a double made sortable | PB bytes, 00 | PT eight bytes, the epoch |
    S UTF-8, 00 | @ minval | [ maxval

In strings and binaries, 00 and 01 are escaped as 01 01 and 01 02. The letters are RethinkDB's, and the order is that of
`model.values.order`.

Invariant: no key is a prefix of another, so a key can be followed by any suffix, and everything that starts with a key
lies in one `prefix_range`. Unlike in RethinkDB, index keys are never truncated.
"""

import struct
from typing import Any, Final

import orjson

from rewinddb.model.errors import Corrupt, ReqlError, ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.values.datum_types import (
    BINARY,
    GEOMETRY,
    MAXVAL,
    MINVAL,
    PTYPE_KEY,
    TIME,
    Datum,
    Extremum,
    fail_typed,
    type_name,
)
from rewinddb.model.values.printing import print_datum, printf_g, quoted_bytes, trunc_print
from rewinddb.model.values.pseudo_binary import binary_bytes, make_binary
from rewinddb.model.values.pseudo_time import make_time

MAX_PRIMARY_KEY: Final = 128  # bytes in RethinkDB's key encoding; its message says 127, excluding the type letter
NUMBER_KEY: Final = b"N"
STRING_KEY: Final = b"S"
TIME_KEY: Final = b"PT"  # the prefix of all times
_MAX_COUNTED_BYTES: Final = 250  # RethinkDB ignores array items beyond this many bytes

_pack_double: Final = struct.Struct(">d").pack
_unpack_double: Final = struct.Struct(">d").unpack
_ZERO: Final = b"\x80" + bytes(7)
_FLIP: Final = (1 << 64) - 1


def double_key(value: int | float) -> bytes:
    """Eight bytes that sort as the numbers do; -0.0 is 0."""
    if value > 0:
        return _pack_double(-value)  # the same bits with the sign set: above every negative number
    if value == 0:
        return _ZERO
    return (int.from_bytes(_pack_double(value), "big") ^ _FLIP).to_bytes(8, "big")


def double_from_key(raw: bytes) -> int | float:
    """Inverse of `double_key`."""
    value: float
    if raw[0] & 0x80:
        value = abs(_unpack_double(raw)[0])
    else:
        value = _unpack_double((int.from_bytes(raw, "big") ^ _FLIP).to_bytes(8, "big"))[0]
    return int(value) if abs(value) <= 2**53 and value == int(value) else value


def _escape(raw: bytes) -> bytes:
    if b"\x00" in raw or b"\x01" in raw:
        return raw.replace(b"\x01", b"\x01\x02").replace(b"\x00", b"\x01\x01")
    return raw


def _unescape(raw: bytes) -> bytes:
    if b"\x01" in raw:
        return raw.replace(b"\x01\x01", b"\x00").replace(b"\x01\x02", b"\x01")
    return raw


def _encode(datum: Datum, pace: MaybeYield) -> bytes:
    """Encodes a key, including extrema. The caller must have rejected null and plain objects."""
    kind = type(datum)
    if kind is str:
        if len(datum) < MAX_PRIMARY_KEY and datum.isascii() and datum.isprintable():  # fast path: a third of the time
            return f"S{datum}\0".encode()
        raw: bytes = datum.encode()
        return b"S" + (_escape(raw) if b"\x00" in raw or b"\x01" in raw else raw) + b"\x00"
    if kind is int or kind is float:
        return b"N" + (_pack_double(-datum) if datum > 0 else double_key(datum))
    if kind is bool:
        return b"Bt" if datum else b"Bf"
    if kind is list:
        return b"A" + b"".join([_encode(item, pace) for item in stepwise(datum, pace)]) + b"\x00"
    if kind is Extremum:
        return b"@" if datum is MINVAL else b"["
    if datum[PTYPE_KEY] == TIME:
        return TIME_KEY + double_key(datum["epoch_time"])
    return b"PB" + _escape(binary_bytes(datum)) + b"\x00"


# ---- key validation


def _check_ptype(datum: dict[str, Any]) -> None:
    name = datum[PTYPE_KEY]
    if name == GEOMETRY:
        raise ReqlQueryLogicError(
            "Cannot use a geometry value as a key value in a primary or non-geospatial secondary index."
        )
    if name not in (TIME, BINARY):
        raise ReqlQueryLogicError(f"Cannot use pseudotype {type_name(datum)} as a primary or secondary key value .")


def _check_text(text: str) -> None:
    at = text.find("\x00")
    if at >= 0:
        raw = text.encode()
        raise ReqlQueryLogicError(
            f"String {quoted_bytes(raw[:20])} (truncated) contains NULL byte at offset {raw.index(0)} in index key."
        )


def _check_items(items: list[Datum], extrema_ok: bool, nulls_ok: bool, pace: MaybeYield) -> None:
    for item in stepwise(items, pace):
        kind = type(item)
        if kind is list:
            _check_items(item, extrema_ok, nulls_ok, pace)
        elif kind is str:
            if not nulls_ok:
                _check_text(item)
        elif kind is Extremum:
            if not extrema_ok:
                raise ReqlQueryLogicError("Cannot use `r.minval` or `r.maxval` in an index key.")
        elif kind is dict and PTYPE_KEY in item:
            _check_ptype(item)
        elif kind is dict or item is None:
            got = f"got {print_datum(item, pace)} of type {type_name(item)}"
            fail_typed(item, f"Array keys can only contain numbers, strings, bools,  pseudotypes, or arrays ({got}).")


def _rethinkdb_size(datum: Datum, before: int = 0) -> int:
    """`before` plus the size of the datum in RethinkDB's key encoding. Inexact once past the limit."""
    kind = type(datum)
    if kind is str:
        return before + 1 + len(datum.encode())
    if kind is bool:
        return before + 2
    if kind is list:
        size = before + 1
        for item in datum:
            if size >= _MAX_COUNTED_BYTES:
                break
            size = _rethinkdb_size(item, size) + 1
        return size
    if kind is int or kind is float:
        return before + 18 + len(printf_g(datum))
    if kind is Extremum:
        return before + 1
    if datum[PTYPE_KEY] == TIME:
        return before + 24 + len(printf_g(datum["epoch_time"]))
    return before + 8 + len(_escape(binary_bytes(datum)))


def _check_primary(datum: Datum, pace: MaybeYield) -> None:
    kind = type(datum)
    if kind is list:
        _check_items(datum, extrema_ok=True, nulls_ok=False, pace=pace)
    elif kind is str:
        _check_text(datum)
    elif kind is dict and PTYPE_KEY in datum:
        _check_ptype(datum)
    elif kind is dict or datum is None:
        got = f"(got type {type_name(datum)}):\n{trunc_print(datum)}"
        fail_typed(datum, f"Primary keys must be either a number, string, bool, pseudotype or array {got}")


def primary_key_bytes(datum: Datum, pace: MaybeYield = never_yield) -> bytes:
    """The storage key of the row with this primary key; raises RethinkDB's errors for what cannot be one."""
    kind = type(datum)
    if kind is str:
        if len(datum) < MAX_PRIMARY_KEY and datum.isascii() and datum.isprintable():  # fast path: a third of the time
            return f"S{datum}\0".encode()
        raw: bytes = datum.encode()
        if len(raw) < MAX_PRIMARY_KEY and b"\x00" not in raw:
            return b"S" + (raw if b"\x01" not in raw else _escape(raw)) + b"\x00"
    elif kind is int or kind is float:
        return b"N" + double_key(datum)
    _check_primary(datum, pace)
    if kind is not bool and _rethinkdb_size(datum) > MAX_PRIMARY_KEY:
        raise ReqlQueryLogicError(
            f"Primary key too long (max {MAX_PRIMARY_KEY - 1} characters): {print_datum(datum, pace)}"
        )
    return _encode(datum, pace)


def index_key_bytes(datum: Datum, pace: MaybeYield = never_yield) -> bytes:
    """The key of a secondary index entry; raises RethinkDB's errors for what cannot be indexed."""
    kind = type(datum)
    if kind is str or kind is int or kind is float:
        return _encode(datum, pace)
    if kind is list:
        _check_items(datum, extrema_ok=False, nulls_ok=True, pace=pace)
    elif kind is dict and PTYPE_KEY in datum:
        _check_ptype(datum)
    elif kind is dict or datum is None or kind is Extremum:
        got = f"(got type {type_name(datum)}):\n{trunc_print(datum)}"
        fail_typed(datum, f"Secondary keys must be a number, string, bool, pseudotype, or array {got}")
    return _encode(datum, pace)


def index_keys(value: Datum, multi: bool) -> list[bytes]:
    """The index keys for an index function's result. As in RethinkDB, unindexable items are skipped."""
    keys: list[bytes] = []
    for item in value if multi and type(value) is list else (value,):
        try:
            keys.append(index_key_bytes(item))
        except ReqlError:
            continue
    return keys


# ---- bounds


def bound_key(datum: Datum, primary: bool, pace: MaybeYield = never_yield) -> bytes:
    """Encodes a bound of `between` or a key of `get_all`. Extrema are allowed at any depth."""
    if primary:
        _check_primary(datum, pace)
        return _encode(datum, pace)
    kind = type(datum)
    if kind is list:
        _check_items(datum, extrema_ok=True, nulls_ok=True, pace=pace)
    elif kind is dict and PTYPE_KEY in datum:
        _check_ptype(datum)
    elif kind is dict or datum is None:
        got = f"got {print_datum(datum, pace)} of type {type_name(datum)}"
        fail_typed(datum, f"Secondary keys must be a number, string, bool, pseudotype, or array ({got}).")
    return _encode(datum, pace)


def after_prefix(key: bytes) -> bytes:
    """The exclusive upper bound of the keys that start with `key`, which must not be all FF."""
    trimmed = key.rstrip(b"\xff")
    return trimmed[:-1] + bytes((trimmed[-1] + 1,))


def prefix_range(key: bytes) -> tuple[bytes, bytes]:
    """The range [low, high) of everything that starts with `key`: the index entries with exactly that key."""
    return key, after_prefix(key)


def key_range(
    low: Datum,
    high: Datum,
    low_open: bool = False,
    high_open: bool = True,
    primary: bool = False,
    pace: MaybeYield = never_yield,
) -> tuple[bytes, bytes]:
    """[low, high) of key bytes for `between`, whatever follows the keys in an index. Empty if low >= high."""
    low_key, high_key = bound_key(low, primary, pace), bound_key(high, primary, pace)
    return (after_prefix(low_key) if low_open else low_key, high_key if high_open else after_prefix(high_key))


# ---- decoding


def key_end(raw: bytes, at: int = 0) -> int:
    """The end offset of the key that starts at `at`."""
    letter = raw[at : at + 1]
    if letter == b"S":
        return raw.index(0, at) + 1
    if letter == b"N":
        return at + 9
    if letter == b"B":
        return at + 2
    if letter == b"P":
        return at + 10 if raw[at + 1 : at + 2] == b"T" else raw.index(0, at) + 1
    if letter == b"A":
        at += 1
        while raw[at]:
            at = key_end(raw, at)
    return at + 1


def _decode(raw: bytes, at: int) -> tuple[Datum, int]:
    letter, end = raw[at : at + 1], key_end(raw, at)
    if letter == b"S":
        return _unescape(raw[at + 1 : end - 1]).decode(), end
    if letter == b"N":
        return double_from_key(raw[at + 1 : end]), end
    if letter == b"B":
        return raw[at + 1 : end] == b"t", end
    if letter == b"P":
        if raw[at + 1 : at + 2] == b"T":
            return make_time(double_from_key(raw[at + 2 : end])), end
        return make_binary(_unescape(raw[at + 2 : end - 1])), end
    if letter == b"A":
        items: list[Datum] = []
        at += 1
        while raw[at]:
            item, at = _decode(raw, at)
            items.append(item)
        return items, end
    return (MINVAL if letter == b"@" else MAXVAL), end


def key_json(raw: bytes) -> bytes:
    """The JSON text of a primary key, for immediate use: it has spare capacity."""
    letter = raw[:1]
    if letter == b"S" and 1 not in raw:
        return orjson.dumps(raw[1:-1].decode())
    return orjson.dumps(double_from_key(raw[1:]) if letter == b"N" else key_from_bytes(raw))


def key_from_bytes(raw: bytes) -> Datum:
    """Decodes the key at the start of `raw`. Time zones and the sign of zero are not preserved.

    Raises Corrupt.
    """
    try:
        datum, end = _decode(raw, 0)
        if end > len(raw):
            raise ValueError("it is truncated")
        return datum
    except (IndexError, ValueError, OverflowError, RecursionError, ReqlError, struct.error) as error:
        raise Corrupt(f"{raw[:40]!r} is not the key of a row: {error}") from error
