"""Answers what the server asks of the source's rows: where a range of keys ends, what is in it, single rows.

One rule: rows are read as the initial values of a feed. Only those come from a table's primary replica and are as new
as its feed of changes; plain reads may be older.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import closing
from itertools import count
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, enable_keepalive, r, read_rows
from rewinddb.migration.digest_queries import digest_query, rows_between
from rewinddb.migration.replication.worker.feeds import PERSISTENT_ERROR_DELAY_S, REOPEN_DELAY_S, SourceFeed
from rewinddb.migration.replication.worker.foreign_load import CountingTarget, ForeignLoad, total_queries
from rewinddb.migration.replication.worker.outbox import DocumentTooLarge, EventOutbox
from rewinddb.migration.replication.worker.pacing import ReadPacer
from rewinddb.migration.replication.worker.range_estimator import RangeEstimator
from rewinddb.migration.replication.worker.read_response import DIGESTS, ReadResponse
from rewinddb.model import datum as d
from rewinddb.model.errors import ReqlError as StoredError
from rewinddb.model.errors import RewindError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.os_calls import monotonic_seconds

log = logging.getLogger("rewinddb.backup")

Row = dict[str, Any]

RETHINKDB_CPU_SHARDS: Final = 8  # of a table; each may bring `max_batch_rows` to an answer


class RangeReader:
    """One question after the other, in a thread of its own.

    most_bytes_per_s: 0 for no limit. full_speed: whether the source's other clients are not to be spared.
    """

    def __init__(
        self,
        target: CountingTarget,
        feeds: Mapping[str, SourceFeed],
        outbox: EventOutbox,
        max_bytes_per_s: int,
        full_speed: bool,
    ) -> None:
        self._target = target
        self._feeds = feeds
        self._outbox = outbox
        self._is_held_back = False  # as the server was told last
        self._something = r.expr(1)  # a cheap query
        self._questions: queue.PriorityQueue[tuple[bool, int, Row]] = queue.PriorityQueue()
        self._numbers = count()
        self._strides: defaultdict[str, RangeEstimator] = defaultdict(RangeEstimator)  # by table
        self._wanted_rows = 0
        self._parts = RETHINKDB_CPU_SHARDS  # that the source's answers are made of
        self._connection: Any = None
        self._other_connection: Any = None  # where nothing needs to wait for what is read
        are_there: Callable[[], bool] | None = None
        if not full_speed:
            are_there = ForeignLoad(self._answered_queries, lambda: target.sent.total, monotonic_seconds).is_present
            are_there()
        self._pace = ReadPacer(
            self._ask_something, outbox.settle, are_there, max_bytes_per_s, monotonic_seconds, time.sleep
        )
        threading.Thread(target=self._run, name="read ranges", daemon=True).start()

    def ask(self, question: Row) -> None:
        """{"ask": "measure", "range" or "rows", "table", "feed", ...}; the answer goes to the server.

        Answers come in the order of the questions, but those to "measure" first: the server needs them to ask on.
        """
        self._questions.put((question["ask"] != "measure", next(self._numbers), question))

    def _run(self) -> None:
        while True:
            _, _, question = self._questions.get()
            feed = self._feeds.get(question["table"])
            if feed is None or feed.number != question["feed"]:
                continue  # the server knows by now, or will soon, that this feed has ended
            try:
                self._answer(question, feed)
            except Exception as error:  # a thread that ends unheard would leave the table out of step for good
                is_hopeless = isinstance(error, DocumentTooLarge)
                self._outbox.tell("unread", table=question["table"], feed=question["feed"], why=_error_message(error))
                if self._connection is not None:
                    self._connection.close(noreply_wait=False)
                self._strides[question["table"]].fail()
                feed.restart(PERSISTENT_ERROR_DELAY_S if is_hopeless else REOPEN_DELAY_S)

    def _answer(self, question: Row, feed: SourceFeed) -> None:
        if self._connection is None or not self._connection.is_open():
            self._connection = self._target.connect()
            enable_keepalive(self._connection)
        about = {name: question[name] for name in ("table", "feed", "is_comparison")}
        table, key = feed.query(), feed.table["primary_key"]
        if question["ask"] == "measure":
            self._outbox.tell("measured", **about, **self._measure(table, key, question))
            return
        if question["ask"] == "rows":
            part = table.get_all(*map(r.expr, question["keys"]))
        else:
            part = rows_between(table, question["after"], question["upto"])
        if question["ask"] == DIGESTS:
            part = digest_query(part, key)
        feed_of_part = part.changes(include_initial=True, include_states=True)
        self._something = table.get(_probe_key(question))
        self._pace.begin()
        options = {}
        if (little := self._pace.max_batch_rows) is not None:
            options["max_batch_rows"] = max(little // self._parts, 1)
        if (max_bytes := self._pace.max_batch_bytes) is not None:
            options["max_batch_bytes"] = max_bytes
        rows = largest = 0
        answer = ReadResponse(self._outbox, about, key, question["ask"])
        with closing(read_rows(self._connection, feed_of_part, options)) as batches:
            for batch in batches:
                rows += len(batch)
                largest = max(largest, len(batch))
                if answer.add(batch):
                    break
                self._pace.after_batch(sum(map(len, batch)))
                self._tell_pace()
        if little is not None and rows > 2 * RETHINKDB_CPU_SHARDS * little:
            self._parts = max(largest // options["max_batch_rows"], 1)
        if question["ask"] != "rows" and question["upto"] is not None:
            self._strides[question["table"]].read(rows, self._wanted_rows)
        self._outbox.tell("answered", **about)

    def _measure(self, table: Any, key: str, question: Row) -> Row:
        """A row that is picked by its place costs RethinkDB a third of what an array of keys does."""
        after, rows = question["after"], question["rows"]
        stride = self._strides[question["table"]]
        self._wanted_rows = rows
        if (guess := stride.guess(after)) is not None:
            return {"rows": rows, "last": primary_key_bytes(d.canonical(guess)).hex()}
        rest = rows_between(table, after, None)
        last = rest.order_by(index=key).nth(rows - 1)[key].default(None).run(self._connection, **RAW_FORMATS)
        if last is None:
            return {"rows": rest.count().run(self._connection), "last": None}
        stride.measured(after, last)
        return {"rows": rows, "last": primary_key_bytes(d.canonical(last)).hex()}

    def _tell_pace(self) -> None:
        """So that users see why a copy takes its time."""
        if self._pace.is_throttled != self._is_held_back:
            self._is_held_back = self._pace.is_throttled
            self._outbox.tell("pace", is_held_back=self._is_held_back)

    def _ask_something(self) -> None:
        self._something.run(self._other())

    def _answered_queries(self) -> int | None:
        return total_queries(self._other())

    def _other(self) -> Any:
        if self._other_connection is None or not self._other_connection.is_open():
            self._other_connection = self._target.connect()
            enable_keepalive(self._other_connection)
            self._something.run(self._other_connection)  # the first answer takes longer than the others
        return self._other_connection


def _probe_key(question: Row) -> Any:
    """One of the keys that are asked for, or next to them: on the same server."""
    if question["ask"] == "rows":
        return r.expr(question["keys"][0])
    key = question["after"] if question["upto"] is None else question["upto"]
    return r.expr(0 if key is None else key)


def _error_message(error: Exception) -> str:
    if isinstance(error, DocumentTooLarge):
        return str(error)
    if isinstance(error, ReqlError | RewindError | StoredError):
        return str(error.message)
    log.error("reading a table of the source failed", exc_info=error)
    return f"{type(error).__name__}: {error}"
