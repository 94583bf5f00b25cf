"""An external merge sort of row writes by table and key.

Memory is bounded: sorted runs are spilled to compressed files, of which a limited number are merged at a time.
A run gives up its disk space as it is read, which makes room for the rows that an undo writes meanwhile.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from heapq import merge
from operator import attrgetter
from pathlib import Path
from tempfile import mkstemp
from typing import Final
from weakref import finalize

import msgspec

from rewinddb.backup.recovery.reading.row_writes import Write
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.os_calls import punch_hole
from rewinddb.server.jobs.scratch import has_room, shortage

MEMORY_BYTES: Final = 32 << 20
ITEM_BYTES: Final = 250  # Python's overhead per item, apart from key and row
FRAME_BYTES: Final = 256 << 10  # of a run that is in memory while it is merged
MERGED_RUNS: Final = 64
HOLE_BYTES: Final = 1 << 20  # of a run that are freed at a time
LENGTH_BYTES: Final = 4
COMPRESSION_LEVEL: Final = 1
ORDER: Final = attrgetter("family", "key", "position")

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(list[Write])


class KeySorter:
    """Sorts items, spilling into `folder`, which is None for the system's temporary directory.

    When the scratch space runs out, it deletes its files and only measures the remaining items, so that the error of
    `sorted` can say how much space is needed.
    """

    def __init__(self, folder: Path | None) -> None:
        self.count = 0
        self._folder = folder
        self._items: list[Write] = []
        self._bytes = 0
        self._files: list[Path] = []
        finalize(self, _delete, self._files)
        self._file_bytes = 0  # including those that did not fit
        self._is_out_of_room = False

    def add(self, item: Write) -> None:
        self._items.append(item)
        self._bytes += ITEM_BYTES + len(item.key) + len(item.row or b"")
        self.count += 1
        if self._bytes > MEMORY_BYTES:
            self._items.sort(key=ORDER)
            self._write(self._items)
            self._items, self._bytes = [], 0

    def sorted(self, on_step: Callable[[], None] = lambda: None) -> Iterator[Write]:
        """Returns the items in order. Call it once. Raises NoScratchSpace.

        `on_step` is called regularly while the files are reduced to as many as can be read together.
        """
        while len(self._files) > MERGED_RUNS and not self._is_out_of_room:
            runs = min(MERGED_RUNS, len(self._files) - MERGED_RUNS + 1)
            merged, self._files[:] = self._files[:runs], self._files[runs:]
            self._write(merge(*map(_read, merged), key=ORDER), on_step)
            for file in merged:
                self._file_bytes -= 0 if self._is_out_of_room else file.stat().st_size
                file.unlink()
        if self._is_out_of_room:
            raise shortage(self._folder, "Sorting the written rows", f"about {format_size(self._file_bytes)}")
        self._items.sort(key=ORDER)
        return merge(*map(_read, self._files), self._items, key=ORDER)

    def _write(self, items: Iterable[Write], on_step: Callable[[], None] = lambda: None) -> None:
        descriptor, name = mkstemp(".sorted", dir=self._folder)
        self._files.append(Path(name))
        with os.fdopen(descriptor, "wb") as handle:
            for batch in batches(items, FRAME_BYTES):
                frame = zstd.compress(_ENCODER.encode(batch), COMPRESSION_LEVEL)
                self._is_out_of_room |= not has_room(self._folder, len(frame), self._file_bytes)
                self._file_bytes += LENGTH_BYTES + len(frame)
                if not self._is_out_of_room:
                    handle.write(len(frame).to_bytes(LENGTH_BYTES, "big") + frame)
                on_step()
        if self._is_out_of_room:
            _delete(self._files)


def _delete(files: list[Path]) -> None:
    while files:
        files.pop().unlink(missing_ok=True)


def batches(items: Iterable[Write], max_bytes: int) -> Iterator[list[Write]]:
    batch, size = [], 0
    for item in items:
        batch.append(item)
        if (size := size + ITEM_BYTES + len(item.key) + len(item.row or b"")) >= max_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _read(file: Path) -> Iterator[Write]:
    with file.open("r+b") as handle:
        freed = 0
        while head := handle.read(LENGTH_BYTES):
            yield from _DECODER.decode(zstd.decompress(handle.read(int.from_bytes(head, "big"))))
            if (offset := handle.tell()) - freed >= HOLE_BYTES:
                punch_hole(handle.fileno(), freed, offset)
                freed = offset
