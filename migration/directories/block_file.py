"""One of RethinkDB's files as a map from block IDs to contents, as of its last commit (its `serializer/log/`).

Integers are little-endian.

    header      "RethinkDB" at 0, the file format at 16, u64 block size and u64 extent size at 32
    metablock   the commit record, in a ring of seven slots from offset 4096: "metablck", u32 disk format, u32 CRC-32,
                i64 counter; from 32, four parts of the block map, each with the offset and count of its last extent
                and of its extent list; from 160, the newest map entries, with their i32 count at 3744
    extent list "lbasuper"; from 16, (i64 offset, i64 count)*
    map extent  "lbamagic"; from 32, (u32 0, u32 size, u64 block ID, u64 recency, i64 offset)*. The last entry for an ID
                counts, and offset -1 deletes it
    block       at a multiple of 512: its u64 ID, then its contents. It has no checksum
"""

import errno
import os
import struct
import zlib
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple, Self

from rewinddb.migration.directories.findings import Damaged, UnsupportedFormat
from rewinddb.model.errors import ToolFailed
from rewinddb.server.host.rethinkdb_files import FILE_MAGIC

BLOCK_BYTES: Final = 4096
SECTOR_BYTES: Final = 512
ID_BYTES: Final = 8
NO_BLOCK: Final = 2**64 - 1
AUXILIARY: Final = 2**63  # set in the IDs of blob blocks
VERSION_2_3: Final = 8
VERSION_2_4: Final = 9

_RELEASES: Final = ("1.13", "1.13", "1.14", "1.15", "1.16", "2.0", "2.1", "2.2")  # by version
_MAX_FUTURE_VERSION: Final = 31  # a greater number is damage
_FILE_FORMATS: Final = (b"1.13", b"2.2")
_EXTENT_BYTES: Final = 2 << 20
_EXTENT_SIZES: Final = [1 << bits for bits in range(16, 27)]
_SLOTS: Final = 7
_MAP_PARTS: Final = 4
_INLINE_ENTRIES: Final = 112
_ENTRY: Final = struct.Struct("<IIQQq")
_DENSE_IDS_PER_ENTRY: Final = 8


def check_version(path: Path, version: int) -> None:
    """Raises UnsupportedFormat for the version of a disk format or of the metadata, unless it can be read."""
    if version > VERSION_2_4:
        raise UnsupportedFormat(
            f"{path} has the disk format {version}, which is newer than that of RethinkDB 2.4.",
            "Start the RethinkDB that wrote it, and copy its data with `rewinddb dump`.",
        )
    if version < VERSION_2_3:
        raise UnsupportedFormat(
            f"{path} was last written by RethinkDB {_RELEASES[version]}, whose format is too old.",
            "Start RethinkDB 2.4 once in a copy of the directory, which upgrades it, and use that copy.",
        )


class Commit(NamedTuple):
    """The current metablock. `may_be_outdated` if the slot of its successor is destroyed."""

    counter: int
    checksum: int
    record: bytes
    may_be_outdated: bool


class BlockMap:
    """The offset and size of each block. IDs are dense, so a block takes eight bytes; outliers take a dictionary."""

    def __init__(self, entries: int) -> None:
        self._dense_ids = _DENSE_IDS_PER_ENTRY * entries
        self._dense = (array("Q"), array("Q"))  # by the bit AUXILIARY
        self._sparse: dict[int, int] = {}

    def apply(self, entries: bytes, min_offset: int, part: int | None = None) -> int:
        """Applies the entries of one part of the map, or of any. Returns the number of invalid ones."""
        invalid = 0
        for zero, size, block_id, _, offset in _ENTRY.iter_unpack(entries):
            if block_id == NO_BLOCK and not zero:
                continue  # padding
            is_block = min_offset <= offset < 1 << 56 and not offset % SECTOR_BYTES and ID_BYTES < size <= BLOCK_BYTES
            if zero or not (is_block or offset == -1) or (block_id % _MAP_PARTS != part and part is not None):
                invalid += 1
                continue
            location = offset << 7 | size if is_block else 0  # the offset's low nine bits are zero
            dense, position = self._dense[block_id >> 63], block_id & ~AUXILIARY
            if position >= self._dense_ids:
                self._sparse[block_id] = location
                continue
            if position >= len(dense):
                dense.frombytes(bytes(dense.itemsize * (position - len(dense) + 1024)))
            dense[position] = location
        return invalid

    def locate(self, block_id: int) -> tuple[int, int]:
        """Returns the offset and size. The size is 0 if there is no such block."""
        dense, position = self._dense[block_id >> 63], block_id & ~AUXILIARY
        is_dense = position < len(dense) and position < self._dense_ids
        location = dense[position] if is_dense else self._sparse.get(block_id, 0)
        return location >> 16 << 9, location & 0xFFFF

    def tree_ids(self) -> Iterator[int]:
        """Yields the IDs of the blocks that are not auxiliary."""
        yield from (block_id for block_id, location in enumerate(self._dense[0]) if location)
        yield from (block_id for block_id, location in self._sparse.items() if location and block_id < AUXILIARY)

    def stored_bytes(self) -> int:
        return sum(location & 0xFFFF for part in (*self._dense, self._sparse.values()) for location in part)


class CommittedFile:
    """An open file with its header and last commit. `doubts` says what damage it was read past.

    Raises Damaged, UnsupportedFormat, or ToolFailed if the file cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.doubts: list[str] = []
        try:
            self._descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        except OSError as error:
            raise self._unreadable(error) from error
        try:
            self.size = os.fstat(self._descriptor).st_size
            self._load()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        os.close(self._descriptor)

    def _load(self) -> None:
        self._extent_bytes = self._read_header()
        self.commit = self._read_commit()

    def _read(self, offset: int, size: int) -> bytes:
        """Returns fewer bytes at the end of the file, and none from a bad sector."""
        try:
            return os.pread(self._descriptor, size, offset) if 0 <= offset < self.size else b""
        except OSError as error:
            if error.errno == errno.EIO:
                return b""
            raise self._unreadable(error) from error

    def _unreadable(self, error: OSError) -> ToolFailed:
        return ToolFailed(f"Cannot read {self.path}: {error.strerror}.", "Run the command as the file's owner.")

    def _read_header(self) -> int:
        """Returns the size of an extent."""
        header = self._read(0, 48).ljust(48, b"\0")
        file_format = header[16:32].rstrip(b"\0")
        if header.startswith(FILE_MAGIC) and file_format not in _FILE_FORMATS:
            raise UnsupportedFormat(
                f"{self.path} has the unknown file format {file_format.decode(errors='replace')!r}.",
                "Start the RethinkDB that wrote it, and copy its data with `rewinddb dump`.",
            )
        block_bytes, extent_bytes = struct.unpack_from("<QQ", header, 32)
        if header.startswith(FILE_MAGIC) and block_bytes == BLOCK_BYTES and extent_bytes in _EXTENT_SIZES:
            return int(extent_bytes)
        self.doubts.append("its header is destroyed")
        return _EXTENT_BYTES

    def _read_commit(self) -> Commit:
        slots = [self._read(BLOCK_BYTES * (1 + number), BLOCK_BYTES) for number in range(_SLOTS)]
        valid: dict[int, tuple[int, int, int]] = {}
        for number, slot in enumerate(slots):
            if len(slot) == BLOCK_BYTES and slot.startswith(b"metablck"):
                version, checksum, counter = struct.unpack_from("<IIq", slot, 8)
                if VERSION_2_4 < version <= _MAX_FUTURE_VERSION:  # whose checksum may be computed differently
                    check_version(self.path, version)
                if zlib.crc32(slot[8:12] + slot[16:3760]) == checksum:
                    valid[number] = counter, checksum, version
        if not valid:
            raise Damaged("it has no readable commit record" if self.size else "it is empty")
        newest = max(valid, key=valid.__getitem__)
        counter, checksum, version = valid[newest]
        check_version(self.path, version)
        is_first_round = 0 in valid and valid[0][0] <= _SLOTS and newest < _SLOTS - 1
        is_rest_unused = is_first_round and all(slot == bytes(BLOCK_BYTES) for slot in slots[newest + 1 :])
        return Commit(counter, checksum, slots[newest], (newest + 1) % _SLOTS not in valid and not is_rest_unused)


class BlockFile(CommittedFile):
    """A file with its block map. Without a readable map it raises Damaged, since any row would be a guess."""

    def _load(self) -> None:
        super()._load()
        if self.commit.may_be_outdated:
            self.doubts.append("a commit record is destroyed, so the last writes may be missing")
        record = self.commit.record
        extents = [(part, *extent) for part in range(_MAP_PARTS) for extent in self._map_extents(part)]
        (inline,) = struct.unpack_from("<i", record, 3744)
        entries = sum(count for _, _, count in extents)
        if not 0 <= inline <= _INLINE_ENTRIES or len({offset for _, offset, _ in extents}) < len(extents):
            raise Damaged("its block map is destroyed")
        self.blocks = BlockMap(min(entries, self.size // _ENTRY.size) + inline)
        invalid = 0
        for part, offset, count in extents:
            data = self._read(offset, _ENTRY.size * (1 + count))
            readable = max(len(data) // _ENTRY.size - 1, 0)
            if not data.startswith(b"lbamagic"):
                self.doubts.append(f"the block map's extent at offset {offset} is damaged")
            invalid += count - readable
            invalid += self.blocks.apply(data[_ENTRY.size : _ENTRY.size * (1 + readable)], self._extent_bytes, part)
        invalid += self.blocks.apply(record[160 : 160 + _ENTRY.size * inline], self._extent_bytes)
        if invalid:
            self.doubts.append(f"{invalid} entries of its block map are destroyed, so old versions may be read")

    def _map_extents(self, part: int) -> list[tuple[int, int]]:
        """Returns the offset and entry count of each extent, oldest first."""
        last, last_count, listing, listed = struct.unpack_from("<qi4xqi4x", self.commit.record, 32 + 32 * part)
        extents: list[tuple[int, int]] = []
        if listing >= 0:
            size = 16 * (1 + listed)
            data = self._read(listing, size) if 0 < size <= self._extent_bytes else b""
            if not data.startswith(b"lbasuper") or len(data) != size:
                raise Damaged("its block map is destroyed")
            extents += struct.iter_unpack("<qq", data[16:])
        if last >= 0:
            extents.append((last, last_count))
        for offset, count in extents:
            if offset <= 0 or offset % self._extent_bytes or not 0 <= count < self._extent_bytes // _ENTRY.size:
                raise Damaged("its block map is destroyed")
        return extents

    def block(self, block_id: int) -> bytes:
        """Returns a block's contents, without its ID. Raises Damaged."""
        offset, size = self.blocks.locate(block_id)
        if not size:
            raise Damaged("a block is not in the block map")
        data = self._read(offset, size)
        if len(data) != size:
            raise Damaged("the file is truncated" if offset + size > self.size else "a block cannot be read")
        if int.from_bytes(data[:ID_BYTES], "little") != block_id:
            raise Damaged("a block is overwritten")
        return data[ID_BYTES:]
