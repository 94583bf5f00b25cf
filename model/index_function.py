"""The interface between the compiler of index functions and the storage layer, so that neither imports the other."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.values.keys import key_end

Fields = frozenset[str]
"""A subset of a row's field names."""

Rows = list[Any]
"""Rows, decoded at least as far as the requested fields."""

Decode = Callable[[Sequence[bytes]], Rows]
"""Decodes rows from their JSON texts."""

KeysOf = Callable[[Rows], list[list[bytes]]]
"""Returns the encoded index keys of each row."""

OMITTED: Final = b"\xff"
"""An index lists the rows that it omits under keys with this prefix, which sort after all others."""

OMITTED_MISSING: Final = OMITTED + b"\1"  # the function raises a non-existence error
OMITTED_NULL: Final = OMITTED + b"\2"
OMITTED_OTHER: Final = OMITTED + b"\3"  # an object, geometry, an array with those or with null, or any other error

# A compound index has two sorted lists instead. Each prefix is followed by the key of the array, with stand-ins.
COMPOUND_ABSENT: Final = OMITTED + b"\4"  # components are missing or null
COMPOUND_OTHER: Final = OMITTED + b"\5"  # one has OTHER_KEY
LIST_PREFIX_BYTES: Final = 2

# The stand-ins for values without a key. The first two sort as the values do.
MISSING_KEY: Final = b"?"
NULL_KEY: Final = b"C"
OTHER_KEY: Final = b"O"  # as for OMITTED_OTHER

_MAKE_ARRAY, _ARGS = 2, 154  # the terms' numbers in the protocol


class IndexFunction(NamedTuple):
    """How the keys of one index are computed."""

    keys_of: KeysOf  # [] for a row that has none
    fields: Fields | None  # the only fields that affect a row's keys; None if unknown
    decoder: Callable[[Fields | None], Decode]  # builds a decoder for the given fields; None means all
    keys_or_omitted: KeysOf | None = None  # if it `lists_omitted_rows`: `keys_of`, with an OMITTED key in place of []

    @property
    def stored_keys_of(self) -> KeysOf:
        """The keys of all entries that are stored for each row."""
        return self.keys_or_omitted or self.keys_of


def lists_omitted_rows(definition: Mapping[str, Any]) -> bool:
    """Whether an index lists the rows that it omits, and so has exactly one entry for each row."""
    return not definition.get("multi") and not definition.get("geo")


def component_terms(definition: Mapping[str, Any]) -> list[Any]:
    """The raw elements of the array that a compound index's function builds. Empty for any other index."""
    match definition.get("function"):
        case [_, [_, [term, [*elements], *optargs]], *_] if term == _MAKE_ARRAY and not any(optargs):
            is_spread = any(isinstance(one, list) and one[:1] == [_ARGS] for one in elements)
            return elements if lists_omitted_rows(definition) and not is_spread else []
    return []


def omitted_primary_key(entry: bytes) -> bytes:
    """The primary key in the entry of an omitted row."""
    return entry[LIST_PREFIX_BYTES if entry < COMPOUND_ABSENT else key_end(entry, LIST_PREFIX_BYTES) :]
