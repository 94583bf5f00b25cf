"""Finds the values that the queries of an undo wrote most often, for its preview.

A bug often writes one wrong value, such as null, through the same query that also writes correct ones. The preview
shows that value, so that the operator can select only those writes with `--value`.

Memory is bounded by the Misra-Gries algorithm: a field with too many distinct values forgets the rarer half. A value
that first appears after that may have been seen before, so its count is a lower bound.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from heapq import nlargest
from operator import attrgetter
from typing import Final

from rewinddb.history.undo.request import WrittenValue
from rewinddb.model.text.shortening import ELLIPSIS, MAX_SAMPLE_CHARACTERS
from rewinddb.model.values.keys import key_from_bytes

MAX_VALUES: Final = 20_000  # of all fields together; each takes less than 1 KB
LISTED_VALUES: Final = 2  # per field

Observation = tuple[str, bytes, str, bytes]
"""A field, the `value_text` that was written to it, and the table and key of its row."""


@dataclass(slots=True)
class _Count:
    """How often one value was seen, with an example row. `rank` also counts the times that may be forgotten."""

    table: str
    key: bytes
    is_exact: bool
    rank: int
    rows: int = 1


class WrittenValues:
    """Counts written values by field. With `is_resumed`, earlier rows were missed, so no count is exact."""

    def __init__(self, is_resumed: bool = False) -> None:
        self._is_resumed = is_resumed
        self._counts: dict[str, dict[bytes, _Count]] = {}
        self._forgotten: dict[str, int] = {}  # by field: the most rows that a forgotten value can have had
        self._size = 0

    def add(self, observations: Iterable[Observation]) -> None:
        for field, text, table, key in observations:
            is_long = len(text) > MAX_SAMPLE_CHARACTERS
            name = text[:MAX_SAMPLE_CHARACTERS] + blake2b(text, digest_size=16).digest() if is_long else text
            counts = self._counts.setdefault(field, {})
            if (count := counts.get(name)) is not None:
                count.rows += 1
                count.rank += 1
                continue
            if self._size >= MAX_VALUES:
                self._forget_rare()
            forgotten = self._forgotten.get(field, 0)
            self._counts[field][name] = _Count(table, key, not (forgotten or self._is_resumed), forgotten + 1)
            self._size += 1

    def most_frequent(self) -> Iterator[WrittenValue]:
        for field, counts in self._counts.items():
            for name, count in nlargest(LISTED_VALUES, counts.items(), key=lambda item: item[1].rows):
                is_whole = len(name) <= MAX_SAMPLE_CHARACTERS
                yield WrittenValue(
                    table=count.table,
                    key=key_from_bytes(count.key),
                    field=field,
                    value_json=name[:MAX_SAMPLE_CHARACTERS].decode(errors="ignore") + ("" if is_whole else ELLIPSIS),
                    is_whole=is_whole,
                    rows=count.rows,
                    is_exact=count.is_exact,
                )

    def _forget_rare(self) -> None:
        field, counts = max(self._counts.items(), key=lambda item: len(item[1]))
        median = self._forgotten[field] = sorted(map(attrgetter("rank"), counts.values()))[len(counts) // 2]
        best = max(counts.values(), key=attrgetter("rows"))
        self._counts[field] = {name: one for name, one in counts.items() if one.rank > median or one is best}
        self._size -= len(counts) - len(self._counts[field])
