"""Packed files: a cut is never taken for the end, and no file takes more memory than is allowed."""

import bz2
import gzip
import io
import lzma
import random
import tracemalloc

import pytest
import zstandard

from rewinddb.dump import codec
from rewinddb.dump.codec import CountingReader, GzCodec, ZstCodec, get_codec, open_decompressed
from rewinddb.model.errors import UnfitArchive

PACK = {
    "gz": gzip.compress,
    "zst": zstandard.compress,
    "bz2": lambda data: bz2.compress(data, 1),
    "xz": lambda data: lzma.compress(data, preset=0),
}
TEXT = b"id\n" + random.Random(1).randbytes(1500).hex("\n", 5).encode()


def unpacked(data):
    return open_decompressed(io.BytesIO(data), "t.csv", is_archive=False).read()


@pytest.mark.parametrize("packing", PACK)
def test_a_file_that_is_cut_off_is_refused(packing):
    """Rows of CSV have no end of their own that would be missed."""
    part = PACK[packing](TEXT)
    assert unpacked(part + part) == TEXT + TEXT
    for length in (20, len(part) // 2, len(part) - 1, len(part) + 20, 2 * len(part) - 1):
        with pytest.raises(UnfitArchive, match=r"t\.csv is cut off or damaged: .*Copy or download it again"):
            unpacked((part + part)[:length])


@pytest.mark.parametrize("packing", ["zst", "xz"])
def test_parts_may_end_where_a_piece_that_is_read_ends(monkeypatch, packing):
    part = PACK[packing](TEXT)
    for size in (len(part) - 1, len(part), len(part) + 1):
        monkeypatch.setattr(codec, "_READ_BYTES", size)
        monkeypatch.setattr(codec, "_ZST_INPUT_BYTES", size)
        assert unpacked(part + part + PACK[packing](b"") + part) == 3 * TEXT


def test_what_formats_allow_between_and_behind_their_parts():
    assert unpacked(PACK["xz"](TEXT) + bytes(8)) == TEXT
    for padding in (8, 4 << 20):
        assert unpacked(PACK["xz"](TEXT) + bytes(padding) + PACK["xz"](b"more")) == TEXT + b"more"
    skipped = b"\x50\x2a\x4d\x18\x04\0\0\0note"
    assert unpacked(PACK["zst"](TEXT) + skipped + PACK["zst"](TEXT) + skipped) == 2 * TEXT


def test_a_changed_byte_in_a_part_of_zst_is_noticed():
    packed = bytearray(ZstCodec().compress(random.Random(1).randbytes(1000)))
    packed[500] ^= 1
    with pytest.raises(UnfitArchive, match="damaged"):
        unpacked(packed)


def test_a_file_that_asks_for_too_much_memory_is_refused(monkeypatch):
    monkeypatch.setattr(codec, "_MAX_LZMA_MEMORY", 1 << 16)
    window_of_a_gigabyte = b"\x28\xb5\x2f\xfd\x00\xa0" + b"\x09\0\0x"
    for packed in (PACK["xz"](TEXT), window_of_a_gigabyte):
        with pytest.raises(UnfitArchive, match=r"(?i)memory"):
            unpacked(packed)


def test_a_small_file_that_holds_much_is_not_unpacked_at_once():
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


def test_a_level_is_that_of_the_codec_unless_it_is_given():
    assert [get_codec(name, level).level for name in ("gz", "zst") for level in (None, 0, 9)] == [6, 0, 9, 3, 0, 9]


def test_a_file_tells_how_much_of_it_was_read():
    sizes = []
    file = CountingReader(io.BytesIO(b"12345"), sizes.append)
    assert (file.read(2), file.read(), file.read(2), sizes) == (b"12", b"345", b"", [2, 3, 0])
