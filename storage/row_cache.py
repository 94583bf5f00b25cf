"""A cache of recently read rows, so that a row that is read, changed and applied is fetched from the engine once.

Invariant: the cache matches the engine. Every engine write is reported here before the next read.

There are two generations. A value that is read enters the young one. When that is full it becomes the old one, whose
values are promoted when read again. A hit thus costs one dict lookup and no ages are tracked. Evicted values are freed
a few at a time, since freeing a whole generation takes milliseconds.

Absent keys are cached separately, because an insert looks up its row when it is evaluated and again when it is applied.

If there is a buffer (`storage/cache_buffer`), which is larger but slower, evicted values move there. Rarely read rows
stay in the buffer, since promoting them would cost more than finding them there. Small rows go straight to the buffer:
as objects they would fragment the memory pools of short-lived objects, which slowed all Python code by a third after
many reads.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from rewinddb.storage.cache_buffer import CacheBuffer
from rewinddb.storage.row_watch import RowWatch

OVERHEAD_BYTES: Final = 200  # memory per value: two object headers and a dict slot
MAX_VALUE_SHARE: Final = 64  # a value may take at most 1/N of the cache
SMALL_BYTES: Final = 480  # objects of up to 512 bytes share Python's pools
MAX_ABSENT: Final = 10_000  # cached absent keys
LOOKUP_KEYS: Final = 64  # a read of more keys counts as a scan and is not cached
MAX_WATCHES: Final = 4  # each of them looks at the keys of every write
UNCACHED: Final = frozenset(b"ik")  # the first bytes of the keys of index entries and receipts


class RowCache:
    """A read-through cache of about `limit_bytes`. Not thread-safe.

    Args:
        read, read_many: The uncached reads of one key and of many.
        buffer: Optional second tier for small and evicted values.
    """

    __slots__ = (
        "_absent", "_batch",
        "_buffer",
        "_evicted",
        "_filled_buffer",
        "_largest_bytes",
        "_limit_bytes",
        "_old",
        "_read",
        "_read_many",
        "_watches",
        "_young",
        "_young_bytes",
    )  # fmt: skip

    def __init__(
        self,
        read: Callable[[bytes], bytes | None],
        read_many: Callable[[Sequence[bytes]], list[bytes | None]],
        limit_bytes: int,
        buffer: CacheBuffer | None,
    ) -> None:
        self._read = read
        self._read_many = read_many
        self._young: dict[bytes, bytes] = {}
        self._young_bytes = 0
        self._old: dict[bytes, bytes] = {}
        self._evicted: dict[bytes, bytes] = {}  # not searched; values are freed from here a few at a time
        self._absent: set[bytes] = set()
        self._batch: dict[bytes, bytes | None] = {}  # the last read of more than LOOKUP_KEYS
        self._watches: set[RowWatch] = set()
        self.resize(limit_bytes, buffer)
        self._filled_buffer: CacheBuffer | None = None  # the buffer, once something was put into it

    def resize(self, limit_bytes: int, buffer: CacheBuffer | None) -> None:
        """Sets the limit. `buffer` must be empty or None. The excess is freed as other rows are read."""
        self._limit_bytes = limit_bytes // 2  # of one generation
        self._largest_bytes = limit_bytes // MAX_VALUE_SHARE
        self._buffer = self._filled_buffer = buffer

    def get(self, key: bytes) -> bytes | None:
        value = self._young.get(key)
        if value is not None:
            return value
        value = self._old.pop(key, None)
        if value is None:
            if key in self._absent:
                return None
            if self._filled_buffer is not None:
                value = self._filled_buffer.get(key)
                if value is not None and len(value) < SMALL_BYTES:
                    return value
            if value is None:
                value = self._read(key)
                if value is None:
                    self.add(key, None)
                    return None
        self._keep(key, value)
        return value

    def has(self, key: bytes) -> bool:
        """Whether `get` can answer without the engine."""
        if key in self._young or key in self._old or key in self._absent:
            return True
        return self._filled_buffer is not None and self._filled_buffer.get(key) is not None

    def add(self, key: bytes, value: bytes | None) -> None:
        """Caches what the caller has just read from the engine, for a key that the cache does not have."""
        if value is not None:
            self._keep(key, value)
        elif key[0] not in UNCACHED:
            if len(self._absent) >= MAX_ABSENT:
                self._absent.clear()
            self._absent.add(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values in the order of the keys."""
        if len(keys) > LOOKUP_KEYS:
            return self._get_uncached(keys)
        found: list[bytes | None]
        if self._filled_buffer is not None:
            found = list(map(self._filled_buffer.get, keys))
            if None in found:
                self._read_missing_into_buffer(self._filled_buffer, keys, found)
        else:
            found = list(map(self._young.get, keys))
            if None in found:
                self._read_missing(keys, found)
        return found

    def _get_uncached(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Keeps the values only until the next write, and records which keys are absent."""
        if self._absent.issuperset(keys):
            return [None] * len(keys)
        if all(map(self._batch.__contains__, keys)):  # an update has read them, and is now applied
            return list(map(self._batch.__getitem__, keys))
        found = self._read_many(keys)
        self._keep_batch(dict(zip(keys, found, strict=True)))
        if None in found:
            self._note_absent([key for key, value in zip(keys, found, strict=True) if value is None])
        return found

    def _keep_batch(self, rows: dict[bytes, bytes | None], outdated: Sequence[bytes] = ()) -> None:
        if outdated:
            rows.update(zip(outdated, self._read_many(outdated), strict=True))
        self._batch = rows if sum(map(len, filter(None, rows.values()))) <= self._largest_bytes else {}

    def watch(self, prefix: bytes) -> RowWatch | None:
        """Begins to watch the rows of a table, unless too many others are being watched."""
        return RowWatch(prefix, self._watches, self._keep_batch) if len(self._watches) < MAX_WATCHES else None

    def _read_missing(self, keys: Sequence[bytes], found: list[bytes | None]) -> None:
        """Fills in the values missing from `found`, and caches them."""
        positions: list[int] = []
        for at, value in enumerate(found):
            if value is None:
                key = keys[at]
                older = self._old.pop(key, None)
                if older is None:
                    older = self._young.get(key)  # the key may be in `keys` twice
                    if older is None:
                        positions.append(at)
                        continue
                else:
                    self._keep(key, older)
                found[at] = older
        for key, value in self._read_engine(keys, found, positions):
            if key not in self._young:
                self._keep(key, value)

    def _read_missing_into_buffer(self, buffer: CacheBuffer, keys: Sequence[bytes], found: list[bytes | None]) -> None:
        """Fills in the values missing from `found`, and caches them in the buffer."""
        young, old, put = self._young, self._old, buffer.put
        positions: list[int] = []
        for at, value in enumerate(found):
            if value is None:
                key = keys[at]
                known = young.get(key) or old.get(key)
                if known is None:
                    positions.append(at)
                else:
                    found[at] = known
                    put(key, known)
        for key, value in self._read_engine(keys, found, positions):
            if key[0] not in UNCACHED:
                put(key, value)

    def _read_engine(
        self, keys: Sequence[bytes], found: list[bytes | None], positions: Sequence[int]
    ) -> list[tuple[bytes, bytes]]:
        """Fills the positions `positions` of `found` from the engine. Returns the (key, value) pairs that exist."""
        positions = [at for at in positions if keys[at] not in self._absent]
        if not positions:
            return []
        missing = [keys[at] for at in positions]
        present, absent = [], []
        for at, key, value in zip(positions, missing, self._read_many(missing), strict=True):
            found[at] = value
            if value is None:
                absent.append(key)
            else:
                present.append((key, value))
        self._note_absent(absent)
        return present

    def written(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Updates the cache after a write.

        Only keys that are already cached get their new value. Otherwise a bulk load would evict everything else, and
        few rows are read right after insertion.
        """
        self._batch = {}
        for watch in [*self._watches] if self._watches else ():
            watch.note(rows)
        young, old, evicted, absent = self._young, self._old, self._evicted, self._absent
        keys = {key for key in rows if key not in absent and key[0] not in UNCACHED}
        absent.difference_update(rows)
        if not keys:
            return
        # Remove all old values first, since caching one may evict others.
        known = keys & young.keys()
        for key in known:
            self._young_bytes -= _size(key, young.pop(key))
        for key in keys & old.keys():
            del old[key]
            known.add(key)
        if self._filled_buffer is not None:
            for key in keys & evicted.keys():
                del evicted[key]
            for key in keys:
                value = rows[key]
                if value is None or len(value) >= SMALL_BYTES:
                    self._filled_buffer.discard(key)
                else:
                    self._filled_buffer.replace(key, value)
        for key in known:
            value = rows[key]
            if value is not None:
                self._keep(key, value)

    def forget(self) -> None:
        """Empties the cache. The caller must also empty the buffer."""
        self._young = {}
        self._young_bytes = 0
        self._old = {}
        self._evicted = {}
        self._absent = set()
        self._batch = {}
        self._watches.clear()
        self._filled_buffer = None

    def _note_absent(self, keys: Sequence[bytes]) -> None:
        if len(self._absent) + len(keys) > MAX_ABSENT:
            self._absent.clear()
        self._absent.update([key for key in keys if key[0] not in UNCACHED])

    def _keep(self, key: bytes, value: bytes) -> None:
        if key[0] in UNCACHED:
            return
        if self._buffer is not None and len(value) < SMALL_BYTES:
            self._filled_buffer = self._buffer
            self._filled_buffer.put(key, value)
            return
        size = OVERHEAD_BYTES + len(key) + len(value)  # `_size`, inlined
        if size > self._largest_bytes:
            return
        if self._young_bytes + size > self._limit_bytes:
            self._evicted, self._old, self._young, self._young_bytes = self._old, self._young, {}, 0
            self._filled_buffer = self._buffer
        self._young[key] = value
        self._young_bytes += size
        evicted = self._evicted
        if evicted:
            while evicted and size > 0:
                left, was = evicted.popitem()
                size -= _size(left, was)
                if self._filled_buffer is not None:
                    self._filled_buffer.put(left, was)


def _size(key: bytes, value: bytes) -> int:
    return OVERHEAD_BYTES + len(key) + len(value)
