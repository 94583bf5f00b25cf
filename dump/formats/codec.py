"""Compression and decompression of dump files.

A file consists of `head`, any number of parts and `tail`. Parts are compressed independently, so threads can produce
them in any order. A `stored` part is uncompressed and its length is predictable, so a tar header can be written as a
placeholder and corrected later.

    gz     a single gzip member, because Python's tar stream reader stops after the first:
           byte-aligned raw deflate parts (Z_SYNC_FLUSH) and stored blocks; the tail has the overall CRC
    zst    one zstd frame per part
    none   uncompressed
"""

import bz2
import gzip
import io
import lzma
import struct
import zlib
from collections.abc import Callable
from compression import zstd
from functools import partial
from typing import IO, cast

from zlib_ng import zlib_ng

from rewinddb.dump.formats.file_types import SNIFF_BYTES, detect_compression, reject_unsupported_type
from rewinddb.model.errors import UnfitArchive

TRUNCATED_HINT = "Copy or download it again; --keep-partial keeps the rows that can be read, even damaged ones."
GZ_LEVEL, ZST_LEVEL = 6, 3
_MAX_STORED_BLOCK = 0xFFFF
_MAX_LZMA_MEMORY = 256 << 20
_MAX_ZST_WINDOW_LOG = 27
_READ_BYTES = 1 << 18

_NewDecompressor = Callable[[], lzma.LZMADecompressor | bz2.BZ2Decompressor | zstd.ZstdDecompressor]


class Codec:
    """A compression format, which by itself leaves the data as it is. `compress` must be thread-safe."""

    suffix = ""

    def head(self) -> bytes:
        return b""

    def compress(self, data: bytes) -> bytes:
        return data

    def stored(self, data: bytes) -> bytes:
        return data

    def tail(self, crc: int, length: int) -> bytes:
        return b""


class GzCodec(Codec):
    suffix = ".gz"

    def __init__(self, level: int | None = None) -> None:
        self.level = GZ_LEVEL if level is None else level

    def head(self) -> bytes:
        return b"\x1f\x8b\x08\0\0\0\0\0\0\xff"

    def compress(self, data: bytes) -> bytes:
        deflate = zlib_ng.compressobj(self.level, zlib_ng.DEFLATED, -zlib_ng.MAX_WBITS)
        return deflate.compress(data) + deflate.flush(zlib_ng.Z_SYNC_FLUSH)

    def stored(self, data: bytes) -> bytes:
        blocks = []
        for start in range(0, len(data), _MAX_STORED_BLOCK):
            block = data[start : start + _MAX_STORED_BLOCK]
            blocks.append(struct.pack("<BHH", 0, len(block), len(block) ^ 0xFFFF) + block)
        return b"".join(blocks)

    def tail(self, crc: int, length: int) -> bytes:
        return b"\x03\0" + struct.pack("<LL", crc, length & 0xFFFFFFFF)


class ZstCodec(Codec):
    suffix = ".zst"

    def __init__(self, level: int | None = None) -> None:
        self.level = ZST_LEVEL if level is None else level

    def compress(self, data: bytes) -> bytes:
        parameter = zstd.CompressionParameter
        return zstd.compress(data, options={parameter.compression_level: self.level, parameter.checksum_flag: 1})

    def stored(self, data: bytes) -> bytes:
        """Builds a frame of raw blocks: magic, a single segment with an 8-byte size, blocks of at most 128 KiB."""
        parts = [b"\x28\xb5\x2f\xfd\xe0", struct.pack("<Q", len(data))]
        starts = range(0, len(data), 1 << 17) or (0,)
        for start in starts:
            block = data[start : start + (1 << 17)]
            is_last = start == starts[-1]
            parts += [struct.pack("<L", len(block) << 3 | is_last)[:3], block]
        return b"".join(parts)


def get_codec(name: str, level: int | None = None) -> Codec:
    """The codec `gz`, `zst` or `none`."""
    if name == "none":
        return Codec()
    return ZstCodec(level) if name == "zst" else GzCodec(level)


def codec_for_file(name: str) -> str:
    """Returns the codec that a file name implies. The default is gz, as for RethinkDB's dump."""
    if name.endswith((".zst", ".tzst")):
        return "zst"
    return "none" if name.endswith(".tar") else "gz"


def open_decompressed(raw: IO[bytes], name: str = "The archive", *, is_archive: bool = True) -> IO[bytes]:
    """Returns a stream that decompresses `raw`: gz (even with several members), zst, bz2, xz or uncompressed.

    Memory is bounded whatever the input demands. Raises UnfitArchive, also during reads, if the input is damaged or of
    another type. For `name` and `is_archive`, see `reject_unsupported_type`.
    """
    start = raw.read(SNIFF_BYTES)
    rest = cast(IO[bytes], io.BufferedReader(_PrefixedReader(start, raw), _READ_BYTES))
    compression = detect_compression(start)
    if compression is None:
        reject_unsupported_type(start, name, is_archive)
        return rest
    content = _ErrorTranslatingReader(_decompressing_reader(rest, compression), name)
    start = content.peek()
    if detect_compression(start) is not None:
        raise UnfitArchive(
            f"{name} is compressed twice: {detect_compression(start)} inside {compression}.", "Decompress it once."
        )
    reject_unsupported_type(start, f"The content of {name}", is_archive)
    return content


def _decompressing_reader(raw: IO[bytes], compression: str) -> io.BufferedIOBase:
    if compression == "gz":
        return gzip.GzipFile(fileobj=raw)  # that of zlib-ng discards its last buffer if the file is truncated
    window_limit: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _MAX_ZST_WINDOW_LOG}
    decompressors: dict[str, _NewDecompressor] = {
        "bz2": bz2.BZ2Decompressor,
        "xz": partial(lzma.LZMADecompressor, format=lzma.FORMAT_XZ, memlimit=_MAX_LZMA_MEMORY),
        "zst": partial(zstd.ZstdDecompressor, options=window_limit),
    }
    return io.BufferedReader(_StreamsReader(raw, decompressors[compression]), _READ_BYTES)


class CountingReader:
    """A file wrapper that reports the bytes read, for a progress bar."""

    def __init__(self, raw: IO[bytes], on_read: Callable[[int], None]) -> None:
        self._raw = raw
        self._on_read = on_read

    def read(self, size: int = -1) -> bytes:
        data = self._raw.read(size)
        self._on_read(len(data))
        return data


class _PrefixedReader(io.RawIOBase):
    """Reads `start`, then the rest of an unseekable stream."""

    def __init__(self, start: bytes, raw: IO[bytes]) -> None:
        self._start = start
        self._raw = raw

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray | memoryview) -> int:  # type: ignore[override]
        data = self._start[: len(buffer)] or self._raw.read(len(buffer))
        self._start = self._start[len(buffer) :]
        buffer[: len(data)] = data
        return len(data)


class _StreamsReader(io.RawIOBase):
    """Reads the streams of an xz, bz2 or zst file. `LZMAFile` and `BZ2File` take a damaged later stream for the end."""

    def __init__(self, raw: IO[bytes], new: _NewDecompressor) -> None:
        self._raw = raw
        self._new = new
        self._stream = new()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray | memoryview) -> int:  # type: ignore[override]
        data = b""
        while not data:
            source = b""
            if self._stream.eof:
                source = self._stream.unused_data
                while not (source := source.lstrip(b"\0")):  # zeros may pad each stream
                    if not (source := self._raw.read(_READ_BYTES)):
                        return 0
                self._stream = self._new()
            elif self._stream.needs_input:
                source = self._raw.read(_READ_BYTES)
                if not source:
                    raise EOFError("the stream ends too early")
            data = self._stream.decompress(source, max_length=len(buffer))
        buffer[: len(data)] = data
        return len(data)


class _ErrorTranslatingReader(io.BufferedIOBase, IO[bytes]):
    """Converts the errors of a decompressing stream to UnfitArchive, naming the file."""

    def __init__(self, stream: io.BufferedIOBase, name: str) -> None:
        self._stream = stream
        self._name = name
        self._start = b""
        self._error: Exception | None = None

    def peek(self) -> bytes:
        """Returns the first bytes without consuming them."""
        self._start = self.read(SNIFF_BYTES)
        return self._start

    def read(self, size: int | None = -1, /) -> bytes:
        """Returns the bytes before an error first, so that `--keep-partial` gets them. The next call raises it."""
        if size is None or size < 0:
            return b"".join(iter(partial(self.read, _READ_BYTES), b""))
        parts, self._start = [self._start[:size]], self._start[size:]
        left = size - len(parts[0])
        try:
            while left and self._error is None and (part := self._stream.read1(left)):
                parts.append(part)
                left -= len(part)
        except (OSError, EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError, MemoryError) as error:
            self._error = error
        if self._error is not None and 0 < left == size:
            raise self._translated(self._error) from self._error
        return b"".join(filter(None, parts))

    def _translated(self, error: Exception) -> UnfitArchive:
        if isinstance(error, zstd.ZstdError) and "too much memory" in str(error):
            limit_mib = 2**_MAX_ZST_WINDOW_LOG >> 20
            return UnfitArchive(
                f"{self._name} needs too much memory: it has a window of more than {limit_mib} MiB.",
                "Unpack it first, with `zstd -d --long=31`.",
            )
        return UnfitArchive(f"{self._name} is truncated or damaged: {str(error).rstrip('.')}.", TRUNCATED_HINT)
