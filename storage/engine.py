"""The interface of the storage engine, an ordered key-value store.

An engine maps bytes to bytes and stores the applied index. Invariant: a `WriteSet` and its applied index become visible
atomically, and survive a crash together or not at all.

Writes are durable only after a flush. A crash reverts the engine to its last flush, and the log is replayed from there.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from rewinddb.model.scan_pause import LongScan, give_up, with_pause
from rewinddb.storage.column_cache import ColumnCache
from rewinddb.storage.row_watch import RowWatch

SCAN_ROWS: Final = 512  # rows per chunk of `scan`: amortizes the seek and still fits in the CPU cache


class StoredFile(NamedTuple):
    """An engine file and its inclusive key range."""

    first_key: bytes
    last_key: bytes
    size_bytes: int
    name: str = ""
    level: int = 0
    tombstones: int = 0
    keys: int = 0


class PinnedBytes(NamedTuple):
    """The memtables and files that only views keep."""

    memory: int
    disk: int


class WriteSet:
    """An atomic batch of changes. `ranges` are deleted first, then `rows` are written; None deletes a key."""

    __slots__ = ("ranges", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes | None] = {}
        self.ranges: list[tuple[bytes, bytes]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self.rows[key] = value

    def delete(self, key: bytes) -> None:
        self.rows[key] = None

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Deletes [low, high), including keys already in this batch."""
        for key in [key for key in self.rows if low <= key < high]:
            del self.rows[key]
        self.ranges.append((low, high))


class Reader(Protocol):
    """Read access to a live store or a snapshot. Keys are ordered bytewise."""

    applied_index: int

    def get(self, key: bytes) -> bytes | None: ...

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values in the order of `keys`, with None for missing keys."""

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        """Returns up to `limit` (keys, values) of [low, high), ascending or in reverse.

        The first `skip` bytes of each key are removed. To continue, pass the last full key + b"\\0" as `low`, or in
        reverse the last full key as `high`. Fewer than `limit` rows means that the range is exhausted. It may yield
        (`model/scan_pause`).
        """

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        """Like `scan_chunk`, but returns (values, last full key). The key is empty if the range is exhausted."""


class View(Reader, Protocol):
    """A point-in-time snapshot of the store. It pins memory and files until it is closed."""

    def close(self) -> None: ...


class Engine(Reader, Protocol):
    """A writable store, used from one thread. `flush` and `checkpoint` may run on another."""

    @property
    def columns(self) -> ColumnCache:
        """The engine reports every change of its rows to it."""

    def write(self, changes: WriteSet, applied_index: int) -> None:
        """Atomically writes the changes and the applied index.

        Raises Overloaded (nothing was written; retry shortly), DiskFull or Corrupt.
        """

    def get_uncached(self, key: bytes) -> bytes | None:
        """Reads a key that is seldom read twice, past the row cache."""

    def watch_rows(self, prefix: bytes) -> RowWatch | None:
        """Begins to watch the keys with a prefix, if the row cache can."""

    def existing(self, keys: Sequence[bytes]) -> set[bytes]:
        """Returns those of some ascending keys that have a value."""

    def view(self) -> View: ...

    @property
    def files_version(self) -> int:
        """Grows whenever a memtable or a file is added or replaced."""

    def pinned_bytes(self, is_retired: bool) -> PinnedBytes:
        """What views keep from being freed. That is all of an engine which `is_retired`, and stays open for them."""

    def flush(self) -> int:
        """Makes all earlier writes durable and returns their applied index. Blocks."""

    def checkpoint(self, directory: Path) -> int:
        """Writes a consistent checkpoint to `directory`, which must not exist, and returns its applied index.

        Raises Overloaded if a `block_checkpoints` block takes too long.
        """

    def block_checkpoints(self) -> AbstractContextManager[object]:
        """A context manager that blocks checkpoints while a group of related writes is made."""

    def sizes(self) -> dict[str, int]:
        """Bytes and counters for statistics; the keys depend on the engine."""

    def close(self) -> None: ...


def may_have_keys(reader: Reader, low: bytes, high: bytes) -> bool:
    """False if [low, high) is empty. Takes bounded time, so it may be True if many keys have been deleted there."""
    try:
        return bool(with_pause(give_up, reader.scan_chunk, low, high, 1)[0])
    except LongScan:
        return True


def scan(reader: Reader, low: bytes, high: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """Iterates over the (key, value) pairs of [low, high). Reads in chunks, so later chunks see later writes."""
    while True:
        keys, values = reader.scan_chunk(low, high, SCAN_ROWS, reverse)
        yield from zip(keys, values, strict=True)
        if len(keys) < SCAN_ROWS:
            return
        if reverse:
            high = keys[-1]
        else:
            low = keys[-1] + b"\0"
