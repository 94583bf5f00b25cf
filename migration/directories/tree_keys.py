"""The primary keys in the B-trees of RethinkDB's table files (`print_primary` in its `rdb_protocol/datum.cc`).

    A (item, 00)* | B f or t | N 16 hex digits that sort, #, the number | PBINARY: bytes | PTIME: a number | S UTF-8

They sort as the keys of `model/values/keys` do.
"""

from typing import Final

import orjson

from rewinddb.model.values.datum_types import BINARY, PTYPE_KEY, TIME, Datum
from rewinddb.model.values.keys import double_from_key, double_key
from rewinddb.model.values.pseudo_binary import binary_bytes

START: Final = b""
END: Final = b"\xff" * 251  # keys have at most 250 bytes


def tree_key(value: Datum) -> bytes | None:
    """Returns the key of a canonical datum, or None if that cannot be a primary key."""
    kind = type(value)
    if kind is str:
        text: bytes = value.encode()
        return b"S" + text
    if kind is int or kind is float:
        return b"N%s#%.20g" % (double_key(value).hex().encode(), value + 0.0)
    if kind is bool:
        return b"Bt" if value else b"Bf"
    if kind is list:
        items = [key + b"\0" for item in value if (key := tree_key(item)) is not None]
        return b"A" + b"".join(items) if len(items) == len(value) else None
    pseudo_type = value.get(PTYPE_KEY) if kind is dict else None
    if pseudo_type == TIME:
        return b"PTIME:" + (tree_key(value["epoch_time"]) or b"")
    if pseudo_type == BINARY:
        return b"PBINARY:" + binary_bytes(value).replace(b"\1", b"\1\2").replace(b"\0", b"\1\1")
    return None


def format_tree_key(key: bytes) -> str:
    """Formats a key or a range's bound, which need not be a valid key. Strings, numbers and booleans are JSON."""
    if key in (START, END):
        return "r.minval" if key == START else "r.maxval"
    if key in (b"Bt", b"Bf"):
        return "true" if key == b"Bt" else "false"
    text = key.decode(errors="replace")
    if key.startswith(b"S"):
        return orjson.dumps(text[1:]).decode()
    if key.startswith(b"N"):
        try:
            return repr(float(text.partition("#")[2])).removesuffix(".0")
        except ValueError:
            return _format_truncated_number(key[1:17]) or repr(key)
    return repr(key)


def _format_truncated_number(digits: bytes) -> str:
    """The split points of shards may be prefixes of keys."""
    try:
        return repr(double_from_key(bytes.fromhex(digits.decode().ljust(16, "0"))))
    except ValueError, OverflowError:
        return ""
