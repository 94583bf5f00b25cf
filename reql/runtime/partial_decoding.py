"""Projection pushdown: decodes only the fields of a stored row that a query reads.

If the fields that a function reads cannot be determined, all are decoded. The rest of a long row, after the last
field that is read, is not even scanned.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypedDict

import msgspec

from rewinddb.model import datum as d
from rewinddb.model.index_function import Decode, Fields
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import NAMES_FIELDS

NO_FIELDS: Final[Fields] = frozenset()
MIN_PARTIAL_ROWS: Final = 48  # planning a partial decoding can cost as much as decoding some rows
MIN_PARTIAL_BYTES: Final = 32 << 10  # of a chunk with fewer rows
MIN_CUT_ROWS: Final = 32
MIN_CUT_BYTES: Final = 600  # skipping fewer bytes of a row is faster than cutting them off
LEADING_BYTES: Final = 2048
_split_row: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_ROW: Final = (int(Term.VAR), int(Term.IMPLICIT_VAR))


class _ReadsWholeRow(Exception):
    """The function does more with its row than getting fields by name."""


def fields_read(func: Func, at: int = 0, arity: int = 1) -> Fields | None:
    """Returns the fields that a function of `arity` arguments reads from argument `at`; None for all or unknown."""
    if not func.slots and func.arity == 0:
        return NO_FIELDS
    raw, body = func.raw, func.compiled_body
    if len(func.slots) != arity or raw.__class__ is not list or raw[:1] != [Term.FUNC]:
        return None
    if body is None or arity != 1:
        return _fields_in(raw, at)
    if body.fields is MISSING:
        body.fields = _fields_in(raw, at)
    fields: Fields | None = body.fields
    return fields


def _fields_in(raw: list[Any], at: int) -> Fields | None:
    try:
        variables, body = raw[1]
        found: set[str] = set()
        _walk(body, variables[1][at], found)
    except (_ReadsWholeRow, LookupError, TypeError, ValueError):
        return None
    return frozenset(found)


def _walk(raw: Any, variable: Any, found: set[str]) -> None:
    """Collects the fields read from the row, including those read in nested functions."""
    kind = raw.__class__
    if kind is dict:
        for value in raw.values():
            _walk(value, variable, found)
        return
    if kind is not list:
        if kind is str or kind is int or kind is float or kind is bool or raw is None or isinstance(raw, list):
            return  # a literal or a Parameter
        raise _ReadsWholeRow
    term, arguments = raw[0], raw[1] if len(raw) > 1 else []
    if term in _ROW:
        if term == Term.IMPLICIT_VAR or arguments[0] == variable:
            raise _ReadsWholeRow
        return
    if term == Term.DATUM:
        return
    if (
        has_trait(term, NAMES_FIELDS)
        and arguments.__class__ is list
        and is_row(arguments[0], variable)
        and len(raw) == 2
    ):
        names = arguments[1:]
        if any(name.__class__ is not str for name in names):
            raise _ReadsWholeRow
        found.update(names)
        return
    for part in raw[1:]:
        for value in part.values() if part.__class__ is dict else part:
            _walk(value, variable, found)


def is_row(raw: Any, variable: Any) -> bool:
    """Whether a raw term is the function's row: `r.row`, or the variable with this ID."""
    if raw.__class__ is not list or raw[0] not in _ROW:
        return False
    return bool(raw[0] == Term.IMPLICIT_VAR or raw[1][0] == variable)


class PartialRows:
    """Rows that may be only partially decoded, with their JSON texts."""

    __slots__ = ("_by_id", "rows", "texts")

    def __init__(self, rows: list[Any], texts: Sequence[bytes]) -> None:
        self.rows = rows
        self.texts = texts
        self._by_id: dict[int, bytes] | None = None

    def text_of(self, row: Any) -> bytes | None:
        """Returns the text of one of these rows, or None for any other object."""
        if self._by_id is None:
            self._by_id = dict(zip(map(id, self.rows), self.texts, strict=True))
        return self._by_id.get(id(row))


def is_worth_partial_decoding(texts: Sequence[bytes]) -> bool:
    return len(texts) >= MIN_PARTIAL_ROWS or sum(map(len, texts)) >= MIN_PARTIAL_BYTES


def decode_all(texts: Sequence[bytes]) -> list[Any]:
    return list(map(d.loads, texts))


@lru_cache(maxsize=512)
def decoder(fields: Fields) -> Decode:
    """Returns a function that decodes only these fields of rows."""
    if not fields:
        return lambda texts: [{} for _ in texts]
    if not all(map(str.isascii, fields)):
        return decode_all  # msgspec confuses non-ASCII names with the empty name
    # The names come from a query. TypedDict's functional form accepts that, but a type checker cannot.
    shape = TypedDict("shape", dict.fromkeys(sorted(fields), Any), total=False)  # type: ignore[misc]
    complete = TypedDict("complete", dict.fromkeys(sorted(fields), Any))  # type: ignore[misc]
    decode = msgspec.json.Decoder(shape).decode
    decode_complete: Callable[[bytes], list[Any]] = msgspec.json.Decoder(list[complete]).decode

    known_marker = b""  # finding one scans a whole row, which a chunk of a few large rows cannot afford each time

    def decode_fields(texts: Sequence[bytes]) -> list[Any]:
        nonlocal known_marker
        marker = b""
        if len(texts) >= MIN_CUT_ROWS:
            marker = _end_marker(texts[0], fields)
        elif texts and len(texts) * len(texts[0]) >= MIN_PARTIAL_BYTES:
            marker = known_marker = _large_row_marker(texts[0], fields, known_marker)
        if marker:
            # A cut within a nested object leaves invalid JSON, and one before a field that is read leaves that missing.
            with suppress(*UNDECODABLE):
                return decode_complete(b"[%b}]" % b"},".join([text[: text.find(marker)] for text in texts]))
            known_marker = b""
        try:
            return list(map(decode, texts))
        except UNDECODABLE:
            return decode_all(texts)

    return decode_fields


def _large_row_marker(text: bytes, fields: Fields, known: bytes) -> bytes:
    """Like `_end_marker`, but only for fields near the start of a row, and without a scan if `known` is there too."""
    start = text[:LEADING_BYTES]
    if known and known in start:
        return known
    return _end_marker(text, fields) if all(b'"%b":' % name.encode() in start for name in fields) else b""


def _end_marker(text: bytes, fields: Fields) -> bytes:
    """The start of a row's first member after `fields`. Empty unless cutting the row there saves time."""
    if len(text) < MIN_CUT_BYTES:
        return b""
    try:
        names = list(_split_row(text))
        following = names[max(map(names.index, fields)) + 1]
    except (*UNDECODABLE, ValueError, IndexError):
        return b""
    if not following[:1].isidentifier():  # the marker could then begin inside a string
        return b""
    marker = b",%b:" % d.dumps(following)
    return marker if 0 < text.find(marker) <= len(text) - MIN_CUT_BYTES else b""
