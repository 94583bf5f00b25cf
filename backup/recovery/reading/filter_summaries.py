"""Combines the key filters of a WAL segment into one summary, so that a reader can skip the segment in one step.

The hashes are stored apart from the rest, in buckets by their leading bits, and a reader loads only the buckets of its
keys. A bucket that cannot be read, or has a wrong checksum, matches every key.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Collection, Sequence
from itertools import chain, pairwise
from typing import Final

import google_crc32c
import msgspec

from rewinddb.backup.vaults.format.key_filters import KeyFilter, count_hash
from rewinddb.backup.vaults.format.row_filter import origin_window

BUCKET_SHIFT: Final = 26
BUCKETS: Final = 1 << 32 - BUCKET_SHIFT

Bucket = tuple[int, int, int]
"""(offset, size, CRC-32C)"""


def summarize(filters: Sequence[KeyFilter]) -> tuple[KeyFilter, list[Bucket], bytes]:
    """Returns one filter without hashes for consecutive ones, its buckets, and their content."""
    hashes = array("I", sorted(chain.from_iterable(one.hashes.cast("I") for one in filters)))
    ends = [bisect_left(hashes, number << BUCKET_SHIFT) * hashes.itemsize for number in range(BUCKETS + 1)]
    content = hashes.tobytes()
    buckets = [(begin, end - begin, google_crc32c.value(content[begin:end])) for begin, end in pairwise(ends)]
    timed = [one for one in filters if one.max_ms]
    with_times = (timed or filters)[-1].first_index
    summary = KeyFilter(
        filters[0].first_index,
        filters[-1].last_index,
        filters[-1].raft_term,
        sum(one.size for one in filters),
        min((one.min_ms for one in timed), default=0),
        max((one.max_ms for one in timed), default=0),
        min(one.oldest_query for one in filters),
        {table_id: log_index for one in filters for table_id, log_index in one.tables.items()},
        memoryview(b""),
        [entry for one in filters for entry in one.outline if entry.payload or entry.log_index >= with_times],
        memoryview(msgspec.msgpack.encode([entry for one in origin_window(filters) for entry in one.origin_entries()])),
        has_tags=None if any(one.has_tags is None for one in filters) else any(one.has_tags for one in filters),
    )
    return summary, buckets, content


class SummaryFilter(KeyFilter, frozen=True, kw_only=True):
    """A summary with its hashes. `read(offset, size)` reads from the content of the buckets."""

    buckets: Sequence[Bucket]
    read: Callable[[int, int], bytes]

    def has_any(self, hashes: Collection[int]) -> bool:
        by_bucket: dict[int, list[int]] = {}
        for hashed in hashes:
            by_bucket.setdefault(hashed >> BUCKET_SHIFT, []).append(hashed)
        return any(self._count_in(number, some) for number, some in by_bucket.items())

    def count(self, hashed: int) -> int:
        return self._count_in(hashed >> BUCKET_SHIFT, (hashed,))

    def _count_in(self, number: int, hashes: Sequence[int]) -> int:
        offset, size, checksum = self.buckets[number]
        content = self.read(offset, size)
        if len(content) != size or google_crc32c.value(content) != checksum:
            return 1
        return sum(count_hash(memoryview(content), hashed) for hashed in hashes)
