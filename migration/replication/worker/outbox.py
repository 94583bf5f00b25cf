"""Rows on their way from the child process to the server: MessagePack in base64, as a field of an event.

One rule: what waits for the server is bounded; who has more to tell waits until the server has taken some of it. Rows
that are read are held back to what the server takes in a short while, so that changes do not wait for them.
"""

from __future__ import annotations

import base64
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar

import msgspec

from rewinddb.model import datum as d
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.packed_rows import pack_rows, unpack_rows
from rewinddb.os_calls import monotonic_seconds
from rewinddb.server.jobs.pipe import ServerPipe

MAX_UNACKED_BYTES: Final = 16 << 20
MIN_READ_AHEAD_BYTES: Final = 1 << 20
READ_AHEAD_S: Final = 2.0  # of the server's work may wait for it in rows; a change behind them is as late
RATE_WINDOW_S: Final = 0.5
CHUNK_BYTES: Final = 256 << 10  # of rows in one event; more would keep the server's queries waiting
CHUNK_ROWS: Final = 250
BLOCK_BYTES: Final = 4 << 20  # of rows that are written as they come; the server applies them in turns
DRAIN_TIMEOUT_S: Final = 0.3
MAX_DOCUMENT_BYTES: Final = 16 << 20  # RethinkDB advises against larger ones; a change brings two, in one line

CHANGES: Final = "changes"  # the event that tells of them

_ENCODER: Final = msgspec.msgpack.Encoder()
_CHANGES: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None, bytes | None]])
_READ_ITEMS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None]])

RowChange = tuple[bytes, bytes | None, bytes | None]
Item = TypeVar("Item", bound=tuple[bytes | None, ...])


class DocumentTooLarge(RewindError):
    """A document of the source is over the limits here."""


def stored_row(text: bytes, primary_key: str) -> tuple[bytes, bytes]:
    """The storage key and the stored form of a row that a server sent. Raises DocumentTooLarge."""
    row = d.parse_json(text)
    if len(text) > MAX_DOCUMENT_BYTES:
        key = d.print_datum(row[primary_key])
        raise DocumentTooLarge(
            f"The document with the key {key} has {len(text):,} bytes; a copy can have {MAX_DOCUMENT_BYTES:,}.",
            "Make it smaller at the source, or leave the table out.",
        )
    return primary_key_bytes(row[primary_key]), d.dumps(row)


def unpack_changes(data: str) -> list[RowChange]:
    return _CHANGES.decode(base64.b64decode(data))


def unpack_read_items(data: str) -> list[tuple[bytes, bytes | None]]:
    return _READ_ITEMS.decode(base64.b64decode(data))


def unpack_block(data: str) -> tuple[bytes, list[bytes], list[bytes]]:
    """What `EventOutbox.send_rows` has sent: a block as the log holds it, and its keys and rows."""
    packed = base64.b64decode(data)
    return packed, *unpack_rows(packed)


class EventOutbox:
    """What the threads of the child tell the server."""

    def __init__(self, pipe: ServerPipe, seconds: MonotonicClock = monotonic_seconds) -> None:
        self._pipe = pipe
        self._seconds = seconds
        self._capacity = threading.Condition()
        self._unacked_bytes = 0
        self._waiting_changes = 0  # threads that have changes to tell, and no room
        self._read_ahead_bytes = MIN_READ_AHEAD_BYTES
        self._measured = seconds(), 0  # since when, and how much the server has taken

    def tell(self, event: str, **fields: Any) -> None:
        """Tells something short."""
        self._pipe.send_event(event, **fields, size=0)

    def send(self, event: str, items: Sequence[tuple[bytes | None, ...]], **fields: Any) -> None:
        """Tells of rows, in parts of bounded size; waits while the server has too much to do."""
        for part, size in _chunks(items, CHUNK_BYTES, CHUNK_ROWS):
            self._send(event, _ENCODER.encode(part), size, fields)

    def send_rows(self, rows: Mapping[bytes, bytes], **fields: Any) -> None:
        """Tells of rows by their keys, packed and in order as the log will hold them; waits as `send` does."""
        for part, size in _chunks(sorted(rows.items()), BLOCK_BYTES, len(rows)):
            self._send("rows", pack_rows([key for key, _ in part], [row for _, row in part]), size, fields)

    def settle(self) -> None:
        """Waits until the server has dealt with all it was told, but not for long: feeds may tell more and more."""
        with self._capacity:
            self._capacity.wait_for(lambda: self._unacked_bytes <= 0, DRAIN_TIMEOUT_S)

    def acknowledge(self, size: int) -> None:
        """The server has dealt with so many bytes."""
        with self._capacity:
            self._unacked_bytes -= size
            since_s, taken = self._measured
            now_s, taken = self._seconds(), taken + size
            self._measured = since_s, taken
            if now_s - since_s >= RATE_WINDOW_S:
                bytes_per_s = taken / (now_s - since_s)
                self._read_ahead_bytes = max(
                    MIN_READ_AHEAD_BYTES, min(int(bytes_per_s * READ_AHEAD_S), MAX_UNACKED_BYTES)
                )
                self._measured = now_s, 0
            self._capacity.notify_all()

    def has_capacity(self, event: str) -> bool:
        """Whether it can be told now."""
        if event == CHANGES:
            return self._unacked_bytes <= MAX_UNACKED_BYTES
        return not self._waiting_changes and self._unacked_bytes <= self._read_ahead_bytes

    def _send(self, event: str, data: bytes, size: int, fields: dict[str, Any]) -> None:
        is_change = event == CHANGES
        with self._capacity:
            self._waiting_changes += is_change
            while not self.has_capacity(event):
                self._capacity.wait()
            self._waiting_changes -= is_change
            self._unacked_bytes += size
        self._pipe.send_event(event, **fields, size=size, data=base64.b64encode(data).decode())


def _chunks(items: Iterable[Item], max_bytes: int, max_items: int) -> Iterator[tuple[list[Item], int]]:
    """The items in parts of bounded size, or of one item, and how many bytes each has."""
    part: list[Item] = []
    size = 0
    for item in items:
        item_bytes = 0
        for field in item:
            if field is not None:
                item_bytes += len(field)
        if part and (size + item_bytes > max_bytes or len(part) >= max_items):
            yield part, size
            part, size = [], 0
        part.append(item)
        size += item_bytes
    if part:
        yield part, size
