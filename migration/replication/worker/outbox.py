"""Decodes the source's changefeed events, and sends their rows to the server with flow control.

Senders block while too many bytes are unacknowledged. Scanned rows are limited to what the server processes in
READ_AHEAD_S, so that they do not delay changes for longer.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from rewinddb.migration.replication.worker.merge import ReadItem
from rewinddb.migration.replication.worker.messages import Changes, Read, ReadItems, ReplicationEvent, RowBlock
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.operating_system.os_calls import monotonic_seconds

MAX_UNACKED_BYTES: Final = 16 << 20
MIN_READ_AHEAD_BYTES: Final = 1 << 20
READ_AHEAD_S: Final = 2.0
RATE_WINDOW_S: Final = 0.5
CHUNK_BYTES: Final = 256 << 10  # per event; more would delay the server's queries
CHUNK_ROWS: Final = 250
BLOCK_BYTES: Final = 4 << 20  # per packed block, which the server applies in time slices
DRAIN_TIMEOUT_S: Final = 0.3
MAX_DOCUMENT_BYTES: Final = 16 << 20  # RethinkDB advises against larger ones; a change has two in one message

RowChange = tuple[bytes, bytes | None, bytes | None]
"""A key, the old row and the new row."""

_NULL: Final = msgspec.Raw(b"null")
_pack: Final = msgspec.msgpack.Encoder().encode
unpack_changes: Final = msgspec.msgpack.Decoder(list[RowChange]).decode
unpack_read_items: Final = msgspec.msgpack.Decoder(list[ReadItem]).decode


class DocumentTooLarge(RewindError):
    """A document of the source exceeds MAX_DOCUMENT_BYTES."""


class RawFeedEvent(msgspec.Struct):
    """A change, an initial value or a state notification, with its rows left as JSON text."""

    old_val: msgspec.Raw = _NULL
    new_val: msgspec.Raw = _NULL
    state: str = ""
    error: str = ""

    @property
    def old(self) -> bytes | None:
        return None if self.old_val == _NULL else bytes(self.old_val)

    @property
    def new(self) -> bytes | None:
        return None if self.new_val == _NULL else bytes(self.new_val)


_decode_event: Final = msgspec.json.Decoder(RawFeedEvent).decode


def decode_event(text: bytes) -> RawFeedEvent:
    """Raises RewindError if the event says that the source has dropped changes."""
    event = _decode_event(text)
    if event.error:
        raise RewindError(f"The source dropped changes: {event.error}")
    return event


def stored_row(text: bytes, primary_key: str) -> tuple[bytes, bytes]:
    """Returns the storage key and the stored form of a row in JSON. Raises DocumentTooLarge."""
    row = d.parse_json(text)
    if len(text) > MAX_DOCUMENT_BYTES:
        key = d.print_datum(row[primary_key])
        raise DocumentTooLarge(
            f"The document with the key {key} has {len(text):,} bytes; the limit is {MAX_DOCUMENT_BYTES:,}.",
            "Make it smaller at the source, or exclude the table.",
        )
    return primary_key_bytes(row[primary_key]), d.dumps(row)


class EventOutbox:
    """Shared by all threads of the worker. `send` delivers an event at once, without flow control."""

    def __init__(self, send: Callable[[ReplicationEvent], None], seconds: MonotonicClock = monotonic_seconds) -> None:
        self.send = send
        self._seconds = seconds
        self._capacity = threading.Condition()
        self._unacked_bytes = 0
        self._blocked_feeds = 0
        self._read_ahead_bytes = MIN_READ_AHEAD_BYTES
        self._window = seconds(), 0  # its start, and the bytes acknowledged since

    def send_changes(self, table: str, feed: int, changes: Sequence[RowChange]) -> None:
        received_s = monotonic_seconds()
        for chunk, size in _chunks(changes, CHUNK_BYTES, CHUNK_ROWS):
            self._send_when_possible(Changes(table, feed, received_s, size, _pack(chunk)))

    def send_items(self, read: Read, items: Sequence[ReadItem]) -> None:
        for chunk, size in _chunks(items, CHUNK_BYTES, CHUNK_ROWS):
            self._send_when_possible(ReadItems(read.table, read.feed, read.is_comparison, size, _pack(chunk)))

    def send_rows(self, read: Read, rows: Mapping[bytes, bytes]) -> None:
        for chunk, size in _chunks(sorted(rows.items()), BLOCK_BYTES, len(rows)):
            packed = pack_rows([key for key, _ in chunk], [row for _, row in chunk])
            self._send_when_possible(RowBlock(read.table, read.feed, read.is_comparison, size, packed))

    def drain(self) -> None:
        """Waits until everything is acknowledged, but at most DRAIN_TIMEOUT_S, because feeds may keep sending."""
        with self._capacity:
            self._capacity.wait_for(lambda: self._unacked_bytes <= 0, DRAIN_TIMEOUT_S)

    def acknowledge(self, size: int) -> None:
        with self._capacity:
            self._unacked_bytes -= size
            since_s, total = self._window
            now_s, total = self._seconds(), total + size
            self._window = since_s, total
            if now_s - since_s >= RATE_WINDOW_S:
                read_ahead = int(total / (now_s - since_s) * READ_AHEAD_S)
                self._read_ahead_bytes = max(MIN_READ_AHEAD_BYTES, min(read_ahead, MAX_UNACKED_BYTES))
                self._window = now_s, 0
            self._capacity.notify_all()

    def has_capacity(self, for_changes: bool) -> bool:
        if for_changes:
            return self._unacked_bytes <= MAX_UNACKED_BYTES
        return not self._blocked_feeds and self._unacked_bytes <= self._read_ahead_bytes

    def _send_when_possible(self, event: Changes | ReadItems | RowBlock) -> None:
        is_change = isinstance(event, Changes)
        with self._capacity:
            self._blocked_feeds += is_change
            while not self.has_capacity(is_change):
                self._capacity.wait()
            self._blocked_feeds -= is_change
            self._unacked_bytes += event.size
        self.send(event)


def _chunks[Item: tuple[bytes | None, ...]](
    items: Iterable[Item], max_bytes: int, max_items: int
) -> Iterator[tuple[list[Item], int]]:
    """Yields bounded chunks of at least one item, with their sizes."""
    chunk: list[Item] = []
    size = 0
    for item in items:
        item_bytes = 0
        for field in item:
            if field is not None:
                item_bytes += len(field)
        if chunk and (size + item_bytes > max_bytes or len(chunk) >= max_items):
            yield chunk, size
            chunk, size = [], 0
        chunk.append(item)
        size += item_bytes
    if chunk:
        yield chunk, size
