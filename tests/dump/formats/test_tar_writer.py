"""Streamed tar archives: compatibility with other readers and writers, and rejection of malformed input."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import subprocess
import tarfile
import threading
from collections.abc import Callable
from compression import zstd
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.dump.formats import tar_writer
from rewinddb.dump.formats.codec import (
    Codec,
    GzCodec,
    ZstCodec,
    codec_for_file,
    get_codec,
    open_decompressed,
)
from rewinddb.dump.formats.tar_reader import TarReader
from rewinddb.dump.formats.tar_writer import TarWriter
from rewinddb.model.errors import UnfitArchive
from tests.example_counts import examples

CODECS = [GzCodec, ZstCodec, Codec]
LONG = "top/" + "d" * 100 + "/" + "t" * 120 + ".json"


class Pipe(io.BytesIO):
    """An unseekable file, like a pipe."""

    def seekable(self) -> bool:
        return False

    def seek(self, *_: Any) -> int:
        raise OSError("not seekable")

    def tell(self) -> int:
        raise OSError("not seekable")


def written(out: io.BytesIO, codec: Any, members: list[tuple[str, bytes | list[bytes]]]) -> bytes:
    tar = TarWriter(out, codec(), 1_700_000_000, threads=2, is_seekable=out.seekable())
    for name, content in members:
        if isinstance(content, bytes):
            tar.add(name, content)
        else:
            member = tar.begin(name)
            for part in content:
                member.write(part)
            member.close()
    tar.close()
    assert tar.compressed_length == len(out.getvalue())
    return out.getvalue()


def read_here(data: bytes) -> list[tuple[str, bytes]]:
    return [(member.name, member.read_all(1 << 30)) for member in TarReader(open_decompressed(io.BytesIO(data)))]


def read_by_python(data: bytes) -> list[tuple[str, bytes]]:
    """As RethinkDB's restore does; `tarfile` reads only one zstd frame of a stream, so that is decompressed first."""
    if data.startswith(b"\x28\xb5\x2f\xfd"):
        data = zstd.decompress(data)
    with tarfile.open(fileobj=io.BytesIO(data), mode="r|*") as tar:
        return [(member.name, file.read()) for member in tar if (file := tar.extractfile(member)) is not None]


def joined(members: list[tuple[str, bytes | list[bytes]]]) -> list[tuple[str, bytes]]:
    return [(name, content if isinstance(content, bytes) else b"".join(content)) for name, content in members]


SOME = [
    ("top/db/a.info", b"{}\n"),
    ("top/db/a.json", [b"[\n", b'{"id": 1}\n', b"x" * 3_000_000, b"", b"]\n"]),
    ("top/db/empty.json", []),
    (LONG, [b"long name"]),
    ("top/db/b.info", b"x" * 70_000),
    ("top/db/block.json", [b"y" * 512]),
]


@pytest.mark.sampled
@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("out", [io.BytesIO, Pipe])
def test_round_trip(codec: Any, out: Callable[[], io.BytesIO]) -> None:
    data = written(out(), codec, SOME)
    assert read_here(data) == joined(SOME)
    assert read_by_python(data) == joined(SOME)


@pytest.mark.parametrize("out", [io.BytesIO, Pipe])
def test_gzip_accepts_the_checksum(out: Callable[[], io.BytesIO]) -> None:
    data = written(out(), GzCodec, SOME)
    assert gzip.decompress(data)
    assert subprocess.run(["gzip", "-t"], input=data, check=False).returncode == 0
    assert len(data) < 100_000


@pytest.mark.slow
@settings(max_examples=examples(30))
@given(
    st.lists(st.binary(max_size=2000) | st.lists(st.binary(max_size=2000), max_size=4), max_size=6),
    st.sampled_from(CODECS),
    st.sampled_from([io.BytesIO, Pipe]),
    st.sampled_from([16, 512, 4096]),
)
def test_any_chunking(contents: list[Any], codec: Any, out: Any, piece_bytes: int) -> None:
    members = [(f"top/db/{turn}.json", content) for turn, content in enumerate(contents)]
    usual, tar_writer.CHUNK_BYTES = tar_writer.CHUNK_BYTES, piece_bytes
    try:
        data = written(out(), codec, members)
    finally:
        tar_writer.CHUNK_BYTES = usual
    if members:
        assert read_here(data) == joined(members) == read_by_python(data)
    else:
        assert read_here(data) == []


def test_large_member_is_spooled_to_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tar_writer, "SPOOL_BYTES", 1000)
    data = written(Pipe(), Codec, [("top/db/a.json", [b"z" * 5000, b"y" * 5000])])
    assert read_here(data) == [("top/db/a.json", b"z" * 5000 + b"y" * 5000)]


@pytest.mark.parametrize("form", [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
@pytest.mark.parametrize("mode", ["w:", "w:gz", "w:bz2", "w:xz"])
def test_archives_of_other_writers(form: int, mode: str) -> None:
    buffer = io.BytesIO()
    names = ["top/db/a.json", "top/db/" + "n" * 60 + "/" + "m" * 80 + ".info"]
    if form != tarfile.USTAR_FORMAT:
        names.append("top/db/" + "ü" * 150 + ".json")
    with tarfile.open(fileobj=buffer, mode=mode, format=form) as tar:
        directory = tarfile.TarInfo("top/db")
        directory.type = tarfile.DIRTYPE
        tar.addfile(directory)
        link = tarfile.TarInfo("top/db/link.json")
        link.type, link.linkname = tarfile.SYMTYPE, "/etc/passwd"
        tar.addfile(link)
        for name in names:
            info = tarfile.TarInfo(name)
            info.size = 1300
            info.mtime = 1.25
            tar.addfile(info, io.BytesIO(b"r" * 1300))
    assert read_here(buffer.getvalue()) == [(name, b"r" * 1300) for name in names]


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress, zstd.compress])
def test_multi_member_streams(compress: Callable[[bytes], bytes]) -> None:
    assert open_decompressed(io.BytesIO(compress(b"one") + compress(b"two"))).read() == b"onetwo"


@pytest.mark.parametrize("codec", CODECS)
def test_corruption_and_truncation_are_detected(codec: Any) -> None:
    data = written(io.BytesIO(), codec, [("top/db/a.json", [bytes(range(256)) * 40]), ("top/db/b.json", b"b")])
    for cut in range(0, len(data) // 2, 97):
        with pytest.raises(UnfitArchive):
            read_here(data[:cut])
    for mode in ("xz", "bz2"):
        packed = lzma.compress(data) if mode == "xz" else bz2.compress(data)
        with pytest.raises(UnfitArchive):
            read_here(packed[: len(packed) // 2])


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(st.data())
def test_corrupt_bytes_never_crash_the_reader(data: st.DataObject) -> None:
    archive = bytearray(ARCHIVE)
    for _ in range(data.draw(st.integers(1, 3))):
        archive[data.draw(st.integers(0, len(archive) - 1))] = data.draw(st.integers(0, 255))
    try:
        read_here(bytes(archive))
    except UnfitArchive:
        return


ARCHIVE = written(io.BytesIO(), Codec, [("top/a", b"a"), (LONG, b"b")])[: 5 * 1024]


def header(**changes: bytes) -> bytes:
    """A header with some fields replaced and a valid checksum."""
    raw = bytearray(tarfile.TarInfo("top/db/a.json").tobuf(tarfile.USTAR_FORMAT))
    places = {"size": (124, 12), "kind": (156, 1), "name": (0, 100)}
    for field, value in changes.items():
        start, length = places[field]
        raw[start : start + length] = value.ljust(length, b"\0")
    raw[148:156] = b" " * 8
    raw[148:156] = b"%06o\0 " % sum(raw)
    return bytes(raw)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"x" * 600,
        b"\0" * 100,
        header(size=b"\x80" + b"\xff" * 11),
        header(size=b"99999999999"),
        header(size=b"-1"),
        header(kind=b"L", size=b"77777777777"),
        header(kind=b"x", size=b"77777777777"),
        header(kind=b"x", size=b"10") + b"0 a=b\n".ljust(512, b"\0"),
        header(kind=b"x", size=b"10") + b"99 a=b\n".ljust(512, b"\0"),
        header(kind=b"x", size=b"10") + b"6 ab\n\n".ljust(512, b"\0"),
        header(kind=b"x", size=b"20") + b"16 size=-10000\n\n".ljust(512, b"\0") + header(),
        header(name=b"\xff\xfe"),
        header(size=b"1000"),
        header(kind=b"L", size=b"5") + b"name\0".ljust(512, b"\0") + b"\0" * 1024,
        header() + b"\0" * 1024 + b"x" * (65 << 20),
    ],
)
def test_hostile_headers_are_rejected(data: bytes) -> None:
    with pytest.raises(UnfitArchive):
        read_here(data)


def test_header_length_is_independent_of_size() -> None:
    tar = TarWriter(io.BytesIO(), Codec(), 0)
    for name, length in (("top/db/a.json", 512), (LONG, 1536)):
        assert {len(tar._header(name, size)) for size in (0, 8 << 30, 1 << 50)} == {length}
    big = tar._header("top/db/a.json", 1 << 50) + b"x" * 512
    assert next(iter(TarReader(io.BytesIO(big)))).size == 1 << 50
    tar.abort()


def test_large_member_is_not_read_into_memory() -> None:
    members = iter(TarReader(open_decompressed(io.BytesIO(header(size=b"77777777777") + b"\0" * 512))))
    with pytest.raises(UnfitArchive, match="the limit is 1000"):
        next(members).read_all(1000)


def test_codecs_by_name() -> None:
    assert [codec_for_file(name) for name in ("a.tar.gz", "a.tgz", "a.tar.zst", "a.tzst", "a.tar", "-", "x")] == [
        "gz",
        "gz",
        "zst",
        "zst",
        "none",
        "gz",
        "gz",
    ]
    assert [get_codec(name).suffix for name in ("gz", "zst", "none")] == [".gz", ".zst", ""]
    text = b"some text " * 1000
    assert len(get_codec("gz", 9).compress(text)) < len(get_codec("gz", 0).compress(text))


@pytest.mark.parametrize("size", [0, 1, 8704, 8705, 9216, 9728])
def test_archive_ends_with_two_empty_blocks_and_a_full_record(size: int) -> None:
    for content in (b"x" * size, [b"x" * size]):
        data = written(io.BytesIO(), Codec, [("a", content)])
        assert len(data) == (10240 if size <= 8704 else 20480) and data.endswith(bytes(1024))


@pytest.mark.parametrize("end", [TarWriter.close, TarWriter.abort])
def test_buffering_is_bounded_and_threads_exit(monkeypatch: pytest.MonkeyPatch, end: Any) -> None:
    monkeypatch.setattr(tar_writer, "CHUNK_BYTES", 100)
    out, threads = io.BytesIO(), set(threading.enumerate())
    tar = TarWriter(out, Codec(), 0, threads=2)
    member = tar.begin("a")
    member.write(b"x" * 5000)
    assert 5000 - 600 < out.tell() - 512 < 5000
    member.close()
    end(tar)
    assert set(threading.enumerate()) <= threads


def test_members_have_dump_time_and_owner_only_mode() -> None:
    with tarfile.open(fileobj=io.BytesIO(written(io.BytesIO(), Codec, [("a", b"a"), ("b", [b"b"])]))) as tar:
        assert [(member.mode, member.mtime) for member in tar] == [(0o600, 1_700_000_000)] * 2
