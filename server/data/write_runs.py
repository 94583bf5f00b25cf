"""Adds up the queries of one user, text and table that follow each other closely.

A script that empties a table with `limit(1000).delete()` is one accident, although none of its queries is large. A
query of a few rows joins no run, so ordinary traffic adds up to nothing. The exception is such a script's last batch.

Only the leader keeps runs, and their number and their keys are bounded.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter, itemgetter
from typing import Final

from rewinddb.model.effect import DELETE_ROW
from rewinddb.model.effect_types import RawEffect
from rewinddb.model.origin import ClientQuery, QueryId

MIN_QUERY_ROWS: Final = 20
PAUSE_MS: Final = 5000  # ends a run, unless it has had pauses of a third as long
MAX_PAUSE_MS: Final = 60_000
MAX_RUN_MS: Final = 86_400_000  # so that steady traffic becomes routine
MAX_BATCH_SHARE: Final = 0.25  # of its table; a query that deletes more is not the first of many
EMPTIED_SHARE: Final = 0.99  # other clients may delete a few rows meanwhile
MAX_RUNS: Final = 1000
MAX_ADDRESSES: Final = 100
MAX_KEYS: Final = 100_000  # 8 MB for each run; a later row counts each time that it is written
MAX_TOTAL_KEYS: Final = 400_000

_TRUNCATION: Final = re.compile(r'table\("[^"]*"\)\.delete\(\)$')

RunKey = tuple[str, str, int]
"""(user, query text, table ID)"""


@dataclass(slots=True)
class WriteRun:
    """The existing rows of one table that consecutive queries have written.

    Attributes:
        total_rows, time_ms: the size of the table at the first write, and the time of that.
        founder: the query that began it. An overlapping one may turn out to be the `first`.
        last_entry: the entry in which its newest query began.
        unfinished: the number of its queries that are not known to have ended.
        remainders: the addresses whose newest query in it wrote only a few rows.
        keys: hashes of the first ones, since a row may be written many times.
    """

    key: RunKey
    name: str
    total_rows: int
    time_ms: int
    founder: QueryId
    first: QueryId
    is_worth_keeping: bool
    last_entry: int = 0
    last_ms: int = 0
    pause_ms: int = PAUSE_MS
    queries: int = 0
    unfinished: int = 0
    addresses: dict[str, None] = field(default_factory=dict)
    remainders: set[str] = field(default_factory=set)
    deleted: int = 0
    changed: int = 0
    distinct: int = 0
    written_bytes: int = 0
    keys: set[int] = field(default_factory=set)
    is_emptied: bool = False
    is_resumed: bool = False  # from a former leader, which may have seen further addresses
    stored_rows: int = 0  # its rows when it was last stored for the next leader
    recorded: tuple[int, int] = (0, 0)  # its rows and queries in the newest finding that was proposed at once

    @property
    def rows(self) -> int:
        return min(self.distinct, self.total_rows)

    @property
    def selection(self) -> QueryId:
        """The ID for its undo. The same text may also run in another database, so a range names the table."""
        if self.queries == 1:
            return self.first
        return self.first._replace(
            last=self.last_entry, tables=self.key[2:], has_all_addresses=len(self.addresses) > 1 or self.is_resumed
        )

    @property
    def is_batched(self) -> bool:
        return self.queries > 1 or ".limit(" in self.key[1]

    def is_active(self, now_ms: int) -> bool:
        return 0 <= now_ms - self.last_ms < self.pause_ms

    def is_continued_by(self, tally: Tally, now_ms: int) -> bool:
        """A longer pause is allowed while the table shrinks, since each batch may take long to find its rows."""
        is_draining = 0 < 0.9 * self.deleted <= self.total_rows - tally.total_rows and not self.is_emptied
        is_draining &= self.is_batched or self.deleted < MAX_BATCH_SHARE * self.total_rows
        is_close = self.is_active(now_ms) or (is_draining and 0 <= now_ms - self.last_ms < MAX_PAUSE_MS)
        return is_close and now_ms - self.time_ms < MAX_RUN_MS

    def ends_with(self, tally: Tally, address: str) -> bool:
        """Whether a small query is the last batch of a script, rather than ordinary work with the same text."""
        is_open = not self.is_emptied and address in self.addresses and address not in self.remainders
        return is_open and (self.is_batched or tally.is_emptying)


@dataclass(slots=True)
class Tally:
    """The existing rows of one table that one query has written, and that are not in its `run` yet.

    Attributes:
        total_rows: the size of the table at the query's first write.
        all_deleted, all_distinct: these include the rows that are in the run.
    """

    table_id: int
    total_rows: int
    deleted: int = 0
    changed: int = 0
    written_bytes: int = 0
    keys: set[int] = field(default_factory=set)
    all_deleted: int = 0
    all_distinct: int = 0
    run: WriteRun | None = None
    is_finished: bool = False

    @property
    def is_emptying(self) -> bool:
        return self.all_deleted >= max(EMPTIED_SHARE * self.total_rows, 1)

    def is_large(self, text: str) -> bool:
        """A `delete` without any condition counts however small its table is."""
        return self.all_distinct + len(self.keys) >= MIN_QUERY_ROWS or (
            self.is_emptying and bool(_TRUNCATION.search(text))
        )

    def add(self, effects: Sequence[RawEffect]) -> None:
        deleted = list(map(itemgetter(0), effects)).count(DELETE_ROW)
        self.deleted += deleted
        self.all_deleted += deleted
        self.changed += len(effects) - deleted
        if not deleted:
            self.written_bytes += sum(map(len, map(itemgetter(3), effects)))
        self.keys.update(map(hash, map(itemgetter(2), effects)))


class WriteRuns(dict[RunKey, WriteRun]):
    """The runs that a query may still join."""

    _key_count = 0

    def joined_by(self, query: ClientQuery, tally: Tally, now_ms: int) -> WriteRun | None:
        """Returns the run that a query continues, if any."""
        user, address = query.client
        run = self.get((user, query.text, tally.table_id))
        if run is None or not run.is_continued_by(tally, now_ms):
            return None
        return run if tally.is_large(query.text) or run.ends_with(tally, address) else None

    def join(self, run: WriteRun, query: ClientQuery, query_id: QueryId, tally: Tally) -> None:
        tally.run = run
        run.first, run.last_entry = min(run.first, query_id), max(run.last_entry, query_id.entry)
        run.queries += 1
        run.unfinished += 1
        if len(run.addresses) < MAX_ADDRESSES:
            run.addresses[query.client[1]] = None
        if run.key not in self and len(self) >= MAX_RUNS:
            del self[min(self.values(), key=attrgetter("distinct")).key]
        self[run.key] = run

    def add(self, query: ClientQuery, tally: Tally, now_ms: int) -> None:
        """Moves the rows of a tally to its run."""
        run, address = tally.run, query.client[1]
        assert run is not None
        if tally.is_large(query.text):
            run.remainders.discard(address)
            run.pause_ms = min(max(run.pause_ms, 3 * (now_ms - (run.last_ms or now_ms))), MAX_PAUSE_MS)
            run.last_ms = now_ms
            self.setdefault(run.key, run)  # it expires during a long pause within a query
        elif address in run.addresses:
            run.remainders.add(address)
        fresh = tally.keys - run.keys
        if len(run.keys) < MAX_KEYS and self._key_count < MAX_TOTAL_KEYS:
            run.keys |= fresh
            self._key_count += len(fresh)
        run.distinct += len(fresh)
        run.deleted += tally.deleted
        run.changed += tally.changed
        run.written_bytes += tally.written_bytes
        run.is_emptied |= tally.is_emptying
        tally.all_distinct += len(tally.keys)
        tally.deleted, tally.changed, tally.written_bytes, tally.keys = 0, 0, 0, set()

    def expire(self, now_ms: int) -> Iterator[WriteRun]:
        """Removes and yields the runs that no query can join any more."""
        for run in [run for run in self.values() if not 0 <= now_ms - run.last_ms < MAX_PAUSE_MS]:
            yield self.pop(run.key)
        self._key_count = sum(len(run.keys) for run in self.values())
