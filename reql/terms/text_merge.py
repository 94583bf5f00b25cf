"""Merges stored rows as JSON text, locating their fields without decoding them.

Cases that need a real merge of values, such as nested objects and pseudo-types, return None.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from rewinddb.model.datum_types import PTYPE_KEY
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.terms.row_splicing import Fields, SplicePlan, plan_splice

MIN_PAIRS_FOR_SPLICE_PLAN: Final = 8  # building a splice plan costs as much as splitting this many pairs
MAX_SPLICE_PLANS: Final = 4  # per join, since irregular rows never fit one

_fields: Final = msgspec.json.Decoder(Fields).decode
_value: Final = msgspec.json.Decoder().decode
_encode: Final = msgspec.json.Encoder(order="sorted").encode


def split_fields(texts: Sequence[bytes]) -> list[Fields] | None:
    """Splits each row into the texts of its fields. Returns None if a row is not a plain object."""
    try:
        rows = list(map(_fields, texts))
    except UNDECODABLE:
        return None
    return None if any(PTYPE_KEY in row for row in rows) else rows


def field_values(rows: Sequence[Fields], name: str, default: Any) -> list[Any]:
    """Decodes one field of each row, using `default` where it is missing."""
    return [_value(row[name]) if name in row else default for row in rows]


def merged_texts(left_rows: Sequence[Fields], right_rows: Sequence[Sequence[Fields] | None]) -> list[bytes] | None:
    """Merges each left row with each of its right rows. Right rows may be shared, and contain no `r.literal`.

    Returns None if the values must be decoded: a right row is not plain, or both rows of a pair have an object in the
    same field.
    """
    out: list[bytes] = []
    for left, rows in zip(left_rows, right_rows, strict=True):
        if rows is None:
            return None
        objects = [name for name, text in left.items() if bytes(text)[:1] == b"{"]
        for right in rows:
            if objects and any(bytes(right[name])[:1] == b"{" for name in objects if name in right):
                return None
            out.append(_encode({**left, **right}))
    return out


class JoinMerger:
    """Merges the pairs of one join, chunk by chunk.

    Nearly all rows of a table have the same field names, so one split pair yields a splice plan (`SplicePlan`) for the
    following ones. `right_key` is the right table's primary key, which every right row has.
    """

    __slots__ = ("_plan", "_plans_left", "_right_key")

    def __init__(self, right_key: str) -> None:
        self._right_key = right_key
        self._plan: SplicePlan | None = None
        self._plans_left = MAX_SPLICE_PLANS

    def texts(
        self, left_rows: Sequence[Fields], names: Sequence[Any], matches: Mapping[Any, Sequence[bytes]]
    ) -> list[bytes] | None:
        """Like `merged_texts`, with the right rows of each left row looked up as `matches[name]`."""
        if self._plan is not None:
            return self._joined(self._plan, left_rows, [matches[name] for name in names])
        right_rows = {name: split_fields(texts) for name, texts in matches.items()}
        out = merged_texts(left_rows, [right_rows[name] for name in names])
        if out is not None and len(out) >= MIN_PAIRS_FOR_SPLICE_PLAN and self._plans_left:
            self._plans_left -= 1
            at = max(at for at, name in enumerate(names) if matches[name])
            (right,) = split_fields(matches[names[at]][-1:]) or [{}]
            self._plan = plan_splice(list(right), list(left_rows[at]), self._right_key)
        return out

    def _joined(
        self, found: SplicePlan, left_rows: Sequence[Fields], right_rows: Sequence[Sequence[bytes]]
    ) -> list[bytes] | None:
        """Splices the fields of left rows into the texts of right rows."""
        out: list[bytes] = []
        others, join = found.others, found.join
        misfits = 0
        for left, texts in zip(left_rows, right_rows, strict=True):
            has_same_fields = tuple(left) == others
            for right in texts:
                text = join(right, left) if has_same_fields else None
                if text is None:
                    misfits += 1
                    merged = merged_texts([left], [split_fields([right])])
                    if merged is None:
                        return None
                    text = merged[0]
                out.append(text)
        if misfits * 2 > len(out):  # most rows do not fit; derive a new plan from the next chunk
            self._plan = None
        return out
