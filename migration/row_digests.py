"""Compares two copies of a table by row digests.

Any server can compute the digest, so only rows that differ are sent over the network.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rewinddb.model.values import datum as d
from rewinddb.model.values.datum import json_text, loads
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.model.values.name_uuid import uuid_of

KeyDigest = tuple[bytes, bytes]
"""The key of a row, and its digest."""

KeyDigests = Sequence[KeyDigest]
"""In key order."""


Digest = bytes | None
"""A row's digest, or None if the row does not exist."""


def differing(there: Mapping[bytes, Digest], here: Mapping[bytes, Digest]) -> Iterator[tuple[bytes, Digest, Digest]]:
    """Yields each key whose rows differ or exist on one side only, with both digests."""
    for key, digest in there.items():
        other = here.get(key)
        if digest != other:
            yield key, digest, other
    for key, other in here.items():
        if other is not None and key not in there:
            yield key, None, other


def row_digest(row: bytes) -> bytes:
    return uuid_of(json_text(loads(row))).encode()


def parse_key_digest(pair: Sequence[Any]) -> KeyDigest:
    """Parses a [key, digest] pair from the result of a digest query."""
    key, digest = pair
    return primary_key_bytes(d.canonical(key)), digest.encode()
