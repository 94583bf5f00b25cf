"""Splices the fields of one row into the JSON text of another, by a plan derived from one pair of rows.

The base text is cut where the other row's fields belong in sorted order, and those fields are inserted. The text after
the last cut is not examined. Fields present in both rows keep the base's value.

Invariant: before a row is assembled, each cut is verified to lie between two top-level fields, with exactly the
expected fields between cuts. The rest follows because stored rows have sorted, unique field names.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from rewinddb.model.datum import dumps
from rewinddb.model.datum_types import PTYPE_KEY
from rewinddb.model.undecodable import UNDECODABLE

Fields = dict[str, msgspec.Raw]
Verifier = Callable[[bytes], Any]

MAX_VERIFIED_FIELDS: Final = 64  # with more names to verify, splitting the row is cheaper
MAX_FALSE_MATCHES: Final = 3
_END: Final = b"}"


class SplicePlan:
    """A plan for splicing rows with the fields `others` into texts with the same fields as a sample row."""

    __slots__ = ("_shared", "_steps", "_template", "others")

    def __init__(self, others: tuple[str, ...], shared: list[str], steps: list[_Step], template: bytes) -> None:
        self.others = others
        self._shared = shared
        self._steps = steps
        self._template = template

    def join(self, text: bytes, other: Fields) -> bytes | None:
        """Returns the merged text, or None if the text does not fit the plan or objects would have to be merged."""
        for name in self._shared:
            if bytes(other[name])[:1] == b"{":
                return None
        parts: list[Any] = []
        at = 0  # offset of the separator before the next field
        for marker, verify, names in self._steps:
            end = len(text) - 1 if marker is _END else text.find(marker, at)
            if verify is not None:
                segment = text[at + 1 : end]
                try:
                    verify(b"{%b}" % segment)
                except UNDECODABLE:
                    end = _find_top_level_marker(text, at, end, marker, verify)
                    segment = text[at + 1 : end]
                parts.append(segment)
            elif end > 0:
                return None
            if end < 0:
                return None
            for name in names:
                parts.append(other[name])
            at = end
        parts.append(text[at + 1 :])
        return self._template % tuple(parts)


def _find_top_level_marker(text: bytes, begin: int, end: int, marker: bytes, verify: Verifier) -> int:
    """Finds the real marker after `end` matched inside a nested object. Returns a negative offset if there is none."""
    for _ in range(MAX_FALSE_MATCHES):
        end = -1 if end < 0 else text.find(marker, end + 1)
        if end < 0:
            break
        try:
            verify(b"{%b}" % text[begin + 1 : end])
        except UNDECODABLE:
            continue
        return end
    return -1


# (the marker that ends the segment; the segment's verifier, or None if it is only the opening brace; the other row's
# fields that follow it)
_Step = tuple[bytes, Verifier | None, list[str]]


def plan_splice(base: Sequence[str], others: Sequence[str], guaranteed: str) -> SplicePlan | None:
    """Builds the splice plan for rows with these field names, or None if it is impossible or not worthwhile.

    `guaranteed` is a field that every base row has, so it need not be located.
    """
    names = list(base)
    if not names or PTYPE_KEY in base or PTYPE_KEY in others or names != sorted(names):
        return None
    inserted = sorted(name for name in others if name != guaranteed)
    if not inserted or inserted[-1] < PTYPE_KEY:  # the verified segments must rule out PTYPE_KEY
        return None
    added: dict[int, list[str]] = {}  # by the index of the field that they precede
    cuts: set[int] = set()
    for name in inserted:
        at = bisect_left(names, name)
        if at == len(names) or names[at] != name:
            added.setdefault(at, []).append(name)
            cuts.add(at)
        else:
            cuts.add(at + 1)
    steps: list[_Step] = []
    fields: list[bytes] = []
    at = 0
    for cut in sorted(cuts):
        verify = None
        if cut > at:
            verify = _verifier(tuple(names[at:cut]))
            if verify is None:
                return None
            fields.append(b"%b")
        fields += map(_field, added.get(cut, []))
        marker = _END if cut == len(names) else (b"," if cut else b"{") + dumps(names[cut]) + b":"
        steps.append((marker, verify, added.get(cut, [])))
        at = cut
    template = b"{" + b",".join(fields) + (b"}%b" if at == len(names) else b",%b")
    return SplicePlan(tuple(others), [name for name in inserted if name in base], steps, template)


def _field(name: str) -> bytes:
    """One field of the template."""
    return dumps(name).replace(b"%", b"%%") + b":%b"


@lru_cache(maxsize=256)
def _verifier(names: tuple[str, ...]) -> Verifier | None:
    """A function that raises one of UNDECODABLE unless a text is an object of exactly these fields."""
    if len(names) > MAX_VERIFIED_FIELDS or not all(name and name.isascii() for name in names):
        return None  # msgspec confuses non-ASCII names with the empty name
    slots = [(f"f{at}", msgspec.Raw) for at in range(len(names))]
    rename = {slot: name for (slot, _), name in zip(slots, names, strict=True)}
    try:
        shape = msgspec.defstruct("shape", slots, rename=rename, forbid_unknown_fields=True, gc=False)
    except ValueError:  # a name that has to be escaped
        return None
    return msgspec.json.Decoder(shape).decode
