"""Reads and changes a large row's JSON text at a cost that follows the fields in use, not the size of the row.

A `LazyRow` is the text with the location of each member, found by one scan that decodes no value:

    {"id":7,"items":[...1 MB...],"status":"new"}
          -         ------------          -----     `members`: a view of the text for each name

Invariant: the locations come from msgspec's parser, and a cached row is used only for an identical text. No offset is
computed here, and no write has to invalidate anything.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import lru_cache
from itertools import compress, repeat
from math import inf
from operator import contains, ne
from sys import getsizeof
from typing import Any, Final, NamedTuple, TypedDict

import msgspec

from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.index_function import Fields
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.values.datum import dumps, loads
from rewinddb.model.values.datum_types import PTYPE_KEY

MIN_LAZY_BYTES: Final = 2 << 10  # a shorter row is decoded in a few microseconds
MIN_NESTED_BYTES: Final = 512  # a shorter value is decoded whole
MAX_PATHS: Final = 256  # loops over paths do not yield, so callers with more decode the row
DEFAULT_CACHE_BYTES: Final = 4 << 20  # in a process without a main storage engine
VIEW_BYTES: Final = 64  # the memory of one view
CHARGE_BYTES: Final = 1024  # the cache's own memory for each split
KEY_BYTES: Final = 96  # from each end of a text
MAX_QUICKLY_SORTED: Final = 64  # members
LENGTH: Final = None

Members = dict[str, msgspec.Raw]
"""The text of each member of an object."""


class Test(Enum):
    """The last step of a path that asks only whether its value is null or false."""

    TRUTH = auto()
    PRESENCE = auto()  # as by `has_fields`, so that a missing field causes no error


class Span(NamedTuple):
    """The last step of a path that reads a slice of an array."""

    start: Any
    stop: Any


Step = str | int | Span | Test | None
"""A field name, a position from the start of an array, or LENGTH for the number of its elements."""

FieldPath = tuple[Step, ...]
"""The steps from a row to a value that is read. The first is a field name."""

PathTree = dict[Any, Any]
"""Maps each step to the tree of what is read within its value, or to None if all of that is read."""

_Key = tuple[int, bytes, bytes]

_split_object: Final = msgspec.json.Decoder(Members).decode
_split_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_encode: Final = msgspec.json.Encoder().encode
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode
_OBJECT, _ARRAY = b"{["
_EMPTY: Final = {_OBJECT: dict, _ARRAY: list, ord('"'): str}
_ONLY_PRESENCE: Final = {Test.PRESENCE: None}


def _join(members: Mapping[str, object]) -> bytes:
    """The encoder's own sort is quadratic if one name is out of order: 1 s for 40,000 fields."""
    if len(members) <= MAX_QUICKLY_SORTED:
        return _encode_sorted(members)
    names = sorted(members)
    return _encode(dict(zip(names, map(members.__getitem__, names), strict=True)))


def path_tree(paths: Iterable[FieldPath]) -> PathTree:
    """Combines paths: ("a", "b"), ("a", "c") and ("d",) become {"a": {"b": None, "c": None}, "d": None}."""
    root: PathTree = {}
    for path in paths:
        tree = root
        for step in path[:-1]:
            tree = tree.setdefault(step, {})
            if tree is None:  # a shorter path reads all of this value
                break
        else:
            tree[path[-1]] = None
    return root


def has_needed_members(members: Members, tree: PathTree) -> bool:
    """Whether no read of an object fails for a missing field. Such an error shows the whole object."""
    return all(name in members or inner == _ONLY_PRESENCE or name.__class__ is Test for name, inner in tree.items())


class _TooLarge(Exception):
    """A value exceeds the limit of `LazyRow.read_small`."""


class LazyRow:
    """The text of an object, with its members. Raises one of UNDECODABLE for any other text."""

    __slots__ = ("_cache", "_nested", "members", "text")

    def __init__(self, text: bytes, cache: LazyRowCache) -> None:
        self.text = text
        self.members: Members = _split_object(text)
        self._cache = cache
        self._nested: dict[FieldPath, Any] = {}  # the members or elements of nested values

    def field(self, name: str) -> Any:
        """Decodes a field that the row has."""
        return loads(memoryview(self.members[name]))

    def read(self, tree: PathTree, max_value_bytes: float = inf) -> dict[str, Any]:
        """Decodes a part of the row that has the same value at each of the paths.

        A nested value is reduced only if every step into it succeeds, so an error about it shows all of it. An array
        keeps its length, with null for the elements that are not read. A value that is only tested may be empty.
        Missing top-level fields are left out.
        """
        members = self.members
        return {
            name: self._value((name,), members[name], inner, max_value_bytes)
            for name, inner in tree.items()
            if name in members
        }

    def read_small(self, tree: PathTree, max_value_bytes: int) -> dict[str, Any] | None:
        """Like `read`, but returns None rather than decode a value whose text is longer than the limit."""
        try:
            return self.read(tree, max_value_bytes)
        except _TooLarge:
            return None

    def _value(self, path: FieldPath, raw: msgspec.Raw, tree: PathTree | None, limit: float) -> Any:
        text = memoryview(raw)
        if tree is not None and len(text) >= MIN_NESTED_BYTES:
            kinds = set(map(type, tree)) - {Test}
            if not kinds:
                return _EMPTY[text[0]]()
            if text[0] == _OBJECT and kinds == {str}:
                members = self._split(path, raw, _split_object)
                if members and PTYPE_KEY not in members and has_needed_members(members, tree):
                    names = (name for name in tree if name in members)
                    return {name: self._value((*path, name), members[name], tree[name], limit) for name in names}
            elif text[0] == _ARRAY and str not in kinds:
                elements, positions = self._split(path, raw, _split_array), [at for at in tree if at.__class__ is int]
                if elements and max(positions, default=0) < len(elements):
                    array: list[Any] = [None] * len(elements)
                    for at in positions:
                        array[at] = self._value((*path, at), elements[at], tree[at], limit)
                    for span in (slice(*step) for step in tree if step.__class__ is Span):
                        array[span] = _decoded(_encode(elements[span]), limit)
                    return array
        return _decoded(text, limit)

    def _split(self, path: FieldPath, raw: msgspec.Raw, split: Callable[[Any], Any]) -> Any:
        """Returns the members or elements of a nested value, or None if it is too deep for the parser."""
        parts = self._nested.get(path)
        if parts is None:
            try:
                parts = self._nested[path] = split(raw)
            except RecursionError:
                return None
            self._cache.charge(self, _memory_of(parts))
        return parts

    def replaced(self, names: Iterable[str], part: bytes = b"{}") -> bytes:
        """Returns the row's text without the fields `names`, and with the members of the object text `part`."""
        members = self.members.copy()
        for name in names:
            members.pop(name, None)
        try:
            members.update(_split_object(part))
        except RecursionError:  # msgspec allows fewer levels than a row may have
            members.update({name: msgspec.Raw(dumps(value)) for name, value in loads(part).items()})
        return compact_copy(_join(members))


def _decoded(text: bytes | memoryview, max_bytes: float) -> Any:
    if len(text) > max_bytes:
        raise _TooLarge
    return loads(text)


def _memory_of(parts: Members | list[msgspec.Raw]) -> int:
    names_bytes = sum(map(getsizeof, parts)) if isinstance(parts, dict) else 0
    return getsizeof(parts) + len(parts) * VIEW_BYTES + names_bytes


class LazyRowCache:
    """Keeps the most recently split rows, up to `limit_bytes` of texts and locations.

    A scan returns a new copy of each text, so rows are found by content. Hashing a whole text would take as long as
    splitting it. The key therefore has only its length and its ends, and a comparison, at a tenth of that, confirms it.

    Threads may share it without a lock. Each charge is queued and refunded once, and a row leaves with its first one,
    so a race can only evict a row early.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.used_bytes = 0
        self._limit_bytes = limit_bytes
        self._rows: dict[_Key, LazyRow] = {}
        self._charges: deque[tuple[_Key, int, int]] = deque()  # (key, `id` of the row, bytes), oldest first

    def get(self, text: bytes) -> LazyRow:
        """Raises one of UNDECODABLE unless the text is an object."""
        key = _key_of(text)
        row = self._rows.get(key)
        if row is None or row.text != text:
            row = LazyRow(text, self)
            size = len(text) + _memory_of(row.members)
            if size <= self._limit_bytes // 2:
                self._rows[key] = row
                self.charge(row, size)
        return row

    def charge(self, row: LazyRow, size: int) -> None:
        """Counts memory that a row holds, unless it has been evicted."""
        key = _key_of(row.text)
        if self._rows.get(key) is row:
            size += CHARGE_BYTES
            self._charges.append((key, id(row), size))
            self.used_bytes += size
            self._evict()

    def resize(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._evict()

    def _evict(self) -> None:
        while self.used_bytes > self._limit_bytes:
            try:
                key, row_id, size = self._charges.popleft()
            except IndexError:  # another thread has taken the last one
                return
            self.used_bytes -= size
            if id(self._rows.get(key)) == row_id:
                self._rows.pop(key, None)


def _key_of(text: bytes) -> _Key:
    return len(text), text[:KEY_BYTES], text[-KEY_BYTES:]


LAZY_ROWS: Final = LazyRowCache(DEFAULT_CACHE_BYTES)
"""The main storage engine sets its size, as a share of its own cache."""


def lazy_row(text: bytes) -> LazyRow | None:
    """Returns None for a row that has to be decoded whole: a short one, a pseudo-type, or a very deep one."""
    if len(text) < MIN_LAZY_BYTES:
        return None
    try:
        row = LAZY_ROWS.get(text)
    except UNDECODABLE:
        return None
    return None if PTYPE_KEY in row.members else row


# ---- the members of rows of any size ---------------------------------------------------------------------------


def _cached_members(text: bytes) -> Members:
    return LAZY_ROWS.get(text).members if len(text) >= MIN_LAZY_BYTES else _split_object(text)


def split_rows(texts: Sequence[bytes], pace: MaybeYield = never_yield) -> list[Members] | None:
    """Returns the members of each row, which must not be changed. None if a row is not a plain object."""
    split = _cached_members if texts and len(texts[0]) >= MIN_LAZY_BYTES else _split_object
    try:
        rows = list(map(split, stepwise(texts, pace)))
    except UNDECODABLE:
        return None
    return None if any(map(contains, rows, repeat(PTYPE_KEY))) else rows


def decode_members(members: Members, names: Collection[str]) -> dict[str, Any]:
    """Decodes fields that the row has."""
    part: dict[str, Any] = loads(_join(dict(zip(names, map(members.get, names), strict=True))))
    return part


def decode_field(rows: Iterable[Members], name: str) -> list[Any]:
    """Decodes one field of each row, with null where it is missing."""
    values: list[Any] = loads(_encode([row.get(name) for row in rows]))
    return values


def merged_texts(pairs: Iterable[tuple[Members, Members]]) -> list[bytes] | None:
    """Merges rows, of which the right have no `r.literal`. Returns None if two have an object in the same field."""
    texts = []
    for left, right in pairs:
        merged = left | right
        if len(merged) < len(left) + len(right):
            for name in left if len(left) < len(right) else right:
                if (
                    name in left
                    and name in right
                    and memoryview(left[name])[0] == _OBJECT == memoryview(right[name])[0]
                ):
                    return None
        texts.append(_join(merged))
    return texts


@lru_cache(maxsize=512)
def splitter_for(names: Fields) -> Callable[[bytes], Any]:
    """Returns a function that finds at least these members. Skipping the others halves the time for a small row."""
    if not all(name and name.isascii() for name in names):
        return _split_object  # msgspec confuses non-ASCII names with the empty name
    shape = TypedDict("shape", dict.fromkeys(names, msgspec.Raw), total=False)  # type: ignore[misc]
    return msgspec.json.Decoder(shape).decode


def differing_fields(names: Fields, old: bytes, new: bytes) -> Collection[str]:
    """Returns those of the fields whose texts differ between two rows, or all if a row cannot be split."""
    split = splitter_for(names) if len(new) < MIN_LAZY_BYTES else _cached_members
    try:
        before, now = split(old), split(new)
    except UNDECODABLE:
        return names
    return list(compress(names, map(ne, map(before.get, names), map(now.get, names), strict=True)))
