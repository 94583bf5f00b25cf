"""Tar header types, and the errors for malformed headers."""

import io
import tarfile

import pytest

from rewinddb.dump.formats.tar_reader import TarReader
from rewinddb.model.errors import UnfitArchive

END = bytes(1024)


def entry(data=b"", *, name=b"a", kind=b"0", size=None, magic=b"ustar\0", prefix=b""):
    """A header with the right checksum, and its data."""
    raw = bytearray(tarfile.TarInfo("").tobuf(tarfile.USTAR_FORMAT))
    size = b"%o" % len(data) if size is None else size
    for start, value in ((0, name), (124, size.ljust(12, b"\0")), (156, kind), (257, magic), (345, prefix)):
        raw[start : start + len(value)] = value
    raw[148:156] = b" " * 8
    raw[148:156] = b"%06o\0 " % sum(raw)
    return bytes(raw) + data + bytes(-len(data) % 512)


class ShortReads(io.BytesIO):
    """Returns short reads, except for an empty block."""

    def read(self, size):
        return super().read(size if self.getvalue()[self.tell() :][:512] == END[:512] else min(size, 200))


def members(data, stream=io.BytesIO):
    return [(member.name, member.read(3)) for member in TarReader(stream(data))]


@pytest.mark.parametrize("stream", [io.BytesIO, ShortReads])
@pytest.mark.parametrize(
    ("data", "found"),
    [
        (entry(b"x" * 600), [("a", b"xxx")]),
        (entry(b"x", kind=b"\0") + entry(b"y", kind=b"7"), [("a", b"x"), ("a", b"y")]),
        (entry(size=b""), [("a", b"")]),
        (entry(b"x", size=b"  1 "), [("a", b"x")]),
        (entry(b"x", size=b"\x80" + (1).to_bytes(11, "big")), [("a", b"x")]),
        (entry(b"x" * 600, kind=b"D"), []),
        (entry(b"x" * 600, kind=b"K") + entry(kind=b"2"), []),
        (entry(b"10 path=b\n", kind=b"g"), []),
        (entry(name=b"n" * 100, prefix=b"p" * 155), [("p" * 155 + "/" + "n" * 100, b"")]),
        (entry(prefix=b"times of GNU", magic=b"ustar "), [("a", b"")]),
        (entry(b"long\0", kind=b"L") + entry(), [("long", b"")]),
        (entry(b"long\0", kind=b"L") + entry(kind=b"5"), []),
        (entry(b"6 a=b\n12 path=b=c\n\0\0", kind=b"x") + entry(), [("b=c", b"")]),
        (entry(b"10 size=2\n", kind=b"X") + entry(b"xy", size=b"0"), [("a", b"xy")]),
        (entry(b"7 a=\xff\xff\n", kind=b"x") + entry(), [("a", b"")]),
    ],
    ids=lambda value: str(value)[:40] if isinstance(value, list) else "",
)
def test_regular_files_are_found_and_extensions_apply_once(data, found, stream):
    assert members(data + entry(b"z", name=b"last") + END, stream) == [*found, ("last", b"z")]


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "The archive is empty."),
        (b"id,name\n", "not an archive."),
        (b"\xff" * 512, "The checksum in a header of the archive is not a number."),
        (entry(), "The archive is truncated. Copy"),
        (entry() + END + tarfile.TarInfo("second").tobuf() + END, "Another archive follows"),
        (entry() + b"text", "A header ends 508 bytes too early."),
        (entry(b"xyz")[:512], "The data of a ends 3 bytes too early."),
        (entry(b"xyz")[:1000], "A member ends 24 bytes too early."),
        (b"b" + entry()[1:] + END, "the checksum of a header is wrong."),
        (entry(size=b"\x80" + (1 << 61).to_bytes(11, "big")), "implausible size"),
        (entry(size=b"-1") + END, "The size in a header of the archive is not a number."),
        (entry(size=b"9") + END, "The size in a header of the archive is not a number."),
        (entry(kind=b"L", size=b"200001"), "65537 bytes; the limit is 65536"),
        (entry(kind=b"x", size=b"4000001"), "1048577 bytes; the limit is 1048576"),
        (entry(b"long\0", kind=b"L") + END, "truncated after the name"),
        *(
            (entry(text, kind=b"x") + entry() + END, "A pax header is malformed.")
            for text in (b"x a=b\n", b"00000013 a=b\n", b"7 a=b\n", b"5 a=b\n", b"5 ab\n", b"0 a=b\n")
        ),
        *(
            (entry(b"%d size=%s\n" % (len(size) + 9, size), kind=b"x") + entry() + END, "size in a pax header is not")
            for size in (b"-1", "\u0661".encode(), b"0" * 20, b"%d" % (1 << 61))
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_error_names_its_cause(data, why):
    with pytest.raises(UnfitArchive) as refused:
        members(data)
    assert why in str(refused.value)


def test_member_is_read_in_chunks_up_to_its_end():
    member = next(iter(TarReader(io.BytesIO(entry(b"12345") + END))))
    assert [member.read(2) for _ in range(4)] == [b"12", b"34", b"5", b""]
    assert next(iter(TarReader(io.BytesIO(entry(b"12345"))))).read_all(5) == b"12345"
