"""Reads RocksDB's table files block by block, so that a test sees all that is in them, not only what is still valid.

    [data block, its trailer]... [metaindex block, trailer] [footer]        trailer: packing (1 byte), checksum (4)

Format 6 (rocksdb/table/format.cc). A file that is not understood fails the test.
"""

from collections.abc import Iterator
from compression import zstd
from pathlib import Path

FOOTER_BYTES = 53
TRAILER_BYTES = 5
FORMAT = 6
TWO_LEVEL_INDEX = 2
NONE, LZ4, ZSTD = 0, 4, 7


def values_in(path: Path) -> Iterator[bytes]:
    """All blocks of a file, decompressed: data, indexes and properties."""
    file = path.read_bytes()
    footer = file[-FOOTER_BYTES:]
    assert int.from_bytes(footer[41:45], "little") == FORMAT, path
    size = int.from_bytes(footer[13:17], "little")
    metaindex = _block(file, len(file) - FOOTER_BYTES - TRAILER_BYTES - size, size)
    yield metaindex
    places = dict(_entries(metaindex, has_lengths=True))
    properties = dict(_entries(_block(file, *_handle(places[b"rocksdb.properties"])), has_lengths=True))
    is_partitioned = properties[b"rocksdb.block.based.table.index.type"][0] == TWO_LEVEL_INDEX
    blocks = [_block(file, *_handle(places.pop(b"rocksdb.index")))]
    for _ in range(1 + is_partitioned):
        yield from blocks
        blocks = [_block(file, *_handle(place)) for one in blocks for _, place in _entries(one, has_lengths=False)]
    yield from blocks
    for name, place in places.items():
        if not name.startswith(b"fullfilter"):  # hashes
            yield _block(file, *_handle(place))


def _block(file: bytes, offset: int, size: int) -> bytes:
    packed, packing = file[offset : offset + size], file[offset + size]
    if packing == NONE:
        return packed
    size, at = _number(packed, 0)
    if packing == ZSTD:
        return zstd.ZstdDecompressor().decompress(packed[at:], size)
    assert packing == LZ4, packing
    return _unpacked(packed[at:], size)


def _unpacked(packed: bytes, size: int) -> bytes:
    """An LZ4 block: runs of literals, each followed by a copy of what came before."""
    out, at = bytearray(), 0

    def length(short: int) -> int:
        nonlocal at
        if short == 15:
            while True:
                at += 1
                short += packed[at - 1]
                if packed[at - 1] != 255:
                    break
        return short

    while at < len(packed):
        token = packed[at]
        at += 1
        literals = length(token >> 4)
        out += packed[at : at + literals]
        at += literals
        if at < len(packed):
            distance = int.from_bytes(packed[at : at + 2], "little")
            at += 2
            for _ in range(length(token & 15) + 4):
                out.append(out[-distance])
    assert len(out) == size
    return bytes(out)


def _entries(block: bytes, has_lengths: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yields (key, value) of a block whose values are handles. Index blocks do not store value lengths."""
    restarts = int.from_bytes(block[-4:], "little") & 0x7FFFFFFF
    end, at, key = len(block) - 4 * (restarts + 1), 0, b""
    while at < end:
        shared, at = _number(block, at)
        unshared, at = _number(block, at)
        length, at = _number(block, at) if has_lengths else (0, at)
        key = key[:shared] + block[at : at + unshared]
        at += unshared
        start = at
        if has_lengths:
            at += length
        else:
            for _ in range(2):
                _, at = _number(block, at)
        yield key, block[start:at]


def _handle(text: bytes) -> tuple[int, int]:
    offset, at = _number(text, 0)
    return offset, _number(text, at)[0]


def _number(text: bytes, at: int) -> tuple[int, int]:
    """A varint, and where it ends."""
    value = shift = 0
    while True:
        value |= (text[at] & 127) << shift
        shift += 7
        at += 1
        if text[at - 1] < 128:
            return value, at


def traces_of(word: bytes, directory: Path) -> list[str]:
    """The files in a directory that contain a word, compressed or not."""
    found = []
    for path in sorted(path for path in directory.rglob("*") if path.is_file()):
        parts = values_in(path) if path.suffix == ".sst" else [path.read_bytes()]
        if any(word in part for part in parts):
            found.append(str(path.relative_to(directory)))
    return found
