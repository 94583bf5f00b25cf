"""Copies encoder output into exactly sized bytes objects.

Encoders over-allocate and never release the excess. From orjson, the number 1 takes 4 KB and a 1.4 KB row 8 KB, so a
cache or a batch of rows would use many times the memory that it accounts for. `datum.dumps` makes this copy itself.
Code that keeps the results of `orjson.dumps` has to call `compact_copy`.
"""

from typing import Final

MAX_COPIED_BYTES: Final = 1 << 20  # the excess of a larger text is pages that were never touched, which take no memory

_join = b"".join


def compact_copy(data: bytes) -> bytes:
    """`data` without spare capacity; 0.2 µs for 1.4 KB."""
    return _join((data, b"")) if len(data) <= MAX_COPIED_BYTES else data  # `join` would return a single item as it is
