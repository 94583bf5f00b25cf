"""Limits the memory of what feeds derive from changes and cache for each other: decoded rows and serialized output.

A stalled subscriber keeps its changes alive, and its queue counts only their text. Derived data can be ten times as
large, so only the most recent is kept. A feed that comes later derives it again.
"""

from collections import deque
from typing import Final, Protocol
from weakref import ref

ENTRY_BYTES: Final = 256  # charged for each entry, so that small ones are limited too


class CacheHolder(Protocol):
    def clear_cache(self) -> None: ...


class CacheBudget:
    """Clears the oldest caches once `max_bytes` of newer ones were filled. It keeps no holder alive."""

    def __init__(self, max_bytes: int) -> None:
        self._free_bytes = max_bytes
        self._entries: deque[tuple[ref[CacheHolder], int]] = deque()

    def charge(self, holder: CacheHolder, size: int) -> None:
        """Makes room for `size` bytes. Call it before filling the cache, since it may clear the holder's own."""
        entries = self._entries
        self._free_bytes -= size + ENTRY_BYTES
        while self._free_bytes < 0 and entries:
            reference, freed = entries.popleft()
            self._free_bytes += freed + ENTRY_BYTES
            if (oldest := reference()) is not None:
                oldest.clear_cache()
        entries.append((ref(holder), size))


DECODED_ROWS: Final = CacheBudget(3 << 20)
"""Counts the text of the rows."""

FEED_OUTPUT: Final = CacheBudget(8 << 20)
