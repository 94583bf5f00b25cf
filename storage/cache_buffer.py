"""An off-heap cache: a ring buffer that overwrites its oldest entries, indexed by a fixed-size hash table.

Invariant: a returned value was stored under exactly that key and has not been discarded since. Each entry starts with
its full key, which lookups compare.

    slot (8 bytes)        position of the entry, in units of 64 bytes | value length | key length | tag
    fingerprint (1 byte)  of the last key stored in the slot; kept after its entry is overwritten
    buffer                key value, key value, ... each entry starts at a unit boundary

A dict of bytes would take twice the memory for small values, free old entries one by one, and pause for 0.1 s when it
resizes at millions of entries. This cache never frees or grows. A hit takes 0.5 µs, or 1 µs among millions of entries.
The fingerprints of a key's slots are adjacent, so a miss takes 0.2 µs.
"""

import mmap
from contextlib import suppress
from typing import Final

UNIT_BITS: Final = 6
UNIT_BYTES: Final = 1 << UNIT_BITS
TAG: Final = 0xF  # four hash bits, which rule out most other keys without reading the buffer
TAG_SHIFT: Final = 59  # far from the bits that choose the slot
FINGERPRINT: Final = 0xFF  # eight other bits of the hash
FINGERPRINT_SHIFT: Final = 48
KEY_SHIFT: Final = 4
MAX_KEY_BYTES: Final = 0xFF
VALUE_SHIFT: Final = 12
MAX_VALUE_BYTES: Final = 0x3FFFF
POSITION_SHIFT: Final = 30
BEGIN_SHIFT: Final = POSITION_SHIFT - UNIT_BITS  # from a slot to the offset in the buffer
LAST_POSITION: Final = 1 << (64 - POSITION_SHIFT)  # after 1 TB of entries the cache is reset
BYTES_PER_SLOT: Final = 128
MIN_BYTES: Final = 4096
NEIGHBOURS: Final = (0, 1, 2, 3)  # a key has four candidate slots, in one CPU cache line
MAX_ENTRY_SHARE: Final = 64  # an entry may take at most 1/N of the buffer
RENEWED_SHARE: Final = 4  # entries read from the oldest quarter of the buffer are reinserted


def _memory(size: int) -> mmap.mmap:
    """Maps zeroed memory without huge pages. Clearing a huge page on first use can take 5 ms."""
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if hasattr(mmap, "MADV_NOHUGEPAGE"):
        with suppress(OSError):  # a kernel that has no huge pages
            memory.madvise(mmap.MADV_NOHUGEPAGE)
    return memory


class CacheBuffer:
    """Holds `limit_bytes` of keys and values, rounded down to a power of two, plus a sixteenth for the slots.

    The operating system allocates the memory on first use. Not thread-safe.
    """

    __slots__ = (
        "_data",
        "_fingerprints",
        "_group_mask",
        "_max_entry_bytes",
        "_next_unit",
        "_offset_mask",
        "_oldest_slot",
        "_renewed_below",
        "_slot_mask",
        "_slots",
    )

    def __init__(self, limit_bytes: int) -> None:
        self.clear(limit_bytes)

    def clear(self, limit_bytes: int) -> None:
        """Empties the cache and sets its size."""
        size = 1 << max(limit_bytes, MIN_BYTES).bit_length() - 1
        self._data = _memory(size)
        self._offset_mask = size - UNIT_BYTES  # from a position to an offset in the buffer
        self._slot_mask = size // BYTES_PER_SLOT - 1  # from a hash to a slot
        self._group_mask = self._slot_mask & -len(NEIGHBOURS)  # from a hash to the first of its four slots
        self._fingerprints = _memory(self._slot_mask + 1)
        self._max_entry_bytes = min(MAX_VALUE_BYTES, size // MAX_ENTRY_SHARE)
        self._reset()

    def get(self, key: bytes) -> bytes | None:
        """Returns the cached value, or None."""
        hashed = hash(key)
        slot = self._slots[hashed & self._slot_mask]
        if slot >= self._renewed_below and slot & TAG == hashed >> TAG_SHIFT & TAG:
            begin = slot >> BEGIN_SHIFT & self._offset_mask
            middle = begin + len(key)
            if self._data[begin:middle] == key and slot >> KEY_SHIFT & MAX_KEY_BYTES == len(key):
                return self._data[middle : middle + (slot >> VALUE_SHIFT & MAX_VALUE_BYTES)]
        at = self._find(key, hashed)
        if at < 0:
            return None
        slot = self._slots[at]
        middle = (slot >> BEGIN_SHIFT & self._offset_mask) + len(key)
        value = self._data[middle : middle + (slot >> VALUE_SHIFT & MAX_VALUE_BYTES)]
        if slot < self._renewed_below:
            self._write(at, key, value)
        return value

    def put(self, key: bytes, value: bytes) -> None:
        """Stores a value unless it is too large. If the key is already cached, its value must be the same."""
        hashed = hash(key)
        is_large = len(key) > MAX_KEY_BYTES or len(key) + len(value) > self._max_entry_bytes
        if is_large or self._find(key, hashed) >= 0:
            return
        at = hashed & self._slot_mask
        if self._slots[at] >= self._oldest_slot:
            at = min([at ^ neighbour for neighbour in NEIGHBOURS], key=self._slots.__getitem__)
        self._write(at, key, value)

    def discard(self, key: bytes) -> None:
        """Invalidates a key whose value was changed or deleted."""
        at = self._find(key, hash(key))
        if at >= 0:
            self._slots[at] = 0

    def replace(self, key: bytes, value: bytes) -> None:
        """Updates the value of a key if it is cached."""
        at = self._find(key, hash(key))
        if at >= 0:
            self._slots[at] = 0
            if len(key) + len(value) <= self._max_entry_bytes:
                self._write(at, key, value)

    def forget(self) -> None:
        """Empties the cache."""
        self._advance(self._next_unit + (self._offset_mask >> UNIT_BITS) + 1)

    def _find(self, key: bytes, hashed: int) -> int:
        """The slot of a key, or -1."""
        group = hashed & self._group_mask
        if hashed >> FINGERPRINT_SHIFT & FINGERPRINT not in self._fingerprints[group : group + 4]:
            return -1
        tag = hashed >> TAG_SHIFT & TAG
        first = hashed & self._slot_mask
        for neighbour in NEIGHBOURS:
            slot = self._slots[first ^ neighbour]
            if slot & TAG == tag and slot >= self._oldest_slot:
                begin = slot >> BEGIN_SHIFT & self._offset_mask
                if self._data[begin : begin + len(key)] == key and slot >> KEY_SHIFT & MAX_KEY_BYTES == len(key):
                    return first ^ neighbour
        return -1

    def _write(self, at: int, key: bytes, value: bytes) -> None:
        entry = key + value
        units = len(entry) + UNIT_BYTES - 1 >> UNIT_BITS
        begin = self._next_unit << UNIT_BITS & self._offset_mask
        if begin + len(entry) > self._offset_mask + UNIT_BYTES:  # it does not fit before the buffer's end
            self._next_unit += self._offset_mask + UNIT_BYTES - begin >> UNIT_BITS
            begin = 0
        position = self._next_unit
        self._data[begin : begin + len(entry)] = entry
        self._advance(position + units)
        if position < self._next_unit:  # false if the cache was just reset
            hashed = hash(key)
            self._fingerprints[at] = hashed >> FINGERPRINT_SHIFT & FINGERPRINT
            self._slots[at] = (
                position << POSITION_SHIFT
                | len(value) << VALUE_SHIFT
                | len(key) << KEY_SHIFT
                | hashed >> TAG_SHIFT & TAG
            )

    def _advance(self, next_unit: int) -> None:
        """Moves the write position, which invalidates the entries of the previous lap up to there."""
        if next_unit >= LAST_POSITION:
            self._reset()
            return
        self._next_unit = next_unit
        units = (self._offset_mask >> UNIT_BITS) + 1
        self._oldest_slot = next_unit - units << POSITION_SHIFT
        self._renewed_below = next_unit - units + units // RENEWED_SHARE << POSITION_SHIFT

    def _reset(self) -> None:
        self._slots = memoryview(_memory((self._slot_mask + 1) * 8)).cast("Q")
        self._next_unit = 0
        # Start above one lap, so that an unused slot (0) counts as expired.
        self._advance((self._offset_mask >> UNIT_BITS) + 2)
