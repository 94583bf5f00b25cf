"""An external merge sort of row writes by table and key, for undo and diff.

Memory is bounded: sorted runs are spilled to compressed files, of which a limited number are merged at a time.
A run gives up its disk space as it is read, which makes room for the rows that an undo writes meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, count, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

import msgspec
import zstandard

from rewinddb.model.formatting import format_size
from rewinddb.operating_system.os_calls import punch_hole
from rewinddb.server.jobs.scratch import has_room, shortage

MEMORY_BYTES: Final = 64 << 20
ITEM_BYTES: Final = 250  # Python's overhead per item, apart from key and row
FRAME_BYTES: Final = 256 << 10  # of a run that is in memory while it is merged
MERGED_RUNS: Final = 64
HOLE_BYTES: Final = 1 << 20  # of a run that are freed at a time
LENGTH_BYTES: Final = 4
COMPRESSION_LEVEL: Final = 1

RowWrite = tuple[int, bytes, int, bytes | None, int, bool]
"""(table, key, position, row or None, table_id, is_target); the first three are the unique sort key."""

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(list[RowWrite])


class KeySorter:
    """Sorts items, spilling into `folder`, which the caller creates and deletes.

    When the scratch space runs out, it deletes its files and only measures the remaining items, so that the error of
    `rows` can say how much space is needed.

    Attributes:
        count: the number of items that have been added.
        taken: the number of those that `rows` has yielded.
    """

    def __init__(self, folder: Path, memory_bytes: int = MEMORY_BYTES) -> None:
        self.count = self.taken = 0
        self._folder = folder
        self._memory_bytes = memory_bytes
        self._items: list[RowWrite] = []
        self._bytes = 0
        self._files: list[Path] = []
        self._numbers = count()
        self._compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL)
        self._file_bytes = 0  # including those that did not fit
        self._is_out_of_room = False

    def add(self, item: RowWrite) -> None:
        self._items.append(item)
        self._bytes += _size(item)
        self.count += 1
        if self._bytes > self._memory_bytes:
            self._items.sort()
            self._write(self._items)
            self._items, self._bytes = [], 0

    def rows(self, on_step: Callable[[], None] = lambda: None) -> Iterator[tuple[int, bytes, Iterator[RowWrite]]]:
        """Yields (table, key, its items by position), sorted by table and key. Call it once. Raises NoScratchSpace.

        `on_step` is called regularly while the files are reduced to as many as can be read together.
        """
        while len(self._files) > MERGED_RUNS and not self._is_out_of_room:
            runs = min(MERGED_RUNS, len(self._files) - MERGED_RUNS + 1)
            merged, self._files = self._files[:runs], self._files[runs:]
            self._write(merge(*map(_read, merged)), on_step)
            for file in merged:
                self._file_bytes -= 0 if self._is_out_of_room else file.stat().st_size
                file.unlink()
        if self._is_out_of_room:
            raise shortage(self._folder, "Sorting the written rows", f"about {format_size(self._file_bytes)}")
        self._items.sort()
        frames = (self._counting(frames) for frames in (*map(_read_frames, self._files), _frames(self._items)))
        for (table_id, key), items in groupby(merge(*map(chain.from_iterable, frames)), itemgetter(0, 1)):
            yield table_id, key, items

    def _counting(self, frames: Iterable[list[RowWrite]]) -> Iterator[list[RowWrite]]:
        for frame in frames:
            yield frame
            self.taken += len(frame)

    def _write(self, items: Iterable[RowWrite], on_step: Callable[[], None] = lambda: None) -> None:
        self._files.append(file := self._folder / f"{next(self._numbers)}.sorted")
        with file.open("wb") as handle:
            for frame in map(self._compressor.compress, map(_ENCODER.encode, _frames(items))):
                self._is_out_of_room |= not has_room(self._folder, len(frame), self._file_bytes)
                self._file_bytes += LENGTH_BYTES + len(frame)
                if not self._is_out_of_room:
                    handle.write(len(frame).to_bytes(LENGTH_BYTES, "big") + frame)
                on_step()
        while self._is_out_of_room and self._files:
            self._files.pop().unlink()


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
    return chain.from_iterable(_read_frames(file))


def _read_frames(file: Path) -> Iterator[list[RowWrite]]:
    with file.open("r+b") as handle:
        freed = 0
        while head := handle.read(LENGTH_BYTES):
            yield _DECODER.decode(zstandard.decompress(handle.read(int.from_bytes(head, "big"))))
            if (offset := handle.tell()) - freed >= HOLE_BYTES:
                punch_hole(handle.fileno(), freed, offset)
                freed = offset
