"""Writes a compressed tar archive whose member sizes are not known in advance.

A member's header, which has its size, precedes its data, and data is compressed only once. If the output is seekable,
the header is stored uncompressed and corrected in place. Otherwise the compressed data is buffered in memory, and
beyond SPOOL_BYTES in an unnamed file. See docs/decisions/020-dump-without-staging.md.
"""

import tarfile
import tempfile
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from typing import IO

from zlib_ng.zlib_ng import crc32, crc32_combine

from rewinddb.dump.formats.codec import Codec

CHUNK_BYTES = 1 << 20
SPOOL_BYTES = 64 << 20
_TAR_BLOCK = 512
_TAR_RECORD = 20 * _TAR_BLOCK
_COPY_BYTES = 1 << 20


class TarWriter:
    """A tar archive being written to `raw`. One thread adds the members, one at a time.

    Args:
        time_s: modification time of the members.
        threads: number of compression threads.
        temp_dir: directory for the unnamed file.
        is_seekable: whether `raw` is seekable.
    """

    def __init__(
        self,
        raw: IO[bytes],
        codec: Codec,
        time_s: int,
        *,
        threads: int = 1,
        temp_dir: str | None = None,
        is_seekable: bool = True,
    ) -> None:
        self._raw = raw
        self._target = raw
        self._codec = codec
        self._time_s = time_s
        self._temp_dir = temp_dir
        self._is_seekable = is_seekable
        self._pool = ThreadPoolExecutor(threads, "compress")
        self._in_flight: deque[Future[bytes]] = deque()
        self._max_in_flight = 2 * threads
        self._buffer = bytearray()
        self._crc = 0
        self._length = 0
        self._compressed_length = 0
        self._write_out(codec.head())

    @property
    def compressed_length(self) -> int:
        """Bytes written so far."""
        return self._compressed_length

    def add(self, name: str, data: bytes) -> None:
        self._put(self._header(name, len(data)) + data + _padding(len(data)))

    def begin(self, name: str) -> TarMemberWriter:
        """Starts a streamed member, which must be closed before the next one."""
        self._flush()
        return TarMemberWriter(self, name)

    def close(self) -> None:
        """Finishes the archive. `raw` stays open."""
        end = 2 * _TAR_BLOCK
        end += -(self._length + len(self._buffer) + end) % _TAR_RECORD
        self._put(bytes(end))
        self._flush()
        self._write_out(self._codec.tail(self._crc, self._length))
        self._pool.shutdown()

    def abort(self) -> None:
        """Stops the threads. The output is then unusable."""
        self._pool.shutdown(cancel_futures=True)

    def _header(self, name: str, size: int) -> bytes:
        """Builds a GNU header, whose length does not depend on `size`, even beyond 8 GiB."""
        info = tarfile.TarInfo(name)
        info.size = size
        info.mtime = self._time_s
        info.mode = 0o600
        info.uname = info.gname = "root"
        return info.tobuf(tarfile.GNU_FORMAT)

    def _put(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= CHUNK_BYTES:
            self._compress(bytes(self._buffer[:CHUNK_BYTES]))
            del self._buffer[:CHUNK_BYTES]

    def _compress(self, chunk: bytes) -> None:
        self._crc = crc32(chunk, self._crc)
        self._length += len(chunk)
        self._in_flight.append(self._pool.submit(self._codec.compress, chunk))
        if len(self._in_flight) > self._max_in_flight:
            self._write_out(self._in_flight.popleft().result())

    def _flush(self) -> None:
        if self._buffer:
            self._compress(bytes(self._buffer))
            self._buffer.clear()
        while self._in_flight:
            self._write_out(self._in_flight.popleft().result())

    def _write_out(self, data: bytes) -> None:
        self._target.write(data)
        self._compressed_length += len(data)


class TarMemberWriter:
    """One member of a TarWriter: `write` its content, then `close`."""

    def __init__(self, output: TarWriter, name: str) -> None:
        self._output = output
        self._name = name
        self._outer = (output._crc, output._length)
        output._crc = output._length = 0
        self._size = 0
        self._header_offset = 0
        self._spool: IO[bytes] | None = None
        if output._is_seekable:
            self._header_offset = output._raw.tell()
            output._write_out(output._codec.stored(output._header(name, 0)))
        else:
            spool = tempfile.SpooledTemporaryFile(SPOOL_BYTES, dir=output._temp_dir)  # noqa: SIM115 (closed in close)
            self._spool = output._target = spool

    def write(self, data: bytes) -> None:
        self._size += len(data)
        self._output._put(data)

    def close(self) -> None:
        """Writes the final header and combines this member's CRC with that of the preceding data."""
        output = self._output
        output._put(_padding(self._size))
        output._flush()
        header = output._header(self._name, self._size)
        stored = output._codec.stored(header)
        if self._spool is None:
            end = output._raw.tell()
            output._raw.seek(self._header_offset)
            output._raw.write(stored)
            output._raw.seek(end)
        else:
            output._target = output._raw
            output._raw.write(stored)
            output._compressed_length += len(stored)
            self._spool.seek(0)
            while data := self._spool.read(_COPY_BYTES):
                output._raw.write(data)
            self._spool.close()
        crc, length = self._outer
        output._crc = crc32_combine(crc32(header, crc), output._crc, output._length)
        output._length += length + len(header)


def _padding(size: int) -> bytes:
    return bytes(-size % _TAR_BLOCK)
