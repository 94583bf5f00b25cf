"""The 32-bit hash of a row's table and key, by which key filters and erasures rule out most rows quickly."""

from collections.abc import Iterable, Iterator
from itertools import repeat
from zlib import crc32


def key_hash(table_id: int, key: bytes) -> int:
    return crc32(key, crc32(table_id.to_bytes(8, "little")))


def key_hashes(table_id: int, keys: Iterable[bytes]) -> Iterator[int]:
    """The `key_hash` of each key, without a bytecode for any of them."""
    return map(crc32, keys, repeat(key_hash(table_id, b"")))
