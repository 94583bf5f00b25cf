"""Detects which fields differ between two versions of a row, so that unaffected indexes need not be recomputed.

The comparison is conservative: a field is unchanged only if its JSON text is identical. Fields that cannot be compared
count as changed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from typing import Any, Final

import msgspec

from rewinddb.model.index_function import Fields
from rewinddb.model.undecodable import UNDECODABLE

FieldComparer = Callable[[bytes, bytes], Collection[str]]
"""(old row text, new row text) -> the fields that may differ"""

_plain: Final = re.compile(r"[ !#-\[\]-~]+").fullmatch  # msgspec allows no other names for a struct's fields


def can_be_compared(fields: Fields) -> bool:
    """Whether `field_comparer` can compare fields with these names."""
    return all(map(_plain, fields))


@lru_cache(maxsize=512)
def field_comparer(fields: Fields) -> FieldComparer:
    """Returns a function that compares `fields` in two rows. It takes 2 µs for rows of 1.4 KB."""
    names = sorted(fields)
    attributes = [f"field{number}" for number in range(len(names))]
    shape = msgspec.defstruct(
        "shape", [(attribute, *_raw(name)) for attribute, name in zip(attributes, names, strict=True)]
    )
    decode = msgspec.json.Decoder(shape).decode
    named = dict(zip(attributes, names, strict=True))

    def fields_of_both(old: bytes, new: bytes) -> Collection[str]:
        try:
            before, now = decode(old), decode(new)
        except UNDECODABLE:
            return fields
        if before == now:
            return ()
        return [name for attribute, name in named.items() if getattr(before, attribute) != getattr(now, attribute)]

    return fields_of_both


def union(sets: Iterable[Fields | None]) -> Fields:
    """The union of the sets that are not None."""
    return frozenset().union(*(fields for fields in sets if fields is not None))


def _raw(name: str) -> tuple[Any, Any]:
    return msgspec.Raw | msgspec.UnsetType, msgspec.field(name=name, default=msgspec.UNSET)
