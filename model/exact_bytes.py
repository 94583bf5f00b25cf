"""Copies encoder output into exactly sized bytes objects, for values that are cached or otherwise retained.

Encoders over-allocate and never release the excess: a 1.4 KB row takes 8 KB from orjson and 2.2 KB from msgspec. That
is harmless for the duration of a query, but a cache would use up to six times the memory that it accounts for.
"""

from __future__ import annotations

_join = b"".join


def compact_copy(data: bytes) -> bytes:
    """A copy of `data` without spare capacity; 0.2 µs for 1.4 KB."""
    return _join((data, b""))  # `join` of a single item would return the same object
