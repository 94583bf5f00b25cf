"""An external merge sort of row writes by table and key, for undo and diff.

Memory is bounded: sorted runs are spilled to files, of which a limited number are merged at a time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import count, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

import msgspec

MEMORY_BYTES: Final = 64 << 20
ITEM_BYTES: Final = 250  # Python's overhead per item, apart from key and row
FRAME_BYTES: Final = 256 << 10  # of a run that is in memory while it is merged
MERGED_RUNS: Final = 64
LENGTH_BYTES: Final = 4

RowWrite = tuple[int, bytes, int, bytes | None, int, bool]
"""(table, key, position, row or None, table_id, is_target); the first three are the unique sort key."""

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(list[RowWrite])


class KeySorter:
    """Sorts items, spilling into `folder`, which the caller creates and deletes."""

    def __init__(self, folder: Path, memory_bytes: int = MEMORY_BYTES) -> None:
        self._folder = folder
        self._memory_bytes = memory_bytes
        self._items: list[RowWrite] = []
        self._bytes = 0
        self._files: list[Path] = []
        self._numbers = count()

    def add(self, item: RowWrite) -> None:
        self._items.append(item)
        self._bytes += _size(item)
        if self._bytes > self._memory_bytes:
            self._items.sort()
            self._write(self._items)
            self._items, self._bytes = [], 0

    def rows(self) -> Iterator[tuple[int, bytes, Iterator[RowWrite]]]:
        """Yields (table, key, its items by position), sorted by table and key."""
        while len(self._files) > MERGED_RUNS:
            merged, self._files = self._files[:MERGED_RUNS], self._files[MERGED_RUNS:]
            self._write(merge(*map(_read, merged)))
            for file in merged:
                file.unlink()
        self._items.sort()
        for (table_id, key), items in groupby(merge(*map(_read, self._files), self._items), itemgetter(0, 1)):
            yield table_id, key, items

    def _write(self, items: Iterable[RowWrite]) -> None:
        file = self._folder / f"{next(self._numbers)}.sorted"
        with file.open("wb") as handle:
            for frame in map(_ENCODER.encode, _frames(items)):
                handle.write(len(frame).to_bytes(LENGTH_BYTES, "big") + frame)
        self._files.append(file)


def _size(item: RowWrite) -> int:
    return ITEM_BYTES + len(item[1]) + len(item[3] or b"")


def _frames(items: Iterable[RowWrite]) -> Iterator[list[RowWrite]]:
    frame: list[RowWrite] = []
    size = 0
    for item in items:
        frame.append(item)
        size += _size(item)
        if size >= FRAME_BYTES:
            yield frame
            frame, size = [], 0
    if frame:
        yield frame


def _read(file: Path) -> Iterator[RowWrite]:
    with file.open("rb") as handle:
        while head := handle.read(LENGTH_BYTES):
            yield from _DECODER.decode(handle.read(int.from_bytes(head, "big")))
