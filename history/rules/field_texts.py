"""Finds the fields in which two stored rows differ, without decoding their values.

Stored rows are canonical, so two values are the same exactly if their texts are.
"""

from collections.abc import Callable
from itertools import compress
from operator import ne
from typing import Any, Final

import msgspec

from rewinddb.model.field_changes import MISSING, Path
from rewinddb.model.values import datum as d

ChangedField = tuple[Path, bytes | None, bytes | None]
"""A field with its old and its new JSON text. None means that it does not exist."""

_members: Final[Callable[[bytes], dict[str, Any]]] = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_OBJECT_START: Final = ord("{")


def changed_fields(old: bytes | None, new: bytes | None, path: Path = ()) -> list[ChangedField]:
    """Compares two different texts. Returns the innermost fields that differ, by name. An array or a time is one."""
    if old is None or new is None or old[0] != _OBJECT_START or new[0] != _OBJECT_START:
        return [(path, old, new)]
    ones, others = _members(old), _members(new)
    if d.PTYPE_KEY in ones or d.PTYPE_KEY in others:
        return [(path, old, new)]
    names = [*compress(ones, map(ne, ones.values(), map(others.get, ones), strict=True))]
    if ones.keys() != others.keys():
        names = sorted({*names, *others.keys() - ones.keys()})
    found: list[ChangedField] = []
    for name in names:
        one, other = ones.get(name), others.get(name)
        found += changed_fields(one and bytes(one), other and bytes(other), (*path, name))
    return found


def value_of(text: bytes | None) -> Any:
    """Decodes a row or a field. None gives MISSING."""
    return MISSING if text is None else d.loads(text)
