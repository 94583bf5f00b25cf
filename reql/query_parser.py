"""Parses a large query in chunks. Such a query is nearly always one term with a long array, such as an insert.

orjson builds a tree of the whole text besides the Python objects, so a 60 MB insert would briefly need another 60 MB.

Invariant: the result or error equals that of `orjson.loads` on the whole text.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.model.undecodable import UNDECODABLE

LARGE_QUERY_BYTES: Final = 4 << 20
CHUNK_BYTES: Final = 256 << 10
MAX_CONTAINERS: Final = 4_000_000
"""Maximum arrays and objects per query. Each takes ten times as long to parse as a number, and blocks the reactor."""


class _Array(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """[id, [...]]: the wire form of an array."""

    term: msgspec.Raw
    items: list[msgspec.Raw]


class _Arguments(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    first: msgspec.Raw
    array: _Array


class _Term(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """[id, [first argument, array], optargs]"""

    term: msgspec.Raw
    arguments: _Arguments
    optargs: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


class _Query(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    kind: msgspec.Raw
    term: _Term
    optargs: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


_decode: Final = msgspec.json.Decoder(_Query).decode


def never_yield() -> None:
    """A no-op `maybe_yield`, for callers that cannot yield."""


def loads_large(body: bytes, maybe_yield: Callable[[], object] = never_yield) -> Any:
    """Decodes the query's JSON, yielding between chunks.

    Raises orjson.JSONDecodeError, or ReqlResourceLimitError for too many arrays and objects.
    """
    if body.count(b"[") + body.count(b"{") > MAX_CONTAINERS:
        raise ReqlResourceLimitError(f"The query has more than {MAX_CONTAINERS} arrays and objects.")
    try:
        query = _decode(body)
    except UNDECODABLE:  # another shape, or no JSON
        whole = orjson.loads(body)
        maybe_yield()
        return whole
    term = query.term
    first, array = term.arguments.first, term.arguments.array
    outer = [
        _loads(term.term),
        [_loads(first), [_loads(array.term), _decode_items(array.items, len(body), maybe_yield)]],
    ]
    if term.optargs is not msgspec.UNSET:
        outer.append(_loads(term.optargs))
    whole = [_loads(query.kind), outer]
    if query.optargs is not msgspec.UNSET:
        whole.append(_loads(query.optargs))
    return whole


def _loads(text: msgspec.Raw) -> Any:
    return orjson.loads(memoryview(text))


def _decode_items(texts: list[msgspec.Raw], size: int, maybe_yield: Callable[[], object]) -> list[Any]:
    """Decodes the items of an array in chunks of about `CHUNK_BYTES`."""
    out: list[Any] = []
    count = max(1, len(texts) * CHUNK_BYTES // size)
    for at in range(0, len(texts), count):
        out += orjson.loads(b"[%b]" % b",".join(texts[at : at + count]))
        maybe_yield()
    return out
