"""The B-trees and blobs in RethinkDB's files (its `btree/` and `buffer_cache/blob.cc`). Offsets exclude a block's ID.

key         a length byte, and at most 250 bytes
inner node  "inte", u16 count; from 8, u16 offsets of (u64 child, its greatest key). The last key is unused
leaf        "rdbl" or "RDln", u16 count, u16 live size, u16 first offset, u16 boundary, u16 offsets of entries.
            Entries below the boundary begin with a u64 timestamp. Then 255 marks a deletion, or key and blob follow
blob        its length, in two bytes if its limit exceeds 255, and the data. A length equal to the limit is followed
            by the u64 size and block IDs. Each block has a 4-byte mark, and data or a further level of IDs
"""

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol

from rewinddb.migration.directories.block_file import AUXILIARY, BLOCK_BYTES, ID_BYTES, NO_BLOCK, SECTOR_BYTES
from rewinddb.migration.directories.findings import Damaged
from rewinddb.migration.directories.tree_keys import END, START

HASH_SHARDS: Final = 8
VALUE_LIMIT: Final = 251  # of the blob in a leaf entry
MAX_BLOB_BYTES: Final = 256 << 20
MAX_DEPTH: Final = 32
LEAF_MARKS: Final = (b"rdbl", b"RDln")

_MARK_BYTES: Final = 4
_BLOB_BLOCK_BYTES: Final = BLOCK_BYTES - ID_BYTES - _MARK_BYTES
_IDS_PER_BLOCK: Final = _BLOB_BLOCK_BYTES // ID_BYTES
_ZERO_SECTOR: Final = bytes(SECTOR_BYTES)
_SECTOR_STARTS: Final = range(SECTOR_BYTES - ID_BYTES, BLOCK_BYTES - ID_BYTES, SECTOR_BYTES)
_DELETED: Final = 255
_TIMESTAMP_BYTES: Final = 8

KeyRange = tuple[bytes, bytes]
"""The keys from the first, and before the second."""
ALL_KEYS: Final = (START, END)

OnDamage = Callable[[bytes, bytes, str], None]
"""Receives the keys after the first and up to the second, which cannot be read, and the cause."""


class Blocks(Protocol):
    size: int

    def block(self, block_id: int) -> bytes: ...


class Leaf(NamedTuple):
    """The keys after `low` and up to `high`. `values` has the offset of each readable key's blob in `data`."""

    data: bytes
    low: bytes
    high: bytes
    values: dict[bytes, int]
    is_intact: bool


class BlockStore:
    """One pass over the blocks of a hash shard, or with `shard=None` of the metadata. Methods raise Damaged.

    A pass reads no block twice. Reading far more than the file's size therefore reveals cycles and shared blocks, which
    could otherwise take any amount of time.

    Attributes:
        has_seen_zeros: set when a blob has a disk sector of zeros, which may be either damage or data.
    """

    def __init__(self, file: Blocks, shard: int | None = None) -> None:
        self._file = file
        self._shard = shard
        self._budget_bytes = 2 * file.size
        self.has_seen_zeros = False

    def block(self, block_id: int) -> bytes:
        if self._shard is not None:
            position = (block_id & ~AUXILIARY) * HASH_SHARDS + self._shard + 1
            if position >= AUXILIARY:
                raise Damaged("a block is not in the block map")
            block_id = block_id & AUXILIARY | position
        if self._budget_bytes < 0:
            raise Damaged("blocks are referenced more than once")
        data = self._file.block(block_id)
        self._budget_bytes -= len(data)
        return data

    def blob(self, data: bytes, at: int, limit: int = VALUE_LIMIT) -> bytes:
        """Returns the contents of the blob whose reference starts at `at`, and has at most `limit` bytes."""
        width = 1 if limit < 256 else 2
        if at + width > len(data):
            raise Damaged("a blob reference is invalid")
        size = data[at] if width == 1 else data[at] | data[at + 1] << 8
        at += width
        if size <= limit - width and at + size <= len(data):
            return data[at : at + size]
        total = int.from_bytes(data[at : at + 8], "little")
        if size != limit or not 0 < total <= min(self._file.size, MAX_BLOB_BYTES):
            raise Damaged("a blob reference is invalid")
        if total <= _BLOB_BLOCK_BYTES:
            content = self._blob_block(int.from_bytes(data[at + 8 : at + 16], "little"))[:total]
        else:
            content = b"".join(map(self._blob_block, self._blob_ids(data, at + 8, total, limit - width)))[:total]
        if len(content) != total:
            raise Damaged("a blob is too short")
        in_last_sector = ((total - 1) % _BLOB_BLOCK_BYTES + ID_BYTES + _MARK_BYTES) % SECTOR_BYTES + 1
        if (in_last_sector > 1 and content.endswith(_ZERO_SECTOR[:in_last_sector])) or _ZERO_SECTOR in content:
            self.has_seen_zeros = True
        return content

    def _blob_ids(self, data: bytes, at: int, total: int, reference_bytes: int) -> tuple[int, ...]:
        counts = [-(-total // _BLOB_BLOCK_BYTES)]
        while counts[-1] > (reference_bytes - 8) // ID_BYTES:
            counts.append(-(-counts[-1] // _IDS_PER_BLOCK))
        try:
            ids = struct.unpack_from(f"<{counts.pop()}Q", data, at)
            while counts:
                level = b"".join(self._blob_block(one)[: _IDS_PER_BLOCK * ID_BYTES] for one in ids)
                ids = struct.unpack_from(f"<{counts.pop()}Q", level)
        except struct.error:
            raise Damaged("a blob is too short") from None
        return ids

    def _blob_block(self, block_id: int) -> bytes:
        data = self.block(block_id)
        if not data.startswith(b"lar"):
            raise Damaged("a blob refers to another kind of block")
        return data[_MARK_BYTES:]

    def leaves(self, root: int, on_damage: OnDamage, keys: KeyRange = ALL_KEYS) -> Iterator[Leaf]:
        """Yields the readable leaves that may have some of `keys`, in order. Raises nothing."""
        waiting = [] if root == NO_BLOCK else [(root, START, END, 0)]
        while waiting:
            block_id, low, high, depth = waiting.pop()
            try:
                node = self.block(block_id)
                if not node.startswith(LEAF_MARKS):
                    if depth == MAX_DEPTH:
                        raise Damaged("the tree has a cycle")
                    for child, after, last in reversed(children(node, low, high)):
                        if last >= keys[0] and after < keys[1]:
                            waiting.append((child, after, last, depth + 1))
                    continue
            except Damaged as error:
                on_damage(low, high, error.message)
                continue
            yield parse_leaf(node, low, high)

    def split_keys(self, root: int, parts: int) -> list[bytes]:
        """Returns keys that divide a tree into about `parts` similar ranges, or fewer if it has fewer leaves."""
        level = [] if root == NO_BLOCK else [(root, START, END)]
        for _ in range(MAX_DEPTH):
            if not level or len(level) >= 4 * parts or self.block(level[0][0]).startswith(LEAF_MARKS):
                break
            level = [child for node, low, high in level for child in children(self.block(node), low, high)]
        return sorted({level[len(level) * part // parts][1] for part in range(1, parts) if level} - {START})


def children(node: bytes, low: bytes, high: bytes) -> list[tuple[int, bytes, bytes]]:
    """Returns the block ID and key bounds of each child of an inner node. Raises Damaged."""
    count = int.from_bytes(node[4:6], "little")
    if not node.startswith(b"inte") or not count or 8 + 2 * count > len(node):
        raise Damaged("a tree node is overwritten")
    found = []
    for position, at in enumerate(struct.unpack_from(f"<{count}H", node, 8), 1):
        if not 8 + 2 * count <= at < len(node) - ID_BYTES:
            raise Damaged("a tree node is partly overwritten")
        child = int.from_bytes(node[at : at + ID_BYTES], "little")
        key = high if position == count else node[at + 9 : at + 9 + node[at + 8]]
        if not child or not low < key <= high:
            raise Damaged("a tree node is partly overwritten")
        found.append((child, low, key))
        low = key
    return found


def parse_leaf(data: bytes, low: bytes = START, high: bytes = END) -> Leaf:
    """Returns the live entries that are plausible. Raises nothing."""
    end = len(data)
    count, _, first, boundary = struct.unpack_from("<4H", data, 4) if end >= 12 else (0, 0, 0, 0)
    if not 12 + 2 * count <= first <= end:
        return Leaf(data, low, high, {}, is_intact=False)
    values: dict[bytes, int] = {}
    bad_offsets, previous = [], low
    for at in struct.unpack_from(f"<{count}H", data, 12):
        key_at = at + _TIMESTAMP_BYTES if at < boundary else at
        if at < first or key_at >= end:
            bad_offsets.append(0)
        elif (size := data[key_at]) != _DELETED:
            value_at = key_at + 1 + size
            key = data[key_at + 1 : value_at]
            if not low < key <= high or value_at >= end:
                bad_offsets.append(key_at)
                continue
            if key <= previous:  # either key may be the wrong one
                bad_offsets.append(key_at)
            values[key], previous = value_at, key
    sectors = [at for at in _SECTOR_STARTS if at > first and data.startswith(_ZERO_SECTOR, at)]
    if not bad_offsets and not sectors:
        return Leaf(data, low, high, values, is_intact=True)
    sectors += [start for start in _SECTOR_STARTS if any(start <= at < start + SECTOR_BYTES for at in bad_offsets)]
    # A value that ends in a destroyed sector can still be well-formed.
    safe = {key: at for key, at in values.items() if not any(at < one <= _last_byte(data, at) for one in sectors)}
    return Leaf(data, low, high, safe, not bad_offsets and len(safe) == len(values))


def _last_byte(leaf: bytes, value_at: int) -> int:
    """For a blob in other blocks, which are checked when they are read, that of its size."""
    return value_at + (8 if leaf[value_at] == VALUE_LIMIT else leaf[value_at])
