"""A streaming tar reader for untrusted input.

Python's `tarfile` reads names and pax headers of any declared size into memory; here every header is bounded. Only
regular files are read, and malformed input raises UnfitArchive. It supports ustar, GNU (long names, sizes beyond 8 GiB)
and pax.
"""

import re
from collections.abc import Iterator
from typing import IO

from rewinddb.dump.formats.codec import TRUNCATED_HINT
from rewinddb.model.errors import UnfitArchive

_BLOCK = 512
_PLAIN_FILES = b"0\0" + b"7"
_MAX_LONG_NAME = 64 << 10
_MAX_PAX_BYTES = 1 << 20
_PAX_LENGTH = re.compile(rb"(\d{1,7}) ")
_MAX_MEMBER_BYTES = 1 << 60
_MAX_TRAILER_BYTES = 64 << 20


class TarMember:
    """A regular file in the archive. Its data can be read until the next member is requested."""

    def __init__(self, tar: TarReader, name: str, size: int) -> None:
        self.name = name
        self.size = size
        self._tar = tar
        self._left = size

    def read(self, size: int) -> bytes:
        """Reads at most `size` bytes; b"" at the end."""
        data = self._tar._stream.read(min(size, self._left, 1 << 20))
        if size and self._left and not data:
            raise _truncated("The data of " + self.name, self._left)
        self._left -= len(data)
        return data

    def read_all(self, max_bytes: int) -> bytes:
        """Reads all data. Raises UnfitArchive if it exceeds `max_bytes`."""
        if self.size > max_bytes:
            raise UnfitArchive(f"{self.name} has {self.size} bytes; the limit is {max_bytes}.")
        return b"".join(iter(lambda: self.read(self.size), b""))

    def _skip(self) -> None:
        self._tar._discard(self._left + -self.size % _BLOCK)


def _truncated(what: str, missing_bytes: int) -> UnfitArchive:
    return UnfitArchive(f"The archive is truncated: {what} ends {missing_bytes} bytes too early.", TRUNCATED_HINT)


class TarReader:
    """Iterates over the regular files of an uncompressed tar stream."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self.has_members = False

    def __iter__(self) -> Iterator[TarMember]:
        overrides: dict[str, str] = {}
        while (header := self._next_header()) is not None:
            kind = header[156:157]
            size = _parse_number(header[124:136], "size")
            if size > _MAX_MEMBER_BYTES:
                raise UnfitArchive("A member of the archive has an implausible size.")
            self.has_members = True
            if kind in b"LKxgX" and kind:
                self._read_extension(kind, size, overrides)
                continue
            name = overrides.get("path") or _parse_name(header)
            if "size" in overrides:
                size = _parse_decimal(overrides["size"])
            overrides = {}
            if kind in _PLAIN_FILES:
                member = TarMember(self, name, size)
                yield member
                member._skip()
            else:
                self._discard(size + -size % _BLOCK)
        if overrides:
            raise UnfitArchive("The archive is truncated after the name of a member.")
        self._drain()

    def _next_header(self) -> bytes | None:
        header = self._stream.read(_BLOCK)
        if header == bytes(_BLOCK):
            return None
        if not header:
            raise UnfitArchive(
                "The archive is truncated." if self.has_members else "The archive is empty.", TRUNCATED_HINT
            )
        if not self.has_members and header.isascii() and b"\0" not in header:
            raise UnfitArchive("This is a text file, not an archive.", "`rewinddb import` loads CSV and JSON.")
        if len(header) < _BLOCK:
            header += self._read_exactly(_BLOCK - len(header), "A header")
        given = _parse_number(header[148:156], "checksum")
        if given != sum(header) - sum(header[148:156]) + 8 * 0x20:
            raise UnfitArchive("This is not a tar archive, or it is damaged: the checksum of a header is wrong.")
        return header

    def _read_extension(self, kind: bytes, size: int, overrides: dict[str, str]) -> None:
        """Reads a GNU long name or pax header, which applies to the next member. Skips other extensions."""
        if kind == b"L":
            if size > _MAX_LONG_NAME:
                raise UnfitArchive(f"The archive has a member name of {size} bytes; the limit is {_MAX_LONG_NAME}.")
            overrides["path"] = _decode_name(self._read_exactly(size, "A name").rstrip(b"\0"))
        elif kind in b"xX":
            if size > _MAX_PAX_BYTES:
                raise UnfitArchive(f"The archive has a pax header of {size} bytes; the limit is {_MAX_PAX_BYTES}.")
            overrides.update(_pax(self._read_exactly(size, "A pax header")))
        else:
            self._discard(size)
        self._discard(-size % _BLOCK)

    def _read_exactly(self, size: int, what: str) -> bytes:
        parts = []
        left = size
        while left:
            data = self._stream.read(min(left, 1 << 20))
            if not data:
                raise _truncated(what, left)
            parts.append(data)
            left -= len(data)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _discard(self, size: int) -> None:
        while size:
            size -= len(self._read_exactly(min(size, 1 << 20), "A member"))

    def _drain(self) -> None:
        """Reads to the end of the stream, so that the decompressor verifies its checksum."""
        left = _MAX_TRAILER_BYTES
        while data := self._stream.read(1 << 18):
            left -= len(data)
            if b"ustar" in data:  # the mark of a header. Other bytes may be padding, which old programs did not clear
                raise UnfitArchive("Another archive follows the end of the first.", "Restore them one at a time.")
            if left < 0:
                raise UnfitArchive("Too much data follows the end of the archive.")


def _parse_number(field: bytes, what: str) -> int:
    """Parses octal digits, or GNU's base 256 (first byte 0x80)."""
    if field[0] == 0x80:
        return int.from_bytes(field[1:], "big")
    digits = field.split(b"\0", 1)[0].strip()
    if not digits.isdigit() and digits:
        raise UnfitArchive(f"The {what} in a header of the archive is not a number.")
    try:
        return int(digits or b"0", 8)
    except ValueError as error:
        raise UnfitArchive(f"The {what} in a header of the archive is not a number.") from error


def _parse_decimal(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20) or int(text) > _MAX_MEMBER_BYTES:
        raise UnfitArchive("The size in a pax header is not a number.")
    return int(text)


def _parse_name(header: bytes) -> str:
    name = header[:100].split(b"\0", 1)[0]
    if header[257:263] == b"ustar\0":
        prefix = header[345:500].split(b"\0", 1)[0]
        if prefix:
            name = prefix + b"/" + name
    return _decode_name(name)


def _decode_name(data: bytes) -> str:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError as error:
        raise UnfitArchive("A name in the archive is not UTF-8.") from error


def _pax(data: bytes) -> dict[str, str]:
    r"""Returns `path` and `size` from the records `<length> <key>=<value>\n` of a pax header."""
    found = {}
    start, size = 0, len(data.rstrip(b"\0"))
    while start < size:
        length = _PAX_LENGTH.match(data, start)
        if length is None:
            raise UnfitArchive("A pax header is malformed.")
        end = start + int(length[1])
        key, equals, value = data[length.end() : end].partition(b"=")
        if not equals or not value.endswith(b"\n") or end > size:
            raise UnfitArchive("A pax header is malformed.")
        if key in (b"path", b"size"):
            found[key.decode()] = _decode_name(value[:-1])
        start = end
    return found
