"""Sizes compactions so that they fit the disk.

A compaction frees its input files only when it ends, and cannot be stopped before. With RocksDB's usual sizes it writes
several hundred megabytes. So the sizes shrink with the free space, and no compaction starts unless its inputs would fit
once more.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Sequence
from itertools import accumulate, pairwise
from typing import Final

from rewinddb.storage.engine import StoredFile

MIN_FILE_BYTES: Final = 1 << 20
MAX_FILE_BYTES: Final = 64 << 20  # RocksDB's default, as are the two numbers of files below
FIRST_LEVEL_FILES: Final = 4
MAX_COMPACTED_FILES: Final = 25
MAX_COMPACTED_SMALLEST_FILES: Final = 4
FILES_IN_ROOM: Final = 64
DELETION_WEIGHT: Final = 2  # RocksDB's
GROWTH_FACTOR: Final = 4  # files grow again only by this much, since the free space swings with the log
AMPLE_ROOM_BYTES: Final = 16 << 30  # more than any compaction takes
ROOM_FACTOR: Final = 1.5  # writes also take space while a compaction runs
STALL_FACTOR: Final = 4  # with less room than this multiple of its input, they wait for it

Ranges = Sequence[tuple[bytes, bytes]]
"""Key ranges, each [low, high)."""


def file_bytes_for(room_bytes: int, present_bytes: int) -> int:
    """The size of new files, given the space that compactions may use and the size so far."""
    fitting = min(MAX_FILE_BYTES, 1 << max(MIN_FILE_BYTES, room_bytes // FILES_IN_ROOM).bit_length() - 1)
    is_settled = present_bytes < fitting < min(GROWTH_FACTOR * present_bytes, MAX_FILE_BYTES)
    return present_bytes if is_settled else fitting


def size_options(file_bytes: int, max_memtable_bytes: int) -> dict[str, str]:
    """RocksDB's options for files of this size."""
    # RocksDB widens a compaction to all files that lie over the same lower files, up to twice `max_compaction_bytes`.
    # If a new index lies within the key range of one older file, the choice of `b` takes `a` to `w` along:
    #
    #   level 5     [a] [b] [c] ... [w]
    #   level 6   [---------------------]
    #
    # Twice 25 files fit in a room of 64. But the smallest files do not shrink with the room, so fewer are merged.
    compacted_files = MAX_COMPACTED_FILES if file_bytes > MIN_FILE_BYTES else MAX_COMPACTED_SMALLEST_FILES
    sizes = {
        "target_file_size_base": file_bytes,
        "max_bytes_for_level_base": FIRST_LEVEL_FILES * file_bytes,
        "max_compaction_bytes": compacted_files * file_bytes,
        "write_buffer_size": min(max_memtable_bytes, 2 * file_bytes),
    }
    return {name: str(size) for name, size in sizes.items()}


def files_within(files: Collection[StoredFile], ranges: Ranges) -> list[StoredFile]:
    """The files that have no key outside one of the ranges.

    A file that ends with a range tombstone reports the end of that range as its last key, and so does not count.
    """
    return [file for file in files if any(low <= file.first_key and file.last_key < high for low, high in ranges)]


def next_compaction_bytes(files: Collection[StoredFile], base_level: int) -> int:
    """The input of the largest compaction that RocksDB may start next.

    It merges all of level 0 into `base_level`. From any other level, it takes the file that overlaps the least for its
    size. It may add that file's neighbors, which `size_options` limits.

    That size is raised for a file that consists mostly of deletions, since compacting it frees the rows below.
    """
    levels = _levels(files, base_level)
    sizes = [_level0_bytes(files, levels[0])]
    row_bytes = sum(file.size_bytes for file in files) / max(1, sum(file.keys - file.tombstones for file in files))
    for upper, lower in pairwise(levels):
        merges = [(lower.overlap_bytes(file.first_key, file.last_key), file) for file in upper.files]
        if merges:
            overlap, file = min(merges, key=lambda merge: merge[0] / _compensated_bytes(merge[1], row_bytes))
            sizes.append(overlap + file.size_bytes)
    return max(sizes)


def _compensated_bytes(file: StoredFile, row_bytes: float) -> float:
    """RocksDB's `compensated_file_size`, given the average size of a stored row."""
    return file.size_bytes + DELETION_WEIGHT * row_bytes * max(0, 2 * file.tombstones - file.keys)


def freeing_bytes(files: Collection[StoredFile], base_level: int, dropped: Ranges) -> int:
    """The most that compacting dropped ranges writes at once: level 0, or the files with an end in those ranges."""
    kept = set(files).difference(files_within(files, dropped))
    levels = _levels(kept, base_level)
    sizes = [_level0_bytes(kept, levels[0])]
    for upper, lower in pairwise([*levels, _Level([])]):
        for low, high in dropped:
            if mixed := upper.overlapping(low, high):
                below = lower.overlap_bytes(min(low, mixed[0].first_key), max(high, mixed[-1].last_key))
                sizes.append(sum(file.size_bytes for file in mixed) + below)
    return max(sizes)


class _Level:
    """The files of a level below 0, which do not overlap each other."""

    def __init__(self, files: Collection[StoredFile]) -> None:
        self.files = sorted(files)
        self._first_keys = [file.first_key for file in self.files]
        self._last_keys = [file.last_key for file in self.files]
        self._offsets = [0, *accumulate(file.size_bytes for file in self.files)]

    def _span(self, first_key: bytes, last_key: bytes) -> tuple[int, int]:
        return bisect_left(self._last_keys, first_key), bisect_right(self._first_keys, last_key)

    def overlapping(self, first_key: bytes, last_key: bytes) -> list[StoredFile]:
        return self.files[slice(*self._span(first_key, last_key))]

    def overlap_bytes(self, first_key: bytes, last_key: bytes) -> int:
        begin, end = self._span(first_key, last_key)
        return self._offsets[end] - self._offsets[begin]


def _levels(files: Collection[StoredFile], base_level: int) -> list[_Level]:
    last_level = max([base_level, *(file.level for file in files)])
    return [_Level([file for file in files if file.level == level]) for level in range(base_level, last_level + 1)]


def _level0_bytes(files: Collection[StoredFile], base: _Level) -> int:
    newest = [file for file in files if not file.level]
    if not newest:
        return 0
    below = base.overlap_bytes(min(file.first_key for file in newest), max(file.last_key for file in newest))
    return sum(file.size_bytes for file in newest) + below
