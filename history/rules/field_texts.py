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
from rewinddb.model.values.lazy_row import splitter_for

ChangedField = tuple[Path, bytes | None, bytes | None]
"""A field with its old and its new JSON text. None means that it does not exist."""

_members: Final[Callable[[bytes], dict[str, Any]]] = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_one_value: Final = msgspec.json.Decoder(msgspec.Raw).decode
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


class RowComparer:
    """`changed_fields` for a series of rows. It is faster while they differ in the same single field as the last did.

    It then cuts that field out of both texts, and compares the remainders as bytes:

        {"id":1,"total":│ 80 │,"zip":10115}
        {"id":1,"total":│ 0  │,"zip":10115}
    """

    def __init__(self) -> None:
        self._expect("")

    def __call__(self, old: bytes | None, new: bytes | None) -> list[ChangedField]:
        if self._name and old and new and (values := self._cut_out(old, new)) is not None:
            return changed_fields(*values, (self._name,))
        changes = changed_fields(old, new)
        names = {path[0] if path else "" for path, _, _ in changes}
        if (name := names.pop() if len(names) == 1 else "") != self._name:
            self._expect(name)
        return changes

    def _expect(self, name: str) -> None:
        self._name, self._label, self._split = name, d.dumps(name) + b":", splitter_for(frozenset({name}))

    def _cut_out(self, old: bytes, new: bytes) -> tuple[bytes, bytes] | None:
        """Returns both texts of the expected field, if nothing else differs."""
        if (raw := self._split(old).get(self._name)) is None:
            return None
        one = bytes(raw)
        at = old.find(member := self._label + one)
        if at != old.rfind(member):  # a nested object may have the same member
            return None
        head, tail = old[: at + len(self._label)], old[at + len(member) :]
        if not new.startswith(head) or not new.endswith(tail):
            return None
        other = new[len(head) : -len(tail)]
        try:
            _one_value(other)
        except msgspec.DecodeError:  # it has more fields, as in `0,"unit":"kg"`
            return None
        return one, other


def value_of(text: bytes | None) -> Any:
    """Decodes a row or a field. None gives MISSING."""
    return MISSING if text is None else d.loads(text)
