"""Packed rows: a compressed block of rows of one table, as used in base backups and in the log.

The format is a Zstandard frame, with its content size, of MessagePack [[key, ...], [row, ...]]. The content size is
checked against a limit before decompression.
"""

import io
from compression import zstd
from typing import Final

import msgpack
import msgspec

from rewinddb.model.errors import Corrupt
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.zstd_frames import decompress_frame

MAX_UNPACKED_BYTES: Final = 256 << 20  # a single row may be as large as a query (128 MB)
KEYS_READ_BYTES: Final = 64 << 10
PACK_LEVEL: Final = 1  # zstd level, for rows that will be unpacked soon

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[bytes]])


def pack_rows(keys: list[bytes], rows: list[bytes]) -> bytes:
    return compress_rows(encode_rows(keys, rows))


def unpack_rows(packed: bytes) -> tuple[list[bytes], list[bytes]]:
    """Returns (keys, rows) of equal length. Raises Corrupt."""
    return decode_rows(decompress_rows(packed))


def unpack_keys(packed: bytes) -> list[bytes]:
    """Decompresses only the start of the frame, which has the keys. The rows are not checked. Raises Corrupt."""
    frame = zstd.ZstdFile(io.BytesIO(packed))
    items = msgpack.Unpacker(frame, read_size=KEYS_READ_BYTES, max_buffer_size=MAX_UNPACKED_BYTES)
    try:
        items.read_array_header()
        return msgspec.convert(items.unpack(), list[bytes], builtin_types=[bytes])
    except (zstd.ZstdError, EOFError, msgpack.UnpackException, ValueError, *UNDECODABLE) as error:
        raise Corrupt(f"{len(packed)} bytes are not valid packed rows: {error!r}") from error


def encode_rows(keys: list[bytes], rows: list[bytes]) -> bytes:
    """Encodes rows without compressing them."""
    return _ENCODER.encode((keys, rows))


def compress_rows(plain: bytes) -> bytes:
    """Compresses the output of `encode_rows`."""
    return zstd.compress(plain, PACK_LEVEL)


def decompress_rows(packed: bytes) -> bytes:
    """Decompresses a frame. Raises Corrupt."""
    try:
        return decompress_frame(packed, MAX_UNPACKED_BYTES)
    except zstd.ZstdError as error:
        raise Corrupt(f"{len(packed)} bytes are not valid packed rows: {error}") from error


def decode_rows(plain: bytes | memoryview) -> tuple[list[bytes], list[bytes]]:
    """Decodes (keys, rows) from a decompressed frame. Raises Corrupt."""
    try:
        keys, rows = _DECODER.decode(plain)
    except UNDECODABLE as error:
        raise Corrupt(f"{len(plain)} bytes are not a valid block of rows: {error}") from error
    if len(keys) != len(rows):
        raise Corrupt(f"packed rows hold {len(keys)} keys but {len(rows)} rows")
    return keys, rows
