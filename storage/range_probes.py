"""Chooses the lookups that load the blocks of a scan.

A *probe* is the absent key just after a key of the range. Its lookup loads the block with the next key from every file.
Keys beyond the loaded blocks are unknown, so further probes are extrapolated. A wrong guess only wastes a read.
"""

from collections import deque
from collections.abc import Callable, Generator, Sequence
from itertools import pairwise
from statistics import median_low
from typing import Any, Final

from rewinddb.storage.rocks_options import BLOCK_BYTES

MAX_GUESSES: Final = 31  # RocksDB combines the reads of adjacent blocks among 32 keys
SAMPLED_KEYS: Final = 8

IsUncached = Callable[[bytes], bool]
Probes = Generator[list[bytes], None, int]
"""Yields batches of probes, and returns the number of keys that it has passed."""


def forward_probes(cursor: Any, low: bytes, high: bytes, limit: int, is_uncached: IsUncached) -> Probes:
    """Steps through `limit` keys, and yields the probes to look up before each step that would read from the disk."""
    # A lookup of `low` alone ends at the first file that has that key.
    if probes := list(filter(is_uncached, (low, low + b"\0"))):
        yield probes
    cursor.seek(low)
    seen: deque[bytes] = deque(maxlen=SAMPLED_KEYS)
    for count in range(1, limit + 1):
        if not cursor.valid():
            return count - 1
        key = cursor.key()
        seen.append(key)
        if is_uncached(key + b"\0"):
            stride = max(1, BLOCK_BYTES // 2 // (len(key) + len(cursor.value())))
            yield [key + b"\0", *_guesses(seen, count, limit - count, stride, high)]
        if count < limit:
            cursor.next()
    return limit


def _guesses(seen: Sequence[bytes], seen_count: int, left_count: int, stride: int, high: bytes) -> list[bytes]:
    """Probes for every `stride`th of the next keys. For unevenly spaced keys, the reach starts small."""
    width = max(map(len, seen))
    numbers = [_number(key, width) for key in seen]
    steps = [after - before for before, after in pairwise(numbers)]
    if not steps:
        return []
    if len(steps) == 1 or min(steps) != max(steps):
        left_count = min(left_count, 2 * seen_count)
    step, end = median_low(steps), _number(high[:width], width)
    ahead = range(stride, left_count + 1, stride)[:MAX_GUESSES]
    return [guess.to_bytes(width, "big") + b"\0" for rows in ahead if (guess := numbers[-1] + rows * step) < end]


def reverse_probes(cursor: Any, low: bytes, high: bytes, limit: int, is_uncached: IsUncached) -> Probes:
    """Like `forward_probes`. A lookup cannot reach the block before a key, so all of these are extrapolated."""
    if probes := list(filter(is_uncached, (high, _subtract(high, 1, len(high))))):
        yield probes
    cursor.seek_for_prev(high)
    first = last = b""
    for count in range(limit + 1):
        if not cursor.valid() or (key := cursor.key()) < low:
            return count
        if count:
            width = max(len(first), len(last), len(key))
            step, distance = (_number(other, width) - _number(key, width) for other in (last, first))
            guesses = (max(low, _subtract(key, by, width)) for by in (2 * step, 4 * distance // count))
            if probes := list(filter(is_uncached, guesses)):
                yield probes
        else:
            first = key
        last = key
        if count < limit:
            cursor.prev()
    return limit


def _number(key: bytes, width: int) -> int:
    return int.from_bytes(key.ljust(width, b"\0"), "big")


def _subtract(key: bytes, amount: int, width: int) -> bytes:
    return max(0, _number(key, width) - amount).to_bytes(width, "big")
