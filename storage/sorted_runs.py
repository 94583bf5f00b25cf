"""An external sort of engine entries into SST files, whose steps can run in separate processes.

    entries ──write_run──► runs, which overlap ──partitions──► disjoint key ranges ──write_partition──► SST files

Each step holds about RUN_BYTES of keys and values in memory. A run is a temporary file of four parts: the offsets of
its keys, the offsets of its values, the keys in order, and the values. A partition finds its share of a run by binary
search, so every entry is written once and read once.
"""

import mmap
import random
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.storage.bulk_load import write_entries

RUN_BYTES: Final = 16 << 20  # of keys and values, in a run and in a partition
SAMPLES_PER_PARTITION: Final = 64
OFFSET_BYTES: Final = 8


class Run(NamedTuple):
    """A file of sorted entries. Each of `samples` is a key that stands for an equal share of the bytes."""

    path: Path
    entries: int
    first_key: bytes
    last_key: bytes
    samples: list[bytes]


class Partition(NamedTuple):
    """The keys [low, high), and the (path, entry count) of the runs that may have some."""

    low: bytes
    high: bytes
    runs: list[tuple[Path, int]]


def write_run(path: Path, entries: Mapping[bytes, bytes], run_bytes: int = RUN_BYTES) -> Run:
    """Sorts at least one entry into a new file. Raises OSError."""
    keys = sorted(entries)
    values = list(map(entries.__getitem__, keys))
    key_offsets = array("Q", accumulate(map(len, keys), initial=2 * (len(keys) + 1) * OFFSET_BYTES))
    value_offsets = array("Q", accumulate(map(len, values), initial=key_offsets[-1]))
    with path.open("xb") as file:
        file.writelines((key_offsets.tobytes(), value_offsets.tobytes(), b"".join(keys), b"".join(values)))

    def position(at: int) -> int:
        return key_offsets[at] + value_offsets[at]

    # From a fixed start, runs of equally distributed keys would all be sampled near the same few keys.
    step = max(1, run_bytes // SAMPLES_PER_PARTITION)
    sampled = range(position(0) + random.Random(keys[0]).randrange(step), position(len(keys)), step)
    samples = [keys[bisect_right(range(len(keys)), byte, key=position) - 1] for byte in sampled]
    return Run(path, len(keys), keys[0], keys[-1], samples)


def partitions(runs: Sequence[Run]) -> list[Partition]:
    """Divides all keys of the runs into ascending ranges, each about as large as a run."""
    if not runs:
        return []
    samples = sorted(sample for run in runs for sample in run.samples)
    first, end = min(run.first_key for run in runs), max(run.last_key for run in runs) + b"\0"
    bounds = sorted({first, *samples[SAMPLES_PER_PARTITION::SAMPLES_PER_PARTITION], end})
    return [
        Partition(low, high, [(run.path, run.entries) for run in runs if run.first_key < high and run.last_key >= low])
        for low, high in pairwise(bounds)
    ]


def read_partition(partition: Partition) -> dict[bytes, bytes]:
    """Returns a partition's entries, unsorted. Raises OSError."""
    entries: dict[bytes, bytes] = {}
    for run, count in partition.runs:
        entries.update(_read_range(run, count, partition.low, partition.high))
    return entries


def write_partition(partition: Partition, path: Path) -> None:
    """Merges a partition into an SST file. Raises OSError or NoSpace."""
    entries = read_partition(partition)
    keys = sorted(entries)
    write_entries(path, keys, list(map(entries.__getitem__, keys)))


def _read_range(path: Path, count: int, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as run:

        def offsets(first: int, last: int) -> array[int]:
            return array("Q", run[first * OFFSET_BYTES : (last + 1) * OFFSET_BYTES])

        def key(at: int) -> bytes:
            return run[slice(*offsets(at, at + 1))]

        first, end = (bisect_left(range(count), bound, key=key) for bound in (low, high))
        keys = [run[start:stop] for start, stop in pairwise(offsets(first, end))]
        values = [run[start:stop] for start, stop in pairwise(offsets(count + 1 + first, count + 1 + end))]
    return zip(keys, values, strict=True)
