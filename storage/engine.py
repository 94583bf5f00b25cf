"""The port to an ordered key-value store.

One rule: an engine holds bytes under bytes and one number, the applied index; a `WriteSet` and the
applied index that goes with it become visible together and survive a crash together, or not at all.
Durability is not the engine's: between two flushes a crash takes it back to the last one, and the log
brings it forward again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, NamedTuple, Protocol

SCAN_ROWS: Final = 512  # rows per chunk of `scan`: enough to make up for the seek, few enough for the processor's cache


class StoredFile(NamedTuple):
    """A file of an engine, with the range of its keys, both inclusive."""

    first_key: bytes
    last_key: bytes
    size_bytes: int


class WriteSet:
    """Changes that are written together. Ranges are deleted first. Then each key of `rows` gets its new value; None
    deletes it."""

    __slots__ = ("ranges", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes | None] = {}
        self.ranges: list[tuple[bytes, bytes]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self.rows[key] = value

    def delete(self, key: bytes) -> None:
        self.rows[key] = None

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Deletes [low, high), with what this set has put there so far."""
        for key in [key for key in self.rows if low <= key < high]:
            del self.rows[key]
        self.ranges.append((low, high))


class Reader(Protocol):
    """What can be read of a store, as it is or as it was. Keys are compared as bytes."""

    applied_index: int

    def get(self, key: bytes) -> bytes | None: ...

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values in the order of the keys; None where there is none."""

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        """At most `limit` (keys, values) of [low, high), the lowest first, or the highest first in reverse.

        Each key comes without its first `skip` bytes. To go on, the caller passes the last whole key + b"\\0" as
        `low`, or in reverse the last whole key as `high`.
        Fewer than `limit` rows means that the range holds no more.
        """

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        """As `scan_chunk`, without the keys: the values, and the last whole key if there may be more, else b""."""


class View(Reader, Protocol):
    """The store as it was at one moment. It keeps memory and files in use until it is closed."""

    def close(self) -> None: ...


class Engine(Reader, Protocol):
    """A store. One thread reads and writes it; `flush` and `checkpoint` may run on another."""

    def write(self, changes: WriteSet, applied_index: int) -> None:
        """Makes the changes and sets the applied index, all or nothing.

        Raises Overloaded (nothing was written; try again after a moment), DiskFull or Corrupt.
        """

    def view(self) -> View: ...

    def flush(self) -> int:
        """Makes durable what was written before the call. Gives its applied index. Blocks."""

    def checkpoint(self, folder: Path) -> int:
        """Writes a consistent image into `folder`, which must not exist yet. Gives its applied index.

        Raises Overloaded if writes that belong together (`whole`) take too long.
        """

    def whole(self) -> AbstractContextManager[object]:
        """A context for writes that belong together: no checkpoint is taken between them."""

    def sizes(self) -> dict[str, int]:
        """Bytes and counters for statistics; the keys depend on the engine."""

    def close(self) -> None: ...


def scan(reader: Reader, low: bytes, high: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """All (key, value) of [low, high) in order. They are read in chunks, so later writes in chunks to come are seen."""
    while True:
        keys, values = reader.scan_chunk(low, high, SCAN_ROWS, reverse)
        yield from zip(keys, values, strict=True)
        if len(keys) < SCAN_ROWS:
            return
        if reverse:
            high = keys[-1]
        else:
            low = keys[-1] + b"\0"
