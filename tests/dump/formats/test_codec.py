"""Compressed files: truncation is detected, and memory is bounded."""

import bz2
import gzip
import io
import lzma
import random
import tracemalloc
from compression import zstd

import pytest

from rewinddb.dump.formats import codec
from rewinddb.dump.formats.codec import CountingReader, GzCodec, ZstCodec, get_codec, open_decompressed
from rewinddb.model.errors import UnfitArchive

PACK = {
    "gz": gzip.compress,
    "zst": zstd.compress,
    "bz2": lambda data: bz2.compress(data, 1),
    "xz": lambda data: lzma.compress(data, preset=0),
}
TEXT = b"id\n" + random.Random(1).randbytes(1500).hex("\n", 5).encode()


def unpacked(data):
    return open_decompressed(io.BytesIO(data), "t.csv", is_archive=False).read()


@pytest.mark.parametrize("packing", PACK)
def test_truncated_file_is_rejected(packing):
    """CSV has no terminator, so only the codec can detect truncation."""
    part = PACK[packing](TEXT)
    assert unpacked(part + part) == TEXT + TEXT
    for length in (20, len(part) // 2, len(part) - 1, len(part) + 20, 2 * len(part) - 1):
        with pytest.raises(UnfitArchive, match=r"t\.csv is truncated.*--keep-partial"):
            unpacked((part + part)[:length])


@pytest.mark.parametrize("packing", PACK)
@pytest.mark.parametrize("at", [0, 100])
def test_damaged_later_part_is_not_taken_for_the_end(packing, at):
    part = (
        zstd.compress(TEXT, options={zstd.CompressionParameter.checksum_flag: 1})
        if packing == "zst"
        else PACK[packing](TEXT)
    )
    damaged = part[:at] + bytes([part[at] ^ 4]) + part[at + 1 :]
    with pytest.raises(UnfitArchive, match="truncated or damaged"):
        unpacked(part + damaged + part)


@pytest.mark.parametrize("packing", PACK)
def test_bytes_before_a_truncation_are_returned_first(packing):
    part = PACK[packing](TEXT)
    stream = open_decompressed(io.BytesIO(part + part[:20]), "t.csv", is_archive=False)
    assert stream.read(1 << 20) == TEXT
    with pytest.raises(UnfitArchive, match="truncated"):
        stream.read(1 << 20)


@pytest.mark.parametrize("packing", ["zst", "xz", "bz2"])
def test_parts_may_end_at_a_chunk_boundary(monkeypatch, packing):
    part = PACK[packing](TEXT)
    for size in (len(part) - 1, len(part), len(part) + 1):
        monkeypatch.setattr(codec, "_READ_BYTES", size)
        assert unpacked(part + part + PACK[packing](b"") + part) == 3 * TEXT


def test_padding_between_and_after_parts():
    assert unpacked(PACK["xz"](TEXT) + bytes(8)) == TEXT
    for padding in (8, 4 << 20):
        assert unpacked(PACK["xz"](TEXT) + bytes(padding) + PACK["xz"](b"more")) == TEXT + b"more"
    skipped = b"\x50\x2a\x4d\x18\x04\0\0\0note"
    assert unpacked(PACK["zst"](TEXT) + skipped + PACK["zst"](TEXT) + skipped) == 2 * TEXT
    for first in range(0x50, 0x60):
        assert unpacked(bytes([first]) + skipped[1:] + PACK["zst"](TEXT)) == TEXT


def test_zst_with_a_long_window_is_not_called_damaged():
    with pytest.raises(UnfitArchive, match=r"window of more than 128 MiB.*--long=31"):
        unpacked(b"\x28\xb5\x2f\xfd\x00\xa0" + b"\x09\0\0x")


def test_corrupt_zst_frame_is_detected():
    packed = bytearray(ZstCodec().compress(random.Random(1).randbytes(1000)))
    packed[500] ^= 1
    with pytest.raises(UnfitArchive, match="damaged"):
        unpacked(packed)


def test_excessive_memory_demand_is_rejected(monkeypatch):
    monkeypatch.setattr(codec, "_MAX_LZMA_MEMORY", 1 << 16)
    window_of_a_gigabyte = b"\x28\xb5\x2f\xfd\x00\xa0" + b"\x09\0\0x"
    for packed in (PACK["xz"](TEXT), window_of_a_gigabyte):
        with pytest.raises(UnfitArchive, match=r"(?i)memory"):
            unpacked(packed)


def test_decompression_is_incremental():
    block_of_128_kib = b"\x02\0\x10x"
    file = io.BytesIO(b"\x28\xb5\x2f\xfd\x00\x50" + block_of_128_kib * 2000)
    tracemalloc.start()
    try:
        assert open_decompressed(file).read(3) == b"xxx"
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100 << 20


@pytest.mark.parametrize("size", [0, 1, 0xFFFF, 0x10000, 1 << 17, (1 << 17) + 1])
def test_stored_parts_of_any_length(size):
    data = random.Random(size).randbytes(size)
    assert unpacked(ZstCodec().stored(data) + ZstCodec().compress(b"end")) == data + b"end"
    gz = GzCodec()
    assert gzip.decompress(gz.head() + gz.stored(data) + gz.tail(gzip.zlib.crc32(data), size + (1 << 32))) == data


def test_default_and_explicit_levels():
    assert [get_codec(name, level).level for name in ("gz", "zst") for level in (None, 0, 9)] == [6, 0, 9, 3, 0, 9]


def test_counting_reader_reports_bytes_read():
    sizes = []
    file = CountingReader(io.BytesIO(b"12345"), sizes.append)
    assert (file.read(2), file.read(), file.read(2), sizes) == (b"12", b"345", b"", [2, 3, 0])
