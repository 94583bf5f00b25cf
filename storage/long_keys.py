"""Stores secondary index keys that exceed the key size limit, by truncating them and keeping the full key in the value.

The limit exists because RocksDB lists the first and last key of every file in its manifest.

    stored key   the first bytes of the index key | primary key | tag
    its value    FF | length of the primary key, 2 bytes | primary key | the full entry key

Invariant: index readers see full keys in order. Entries with the same truncated key are sorted on read.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from rewinddb.model.values.keys import after_prefix

MAX_KEY_BYTES: Final = 1024  # longest index key stored untruncated
TAGS: Final = 1 << 16  # maximum entries per row with the same truncated key
READ_ENTRIES: Final = 256
_IS_LONG: Final = 0xFF  # no primary key begins with this byte

Chunk = Callable[[bytes, bytes | None, int, bool], tuple[list[bytes], list[bytes]]]
"""(low, high, limit, reverse) -> the stored keys and values of an index. A `high` of None is unbounded."""


def long_entries(whole_keys: Iterable[bytes], primary_key: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yields (stored key, value) for a row's over-long entries, given their full keys."""
    head = b"%c%b%b" % (_IS_LONG, len(primary_key).to_bytes(2, "big"), primary_key)
    alike: Counter[bytes] = Counter()
    for whole_key in whole_keys:
        beginning = whole_key[:MAX_KEY_BYTES]
        tag = alike[beginning]
        if tag < TAGS:
            alike[beginning] += 1
            yield beginning + primary_key + (tag.to_bytes(2, "big") if tag else b""), head + whole_key


def primary_key_in(value: bytes) -> bytes:
    """The primary key in the stored value of an entry, whether its key is long or not."""
    return value[3 : 3 + int.from_bytes(value[1:3], "big")] if value[0] == _IS_LONG else value


def entries(
    chunk: Chunk, low: bytes | None, high: bytes | None, reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Yields (full key, primary key) in order, for an index that may have long keys."""
    low = low or b""
    first = low[:MAX_KEY_BYTES]
    end = high if high is None or len(high) <= MAX_KEY_BYTES else after_prefix(high[:MAX_KEY_BYTES])
    beginning = b""  # the truncated key handled last
    while end is None or first < end:
        keys, values = chunk(first, end, READ_ENTRIES, reverse)
        for key, value in zip(keys, values, strict=True):
            if value[0] != _IS_LONG:
                found = [(key, value)]
            elif key.startswith(beginning) and beginning:
                continue
            else:
                beginning = key[:MAX_KEY_BYTES]
                found = sorted(_entries_with_prefix(chunk, beginning), reverse=reverse)
            for entry in found:
                if low <= entry[0] and (high is None or entry[0] < high):
                    yield entry
        if len(keys) < READ_ENTRIES:
            return
        if reverse:
            end = keys[-1]
        else:
            first = keys[-1] + b"\0"


def _entries_with_prefix(chunk: Chunk, beginning: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yields (full key, primary key) of all long keys with the truncated key `beginning`."""
    first, end = beginning, after_prefix(beginning)
    while True:
        keys, values = chunk(first, end, READ_ENTRIES, False)  # noqa: FBT003 (not in reverse)
        for value in values:
            key_at = 3 + int.from_bytes(value[1:3], "big")
            yield value[key_at:], value[3:key_at]
        if len(keys) < READ_ENTRIES:
            return
        first = keys[-1] + b"\0"
