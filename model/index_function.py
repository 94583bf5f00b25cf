"""The interface between the compiler of index functions and the storage layer, so that neither imports the other."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

Fields = frozenset[str]
"""A subset of a row's field names."""

Rows = list[Any]
"""Rows, decoded at least as far as the requested fields."""

Decode = Callable[[Sequence[bytes]], Rows]
"""Decodes rows from their JSON texts."""

KeysOf = Callable[[Rows], list[list[bytes]]]
"""Returns the encoded index keys of each row."""

OMITTED: Final = b"\xff"
"""An index lists the rows that it omits under three keys with this prefix, which sort after all others."""

OMITTED_MISSING: Final = OMITTED + b"\1"  # the function raises a non-existence error
OMITTED_NULL: Final = OMITTED + b"\2"
OMITTED_OTHER: Final = OMITTED + b"\3"  # an object, geometry, an array with those or with null, or any other error
OMITTED_END: Final = OMITTED + b"\4"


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
