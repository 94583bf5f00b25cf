"""Projection pushdown: decodes only the fields of a stored row that a query reads.

`read_paths` determines those fields. A typed decoder skips the others of a small row.
The fields of a large row, and paths within them, come from `model/values/lazy_row`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Any, Final, TypedDict

import msgspec

from rewinddb.model.index_function import Decode, Fields
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.values import datum as d
from rewinddb.model.values.lazy_row import MAX_PATHS, LazyRow, PathTree, lazy_row

MIN_PARTIAL_ROWS: Final = 48  # planning a partial decoding can cost as much as decoding some rows
MIN_PARTIAL_BYTES: Final = 32 << 10  # of a chunk with fewer rows
MIN_LAZY_SCAN_BYTES: Final = 16 << 10  # skipping the members of a shorter row costs little more than caching them
MIN_MEMBER_BYTES: Final = 128  # on average; locating smaller members costs nearly as much as decoding them


class PartialRows:
    """Rows that may be only partially decoded, with their JSON texts."""

    __slots__ = ("_by_id", "rows", "texts")

    def __init__(self, rows: list[Any], texts: Sequence[bytes]) -> None:
        self.rows = rows
        self.texts = texts
        self._by_id: dict[int, int] | None = None

    def text_of(self, row: Any) -> bytes | None:
        """Returns the text of one of these rows, or None for any other object."""
        if self._by_id is None:
            self._by_id = dict(zip(map(id, self.rows), range(len(self.rows)), strict=True))
        at = self._by_id.get(id(row))
        return None if at is None else self.texts[at]


class CachedRows(Sequence[bytes]):
    """Partial rows from the column cache. As a sequence it has their texts, which are read only when they are used."""

    __slots__ = ("keys", "read", "rows")

    def __init__(self, rows: list[Any], keys: list[bytes], read: Callable[[list[bytes]], list[bytes]]) -> None:
        self.rows = rows
        self.keys = keys
        self.read = read

    def __len__(self) -> int:
        return len(self.keys)

    def __getitem__(self, at: Any) -> Any:
        return self.read([self.keys[at]])[0]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.read(self.keys))


def is_worth_partial_decoding(texts: Sequence[bytes]) -> bool:
    return len(texts) >= MIN_PARTIAL_ROWS or sum(map(len, texts)) >= MIN_PARTIAL_BYTES


def decode_all(texts: Sequence[bytes]) -> list[Any]:
    return list(map(d.loads, texts))


def decode_without(texts: Sequence[bytes], names: Sequence[str]) -> list[Any]:
    """Decodes rows, but may skip these fields. It does in large rows, if they are most of the first."""
    first = _sample_row(texts[0]) if names else None
    if first is None or 2 * _bytes_of(first, names) < len(first.text):
        return decode_all(texts)
    return [d.loads(text if (row := lazy_row(text)) is None else row.replaced(names)) for text in texts]


def path_decoder(tree: PathTree, required: Fields) -> Decode:
    """Like `decoder`, but within large fields it decodes only these paths, of rows that have the `required` fields."""
    decode_fields = decoder(frozenset(tree))
    entered = [name for name, inner in tree.items() if inner is not None]

    def decode_one(text: bytes) -> Any:
        row = lazy_row(text)
        return row.read(tree) if row is not None and required <= row.members.keys() else decode_fields([text])[0]

    def decode_paths(texts: Sequence[bytes]) -> list[Any]:
        first = _sample_row(texts[0]) if texts else None
        if first is None or 4 * _bytes_of(first, entered) < len(first.text):
            return decode_fields(texts)
        return list(map(decode_one, texts))

    return decode_paths if entered else decode_fields


def _sample_row(text: bytes) -> LazyRow | None:
    """Returns the first row of a chunk, unless splitting such rows would slow a scan that reads each only once."""
    row = lazy_row(text)
    return row if row is not None and len(row.members) * MIN_MEMBER_BYTES <= len(text) else None


def _bytes_of(row: LazyRow, names: Iterable[str]) -> int:
    return sum(map(len, map(row.members.get, names, repeat(b""))))


@lru_cache(maxsize=512)
def decoder(fields: Fields) -> Decode:
    """Returns a function that decodes only these fields of rows."""
    if not fields:
        return lambda texts: [{} for _ in texts]
    if not all(map(str.isascii, fields)):
        return decode_all  # msgspec confuses non-ASCII names with the empty name
    # The names come from a query. TypedDict's functional form accepts that, but a type checker cannot.
    shape = TypedDict("shape", dict.fromkeys(sorted(fields), Any), total=False)  # type: ignore[misc]
    decode = msgspec.json.Decoder(shape).decode
    tree = dict.fromkeys(fields)

    def decode_large(text: bytes) -> Any:
        row = lazy_row(text)
        return decode(text) if row is None else row.read(tree)

    def decode_fields(texts: Sequence[bytes]) -> list[Any]:
        try:
            if texts and len(texts[0]) >= MIN_LAZY_SCAN_BYTES and skips_most(texts[0], fields):
                return list(map(decode_large, texts))
            return list(map(decode, texts))
        except UNDECODABLE:
            return decode_all(texts)

    return decode_fields


def skips_most(text: bytes, fields: Fields) -> bool:
    """Whether the offsets of rows like this one save more time than they take to find."""
    row = _sample_row(text) if len(fields) <= MAX_PATHS else None
    return row is not None and 2 * _bytes_of(row, fields) < len(text)
