"""One of the eight hash shards of a table file: its superblock, its rows, and those that survive damage to its tree.

    superblock   block 0: "supf", the u64 IDs of the root, the row counter and the index block; at 28, a blob with the
                 version of each region
    row counter  one i64
    index block  "sin", a version letter, and a blob with the indexes. Each has a superblock and a tree, whose keys have
                 their first bit set and end with the offsets of the primary key and the tag. Values repeat the row's

Invariant: a row is returned only if it is stored under its own primary key, in a block of the current block map.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from rewinddb.migration.directories.block_file import NO_BLOCK, BlockFile
from rewinddb.migration.directories.findings import Damaged, clause
from rewinddb.migration.directories.records import RecordReader, Region, StoredIndex, Version
from rewinddb.migration.directories.tree_keys import END, START, tree_key
from rewinddb.migration.directories.trees import ALL_KEYS, HASH_SHARDS, BlockStore, KeyRange, Leaf, parse_leaf
from rewinddb.model.errors import ReqlError, UnfitArchive
from rewinddb.model.rethinkdb.serialization import NotUtf8, read_datum
from rewinddb.model.rethinkdb.surrogates import ChangedRows, replace_surrogates
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes

MAX_ROW_DEPTH: Final = 1024  # what the server can store; the recursion limit must exceed it
MAX_LISTED_KEYS: Final = 10
FIRST_VERSION_LETTER: Final = ord("c")
_PSEUDO_TYPE: Final = d.PTYPE_KEY.encode()
_SAMPLED_LEAVES: Final = 8

Row = tuple[bytes, bytes]
"""The storage key and JSON text of a row, as RewindDB stores them."""


@dataclass
class ShardReport:
    """What a pass over a hash shard found.

    Attributes:
        rows: those returned, of which `rescued` were found outside the tree.
        skipped: entries outside the requested ranges.
        gaps: the keys after the first and up to the second, where the tree is damaged.
        lost_keys: of rows that the tree lists, but that cannot be read.
        causes: the kinds of damage, in order of appearance.
        with_zeros: the number of rows with a sector of zeros; `zero_keys` has the first.
    """

    rows: int = 0
    rescued: int = 0
    skipped: int = 0
    gaps: list[tuple[bytes, bytes]] = field(default_factory=list)
    lost_keys: set[bytes] = field(default_factory=set)
    causes: list[str] = field(default_factory=list)
    with_zeros: int = 0
    zero_keys: list[bytes] = field(default_factory=list)
    changed: ChangedRows = field(default_factory=ChangedRows)

    def add_gap(self, low: bytes, high: bytes, cause: str) -> None:
        if self.gaps and self.gaps[-1][1] == low:
            low = self.gaps.pop()[0]
        self.gaps.append((low, high))
        self.add_cause(cause)

    def add_cause(self, cause: str) -> None:
        if cause not in self.causes and len(self.causes) < MAX_LISTED_KEYS:
            self.causes.append(cause)

    def is_in_gap(self, key: bytes) -> bool:
        position = bisect_left(self.gaps, key, key=lambda gap: gap[1])
        return position < len(self.gaps) and self.gaps[position][0] < key


class HashShard:
    """`versions` is None if the superblock is destroyed, and `counted_rows` if the row counter is."""

    def __init__(self, file: BlockFile, number: int) -> None:
        self._file = file
        self._number = number
        self._root = self._index_block = NO_BLOCK
        self.versions: list[tuple[Region, Version]] | None = None
        self.counted_rows: int | None = None
        store = self._store()
        with suppress(UnfitArchive, struct.error):  # the attributes that stay None report it
            superblock = store.block(0)
            if superblock.startswith((b"supf", b"supe")):
                self._root, counter, self._index_block = struct.unpack_from("<3Q", superblock, 4)
                versions = RecordReader(store.blob(superblock, 28, 476)).versions()
                self.versions = [(region, version) for region, version in versions if region.is_in_shard(number)]
                (self.counted_rows,) = struct.unpack_from("<Q", store.block(counter))

    def indexes(self) -> dict[str, StoredIndex]:
        """Raises UnfitArchive."""
        store = self._store()
        block = store.block(self._index_block)
        if not block.startswith(b"sin") or len(block) < 4:
            raise Damaged("the index block is overwritten")
        return RecordReader(store.blob(block, 4, 4076), block[3] - FIRST_VERSION_LETTER).stored_indexes()

    def split_keys(self, parts: int) -> list[bytes]:
        """Raises Damaged."""
        return self._store().split_keys(self._root, parts)

    def rows_in(self, keys: KeyRange, primary_key: str, report: ShardReport) -> Iterator[Row]:
        """Yields the rows of a range in key order. It visits only that part of the tree, and rescues nothing."""
        return self._tree_rows(keys, [keys], primary_key, report, set())

    def all_rows(self, ranges: Sequence[KeyRange], primary_key: str, report: ShardReport) -> Iterator[Row]:
        """Yields every readable row in `ranges`, and counts the others."""
        found: set[bytes] = set()
        yield from self._tree_rows(ALL_KEYS, ranges, primary_key, report, found)
        if not report.gaps and not report.lost_keys:
            return
        for store, key, leaf, at in self._entries_outside_tree():
            if key in found or not (key in report.lost_keys or report.is_in_gap(key)):
                continue
            if not _is_in(ranges, key):
                found.add(key)
                report.skipped += 1
            elif (row := _read_row(store, key, leaf.data, at, primary_key, report)) is not None:
                found.add(key)
                report.lost_keys.discard(key)
                report.rescued += 1
                yield row

    def primary_key_candidates(self) -> Iterator[set[str]]:
        """Yields, for each of the first rows, the fields that could be its primary key."""
        store = self._store()
        leaves = self._detached_leaves() if self.versions is None else store.leaves(self._root, _ignore_damage)
        for leaf in islice(leaves, _SAMPLED_LEAVES):
            for key, at in leaf.values.items():
                with suppress(UnfitArchive):  # the pass over all rows reports it
                    yield {
                        name for name, value in decode_row(store.blob(leaf.data, at)).items() if tree_key(value) == key
                    }

    def _store(self) -> BlockStore:
        return BlockStore(self._file, self._number)

    def _tree_rows(
        self, visited: KeyRange, ranges: Sequence[KeyRange], primary_key: str, report: ShardReport, found: set[bytes]
    ) -> Iterator[Row]:
        """Adds the keys of damaged leaves to `found`, so that they are not rescued a second time."""
        if self.versions is None:
            report.add_gap(START, END, "a superblock is destroyed")
            return
        store = self._store()
        for leaf in store.leaves(self._root, report.add_gap, visited):
            is_inside = any(left <= leaf.low and leaf.high < right for left, right in ranges)
            unread = []
            if not leaf.is_intact:
                report.add_gap(leaf.low, leaf.high, "a leaf is partly overwritten")
            for key, at in leaf.values.items():
                if not is_inside and not _is_in(ranges, key):
                    report.skipped += 1
                elif (row := _read_row(store, key, leaf.data, at, primary_key, report)) is None:
                    unread.append(key)
                else:
                    yield row
            if not leaf.is_intact:  # so the keys of its unreadable rows may be garbage
                report.lost_keys.difference_update(unread)
                found.update(leaf.values.keys() - unread)

    def _entries_outside_tree(self) -> Iterator[tuple[BlockStore, bytes, Leaf, int]]:
        """Yields the primary key and value offset of the entries in detached leaves, and then in indexes."""
        store = self._store()
        for leaf in self._detached_leaves():
            yield from ((store, key, leaf, at) for key, at in leaf.values.items())
        try:
            indexes = self.indexes().values()
        except UnfitArchive:
            return
        store = self._store()
        for superblock in {index.superblock for index in indexes if index.superblock is not None}:
            with suppress(Damaged):
                root = int.from_bytes(store.block(superblock)[4:12], "little")
                for leaf in store.leaves(root, _ignore_damage):
                    for key, at in leaf.values.items():
                        if len(key) > 2:
                            yield store, key[key[-2] : key[-1] - 1], leaf, at

    def _detached_leaves(self) -> Iterator[Leaf]:
        """Finds the leaves of the primary tree through the block map, which has them even if their parent is lost."""
        for block_id in self._file.blocks.tree_ids():
            if block_id and (block_id - 1) % HASH_SHARDS == self._number:
                with suppress(Damaged):
                    if (block := self._file.block(block_id)).startswith(b"rdbl"):
                        leaf = parse_leaf(block)
                        if any(key < b"\x80" for key in leaf.values):
                            yield leaf


def decode_row(data: bytes, primary_key: str | None = None) -> dict[str, Any]:
    """Returns a canonical object. Given its primary key, replaces lone surrogates. Raises UnfitArchive."""
    row: dict[str, Any]
    row, end = read_datum(data, 0, MAX_ROW_DEPTH, "strict" if primary_key is None else "surrogatepass")
    if end != len(data) or type(row) is not dict:
        raise Damaged("it is not one object")
    if primary_key is not None:
        row = replace_surrogates(row, primary_key)
    if _PSEUDO_TYPE in data:
        try:
            row = d.canonical(row)
        except ReqlError as error:
            raise Damaged("it has an invalid time, geometry or other pseudo-type") from error
    return row


def _read_row(store: BlockStore, key: bytes, leaf: bytes, at: int, primary_key: str, report: ShardReport) -> Row | None:
    store.has_seen_zeros = False
    try:
        data = store.blob(leaf, at)
        try:
            row, is_changed = decode_row(data), False
        except NotUtf8:
            row, is_changed = decode_row(data, primary_key), True
        value = row.get(primary_key)
        if tree_key(value) != key:
            raise Damaged("its primary key differs from its key in the tree")
        stored = primary_key_bytes(value), d.dumps(row)
    except (UnfitArchive, ReqlError) as error:
        report.lost_keys.add(key)
        report.add_cause(f"a row cannot be read: {clause(error)}")
        return None
    report.rows += 1
    if is_changed:
        report.changed.add(value)
    if store.has_seen_zeros:
        report.with_zeros += 1
        if len(report.zero_keys) < MAX_LISTED_KEYS:
            report.zero_keys.append(key)
    return stored


def _is_in(ranges: Sequence[KeyRange], key: bytes) -> bool:
    return any(left <= key < right for left, right in ranges)


def _ignore_damage(low: bytes, high: bytes, cause: str) -> None:
    """For a tree that only supplements the pass over the primary tree, which reports every loss."""
