"""What a source tells of the rows that were asked for, on its way to the server.

One rule: of each key, what came last is told last. Only the newest version of a row that waits here is told at all.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from rewinddb.migration.replication.worker.feed_event import RawFeedEvent, decode_event
from rewinddb.migration.replication.worker.outbox import BLOCK_BYTES, CHUNK_ROWS, EventOutbox, stored_row
from rewinddb.model import datum as d
from rewinddb.model.errors import RewindError
from rewinddb.model.row_digests import parse_key_digest

RANGE: Final = "range"
DIGESTS: Final = "digests"


class ReadResponse:
    """To one question. about: the fields of all its events. kind: what was asked for; a RANGE is told in blocks."""

    def __init__(self, outbox: EventOutbox, about: dict[str, Any], primary_key: str, kind: str) -> None:
        self._outbox = outbox
        self._about = about
        self._primary_key = primary_key
        self._kind = kind
        self._told: list[tuple[bytes, bytes | None]] = []
        self._block: dict[bytes, bytes] = {}
        self._block_bytes = 0

    def add(self, batch: Iterable[bytes]) -> bool:
        """Takes a batch of feed events. Whether it was the last one; then all is told."""
        events = [decode_event(text) for text in batch]
        if dropped := next((event.error for event in events if event.error), ""):
            raise RewindError(f"The source dropped changes: {dropped}")
        is_over = any(event.state == "ready" for event in events)
        told = [self._decode(event) for event in events if not event.state]
        if self._kind == RANGE:
            self._gather(told)
        else:
            self._told += told
        if is_over or len(self._told) >= CHUNK_ROWS or self._block_bytes >= BLOCK_BYTES:
            self._outbox.send("told", self._told, **self._about)
            self._outbox.send_rows(self._block, **self._about)
            self._told, self._block, self._block_bytes = [], {}, 0
        return is_over

    def _gather(self, told: Iterable[tuple[bytes, bytes | None]]) -> None:
        block = self._block
        for key, row in told:
            if row is None:
                block.pop(key, None)
                self._told.append((key, None))
            else:
                block[key] = row
                self._block_bytes += len(row)

    def _decode(self, event: RawFeedEvent) -> tuple[bytes, bytes | None]:
        """A key and its row or digest; None if it was deleted while it was read."""
        new = event.new
        text = event.old if new is None else new
        assert text is not None
        is_digest = self._kind == DIGESTS
        key, value = parse_key_digest(d.parse_json(text)) if is_digest else stored_row(text, self._primary_key)
        return key, None if new is None else value
