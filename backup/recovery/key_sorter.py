"""An external merge sort of row writes by table and key, for undo.

Memory is bounded: sorted runs are spilled to files and merged at the end.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

import msgspec

MEMORY_BYTES: Final = 64 << 20
ITEM_BYTES: Final = 250  # Python's overhead per item, apart from key and row
FRAME_ITEMS: Final = 500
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

    def add(self, item: RowWrite) -> None:
        self._items.append(item)
        self._bytes += ITEM_BYTES + len(item[1]) + len(item[3] or b"")
        if self._bytes > self._memory_bytes:
            self._write()

    def rows(self) -> Iterator[tuple[int, bytes, Iterator[RowWrite]]]:
        """Yields (table, key, its items by position), sorted by table and key."""
        self._items.sort()
        for (table_id, key), items in groupby(merge(*map(_read, self._files), self._items), itemgetter(0, 1)):
            yield table_id, key, items

    def _write(self) -> None:
        file = self._folder / f"{len(self._files)}.sorted"
        self._items.sort()
        with file.open("wb") as handle:
            for begin in range(0, len(self._items), FRAME_ITEMS):
                frame = _ENCODER.encode(self._items[begin : begin + FRAME_ITEMS])
                handle.write(len(frame).to_bytes(LENGTH_BYTES, "big") + frame)
        self._files.append(file)
        self._items, self._bytes = [], 0


def _read(file: Path) -> Iterator[RowWrite]:
    with file.open("rb") as handle:
        while head := handle.read(LENGTH_BYTES):
            yield from _DECODER.decode(handle.read(int.from_bytes(head, "big")))
