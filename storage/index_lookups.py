"""Caches secondary index lookups: maps an index key to the list of its entries.

Invariant: a cached list equals the result of an engine scan. Every write of an index entry is reported here before the
next read and invalidates the lists that it may affect. To find those lists, the lengths of the looked-up keys are
recorded per index: numbers have one length, strings a few.
"""

import marshal
from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.storage.cache_buffer import CacheBuffer
from rewinddb.storage.layout import PREFIX_BYTES

KEY_PREFIX: Final = b"\0"  # prefix of lookup keys in the buffer; engine keys start with a letter
MAX_LENGTHS: Final = 16  # per index; every entry write probes the cache once for each length

Scan = Callable[[bytes, bytes, int], tuple[list[bytes], bytes]]


def is_lookup(low: bytes, high: bytes) -> bool:
    """Whether [low, high) is all entries of a secondary index that begin with `low`."""
    return low.startswith(b"i") and high[:-1] == low[:-1] and high[-1] == low[-1] + 1 and len(low) >= PREFIX_BYTES


class IndexLookupCache:
    """A read-through cache over `scan`, which returns the values of [low, high) and the last key if there may be more.

    The lists are stored in `buffer`, which evicts the oldest automatically.
    """

    __slots__ = ("_buffer", "_lengths", "_scan")

    def __init__(self, scan: Scan, buffer: CacheBuffer) -> None:
        self._scan = scan
        self._buffer = buffer
        self._lengths: dict[bytes, set[int]] = {}  # lengths of the looked-up keys, by index prefix

    def values(self, low: bytes, high: bytes, limit: int) -> tuple[list[bytes], bytes]:
        """The result of `scan` for a range that satisfies `is_lookup`."""
        kept = self._buffer.get(KEY_PREFIX + low)
        if kept is not None:
            values: list[bytes] = marshal.loads(kept)  # trusted: written by this process
            if len(values) < limit:
                return values, b""
        values, last = self._scan(low, high, limit)
        if not last:
            lengths = self._lengths.setdefault(low[:PREFIX_BYTES], set())
            if len(low) in lengths or len(lengths) < MAX_LENGTHS:
                lengths.add(len(low))
                self._buffer.put(KEY_PREFIX + low, marshal.dumps(values))
        return values, last

    def has(self, low: bytes) -> bool:
        """Whether the lookup of `low` is cached."""
        return self._buffer.get(KEY_PREFIX + low) is not None

    def written(self, keys: Iterable[bytes]) -> None:
        """Invalidates the lookups affected by writes or deletions of `keys`."""
        if self._lengths:
            lengths_of, discard = self._lengths.get, self._buffer.discard
            last = b""
            for key in keys:
                lengths = lengths_of(key[:PREFIX_BYTES])
                if lengths is not None:
                    for length in lengths:
                        low = key[:length]
                        if low != last:  # bulk-inserted rows often arrive in the order of some index
                            discard(KEY_PREFIX + low)
                            last = low

    def forget(self) -> None:
        """Resets the cache. The caller must have emptied the buffer."""
        self._lengths.clear()
