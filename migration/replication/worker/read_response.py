"""Turns the source's response to a read into events for the server.

The last event for a key always carries its newest version. Older versions that are still buffered are dropped.
"""

from __future__ import annotations

from collections.abc import Iterable

from rewinddb.migration.replication.worker.merge import ReadItem, ReadRange
from rewinddb.migration.replication.worker.messages import Read
from rewinddb.migration.replication.worker.outbox import (
    BLOCK_BYTES,
    CHUNK_ROWS,
    EventOutbox,
    RawFeedEvent,
    decode_event,
    stored_row,
)
from rewinddb.model import datum as d
from rewinddb.model.row_digests import parse_key_digest


class ReadResponse:
    """The response to one ReadRange or FetchRows. The rows of a whole range are sent in packed blocks."""

    def __init__(self, outbox: EventOutbox, read: Read, primary_key: str) -> None:
        self._outbox = outbox
        self._read = read
        self._primary_key = primary_key
        self._has_blocks = isinstance(read.request, ReadRange) and read.request.is_whole
        self._has_digests = isinstance(read.request, ReadRange) and not read.request.is_whole
        self._items: list[ReadItem] = []
        self._block: dict[bytes, bytes] = {}
        self._block_bytes = 0

    def add(self, batch: Iterable[bytes]) -> bool:
        """Takes a batch of feed events. Returns True if it was the last, and all is sent. Raises RewindError."""
        events = [decode_event(text) for text in batch]
        is_complete = any(event.state == "ready" for event in events)
        for key, row in [self._decode(event) for event in events if not event.state]:
            if self._has_blocks and row is not None:
                self._block[key] = row
                self._block_bytes += len(row)
            else:
                self._block.pop(key, None)
                self._items.append((key, row))
        if is_complete or len(self._items) >= CHUNK_ROWS or self._block_bytes >= BLOCK_BYTES:
            self._outbox.send_items(self._read, self._items)
            self._outbox.send_rows(self._read, self._block)
            self._items, self._block, self._block_bytes = [], {}, 0
        return is_complete

    def _decode(self, event: RawFeedEvent) -> ReadItem:
        new = event.new
        text = event.old if new is None else new
        assert text is not None
        key, value = parse_key_digest(d.parse_json(text)) if self._has_digests else stored_row(text, self._primary_key)
        return key, None if new is None else value
