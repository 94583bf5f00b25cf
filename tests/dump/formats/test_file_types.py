"""Unsupported files are rejected with their actual type."""

import bz2
import gzip
import io
import lzma
import zipfile
from compression import zstd

import pytest

from rewinddb.dump.formats.codec import open_decompressed
from rewinddb.model.errors import UnfitArchive

PACK = {"gz": gzip.compress, "zst": zstd.compress, "bz2": bz2.compress, "xz": lzma.compress}


def zipped() -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("top/shop/items.json", "[]")
    return file.getvalue()


def start(data: bytes, is_archive: bool) -> bytes:
    return open_decompressed(io.BytesIO(data), "x.file", is_archive=is_archive).read(5)


@pytest.mark.parametrize("packing", sorted(PACK))
def test_compressed_text_is_read(packing: str) -> None:
    stream = open_decompressed(io.BytesIO(PACK[packing](b"id,name\n" * 1000)), "x.file", is_archive=False)
    assert stream.read(3) == b"id,"
    assert stream.read(5) == b"name\n"
    assert len(stream.read(1000)) + len(stream.read()) == 8 * 999


@pytest.mark.parametrize("outer", ["", *sorted(PACK)])
@pytest.mark.parametrize("is_archive", [True, False])
@pytest.mark.parametrize(
    ("data", "what"),
    [
        (zipped(), "a zip archive"),
        (b"\n<!DOCTYPE html><title>Log in</title>", "a web page"),
        (b"\xef\xbb\xbf<html>", "a web page"),
        (b"7z\xbc\xaf\x27\x1c\0", "a 7z archive"),
        (b"SQLite format 3\0", "an SQLite database"),
    ],
)
def test_unsupported_type_is_named(data: bytes, what: str, is_archive: bool, outer: str) -> None:
    with pytest.raises(UnfitArchive, match=rf"x\.file is {what}"):
        start(PACK[outer](data) if outer else data, is_archive)


@pytest.mark.parametrize("inner", sorted(PACK))
def test_double_compression_is_rejected(inner: str) -> None:
    with pytest.raises(UnfitArchive, match=f"{inner} inside gz"):
        start(gzip.compress(PACK[inner](b"id,name\n")), is_archive=False)


@pytest.mark.parametrize("text", [b"PK,name\n1,x\n", b"BZh,x\n", b"PAR1,b\n", b"", b"<3,b\n"])
def test_text_resembling_magic_bytes_is_accepted(text: bytes) -> None:
    assert start(text, is_archive=False) == text[:5]


def test_json_is_rejected_as_archive() -> None:
    with pytest.raises(UnfitArchive, match=r"is JSON, not an archive\. Load it with `rewinddb import"):
        start(b'[{"id": 1}]', is_archive=True)
