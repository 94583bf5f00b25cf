"""Runs the server's reads on the source: range ends, ranges of rows or digests, and single rows.

Rows are read as the initial values of a changefeed. Only those come from the primary replica and are as new as the
table's feed; a plain read may be older.
"""

import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from itertools import count
from typing import Any, Final

from rewinddb.dump.driver_client import RAW_FORMATS, r, read_rows
from rewinddb.dump.invalid_text import InvalidText
from rewinddb.migration.digest_queries import digest_query, rows_between, rows_with_keys
from rewinddb.migration.replication.worker import messages
from rewinddb.migration.replication.worker.event_repair import EventRepair
from rewinddb.migration.replication.worker.feeds import SourceFeed, describe_error
from rewinddb.migration.replication.worker.foreign_load import CountingTarget, ForeignLoad, total_queries
from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd, ReadItem, ReadRange
from rewinddb.migration.replication.worker.outbox import (
    BLOCK_BYTES,
    CHUNK_ROWS,
    DocumentTooLarge,
    EventOutbox,
    RawFeedEvent,
    decode_event,
    stored_row,
)
from rewinddb.migration.replication.worker.pacing import ReadPacer
from rewinddb.migration.replication.worker.range_estimator import RangeEstimator
from rewinddb.migration.row_digests import parse_key_digest
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.operating_system.os_calls import monotonic_seconds

RETHINKDB_CPU_SHARDS: Final = 8  # per table; each may contribute `max_batch_rows` to a batch


class ReadResponse:
    """Turns the response to one ReadRange or FetchRows into events. Whole ranges are sent in packed blocks.

    The last event for a key always carries its newest version. Older versions that are still buffered are dropped.
    """

    def __init__(self, outbox: EventOutbox, read: messages.Read, primary_key: str) -> None:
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


class RangeReader:
    """Runs one read at a time, in a thread of its own.

    Args:
        feeds: The open feeds, by table ID.
        max_bytes_per_s: The rate limit, or 0 for none.
        full_speed: Disables throttling for the source's other clients.
    """

    def __init__(
        self,
        target: CountingTarget,
        feeds: Mapping[str, SourceFeed],
        outbox: EventOutbox,
        *,
        max_bytes_per_s: int,
        full_speed: bool,
    ) -> None:
        self._target = target
        self._feeds = feeds
        self._outbox = outbox
        self._is_throttled = False  # as last reported
        self._probe_query = r.expr(1)
        self._reads: queue.PriorityQueue[tuple[bool, int, messages.Read]] = queue.PriorityQueue()
        self._numbers = count()
        self._estimators: defaultdict[str, RangeEstimator] = defaultdict(RangeEstimator)  # by table
        self._range_rows = 0
        self._cpu_shards = RETHINKDB_CPU_SHARDS  # corrected from the observed batch sizes
        self._connection: Any = None
        self._side_connection: Any = None  # for probes, which must not queue behind a read
        has_foreign_load: Callable[[], bool] | None = None
        if not full_speed:
            load = ForeignLoad(lambda: total_queries(self._side()), lambda: target.sent.total, monotonic_seconds)
            has_foreign_load = load.is_present
            has_foreign_load()  # takes the first sample
        self._pacer = ReadPacer(
            self._probe, outbox.drain, has_foreign_load, max_bytes_per_s, monotonic_seconds, time.sleep
        )
        threading.Thread(target=self._run, name="read ranges", daemon=True).start()

    def submit(self, read: messages.Read) -> None:
        """Reads run in order, except that FindRangeEnd goes first, because the server's next request depends on it."""
        self._reads.put((not isinstance(read.request, FindRangeEnd), next(self._numbers), read))

    def _run(self) -> None:
        while True:
            _, _, read = self._reads.get()
            feed = self._feeds.get(read.table)
            if feed is None or feed.number != read.feed:
                continue  # the server is notified separately that this feed has ended
            try:
                if self._connection is None or not self._connection.is_open():
                    self._connection = self._target.connect()
                if isinstance(read.request, FindRangeEnd):
                    rows, last = self._find_range_end(read.request, feed)
                    self._outbox.send(messages.RangeEnd(read.table, read.feed, read.is_comparison, rows, last))
                else:
                    self._read_rows(read, read.request, feed)
                    self._outbox.send(messages.ReadComplete(read.table, read.feed, read.is_comparison))
            except Exception as error:  # if this thread died, the table would stay out of sync unnoticed
                self._outbox.send(messages.ReadFailed(read.table, read.feed, describe_error(error)))
                if self._connection is not None:
                    self._connection.close(noreply_wait=False)
                self._estimators[read.table].fail()
                feed.restart(isinstance(error, DocumentTooLarge | InvalidText))

    def _read_rows(self, read: messages.Read, request: ReadRange | FetchRows, feed: SourceFeed) -> None:
        table, primary_key = feed.query(), feed.table.primary_key
        if isinstance(request, FetchRows):
            query, nearby_key = rows_with_keys(table, request.keys), request.keys[0]
        else:
            query, nearby_key = rows_between(table, request.after, request.upto), request.upto or request.after or b""
            if not request.is_whole:
                query = digest_query(query, primary_key)
        self._probe_query = table.get(r.expr(key_from_bytes(nearby_key) if nearby_key else 0))  # on the same server
        self._pacer.begin(read.full_speed)
        options = {}
        if (max_rows := self._pacer.max_batch_rows) is not None:
            options["max_batch_rows"] = max(max_rows // self._cpu_shards, 1)
        if (max_bytes := self._pacer.max_batch_bytes) is not None:
            options["max_batch_bytes"] = max_bytes
        rows = largest = 0
        reported_s = monotonic_seconds()
        response = ReadResponse(self._outbox, read, primary_key)
        initial_values = query.changes(include_initial=True, include_states=True)
        repair = EventRepair(feed.table, self._outbox.send)
        with closing(read_rows(self._connection, initial_values, options, repair)) as batches:
            for batch in batches:
                rows += len(batch)
                largest = max(largest, len(batch))
                if response.add(batch):
                    break
                if not read.is_comparison and monotonic_seconds() - reported_s >= messages.RECEIVING_INTERVAL_S:
                    reported_s = monotonic_seconds()
                    self._outbox.send(messages.Receiving(read.table, read.feed, is_scan=True))
                self._pacer.after_batch(sum(map(len, batch)))
                if self._pacer.is_throttled != self._is_throttled:
                    self._is_throttled = self._pacer.is_throttled
                    self._outbox.send(messages.ThrottleChanged(self._is_throttled))
        if max_rows is not None and rows > 2 * RETHINKDB_CPU_SHARDS * max_rows:
            self._cpu_shards = max(largest // options["max_batch_rows"], 1)
        if isinstance(request, ReadRange) and request.upto is not None:
            self._estimators[read.table].read(rows, self._range_rows)

    def _find_range_end(self, request: FindRangeEnd, feed: SourceFeed) -> tuple[int, bytes | None]:
        """Returns the row count and the last key. `nth` costs RethinkDB a third of what an array of the keys does."""
        after = None if request.after is None else key_from_bytes(request.after)
        estimator, key = self._estimators[feed.table.id], feed.table.primary_key
        self._range_rows = request.rows
        if (last := estimator.guess(after)) is None:
            rest = rows_between(feed.query(), request.after, None)
            last_key = rest.order_by(index=key).nth(request.rows - 1)[key].default(None)
            last = last_key.run(self._connection, **RAW_FORMATS)
            if last is None:
                return rest.count().run(self._connection), None
            estimator.measured(after, last)
        return request.rows, primary_key_bytes(d.canonical(last))

    def _probe(self) -> None:
        with suppress(UnicodeDecodeError):  # only the time of the response matters
            self._probe_query.run(self._side())

    def _side(self) -> Any:
        if self._side_connection is None or not self._side_connection.is_open():
            self._side_connection = self._target.connect()
            self._probe()  # the first response is slower than later ones
        return self._side_connection
