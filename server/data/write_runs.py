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
_LISTED_KEYS: Final = re.compile(r"(?<=\.get_all\()([^,()]+)(?:, \1)+(?=\))")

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
        last_batches: by address, the query with a shorter list of keys that has followed its newest query.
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
    last_batches: dict[str, tuple[QueryId, Tally]] = field(default_factory=dict)
    deleted: int = 0
    changed: int = 0
    distinct: int = 0
    written_bytes: int = 0
    keys: set[int] = field(default_factory=set)
    is_emptied: bool = False
    has_left_rows: bool = True  # that its newest query found in the table
    is_resumed: bool = False  # from a former leader, which may have seen further addresses
    stored_rows: int = 0  # its rows when it was last stored for the next leader
    recorded: tuple[int, int] = (0, 0)  # its rows and queries in the newest finding that was proposed at once

    @property
    def rows(self) -> int:
        rows = self.distinct
        for _, tally in self.last_batches.values():
            rows += tally.all_distinct + len(tally.keys)
        return min(rows, self.total_rows)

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

    @property
    def is_exhausted(self) -> bool:
        """Whether nothing is left for another batch.

        A table counts as emptied a little early. With 1,010 rows, `limit(1000).delete()` does that, and yet the next
        batch deletes ten rows that the repair must include.
        """
        return self.is_emptied and not (self.is_batched and self.has_left_rows)

    def is_active(self, now_ms: int) -> bool:
        return 0 <= now_ms - self.last_ms < self.pause_ms

    def is_continued_by(self, tally: Tally, now_ms: int) -> bool:
        """A longer pause is allowed while the table shrinks, since each batch may take long to find its rows."""
        is_draining = 0 < 0.9 * self.deleted <= self.total_rows - tally.total_rows and not self.is_exhausted
        is_draining &= self.is_batched or self.deleted < MAX_BATCH_SHARE * self.total_rows
        is_close = self.is_active(now_ms) or (is_draining and 0 <= now_ms - self.last_ms < MAX_PAUSE_MS)
        return is_close and now_ms - self.time_ms < MAX_RUN_MS

    def ends_with(self, tally: Tally, address: str) -> bool:
        """Whether a small query is the last batch of a script, rather than ordinary work with the same text."""
        is_open = not self.is_exhausted and address in self.addresses and address not in self.remainders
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
    """The runs that a query may still join.

    Attributes:
        watched: for the key of each run, and each key that its last batch may have, the keys of those runs.
    """

    def __init__(self) -> None:
        self.watched: dict[RunKey, set[RunKey]] = {}
        self._key_count = 0

    def _insert(self, run: WriteRun) -> None:
        if run.key not in self:
            for key in _batch_keys(run.key):
                self.watched.setdefault(key, set()).add(run.key)
        self[run.key] = run

    def _remove(self, run: WriteRun) -> WriteRun:
        for key in _batch_keys(run.key):
            self.watched[key].remove(run.key)
            if not self.watched[key]:
                del self.watched[key]
        return self.pop(run.key)

    def add_last_batch(self, query: ClientQuery, query_id: QueryId, tally: Tally, now_ms: int) -> WriteRun | None:
        """Notes a query that ends a run with fewer keys than its other batches, and returns that run.

        Its text differs, so the run's ID does not cover it, and the repair names it separately. If the texts were made
        equal instead, that ID would also revert the application's write:

            40  get_all(..., ..., ...).delete()    the script
            41  get_all(...).delete()              the application; forgotten when 42 arrives
            42  get_all(..., ..., ...).delete()    the script
            43  get_all(..., ...).delete()         its last batch: `undo 40..42 43`
        """
        user, address = query.client
        own_key = (user, query.text, tally.table_id)
        for key in sorted(self.watched.get(own_key, set()) - {own_key}):
            run = self[key]
            if run.is_continued_by(tally, now_ms) and run.ends_with(tally, address):
                run.last_batches.setdefault(address, (query_id, tally))
            if address in run.last_batches and run.last_batches[address][1] is tally:
                run.is_emptied |= tally.is_emptying
                return run
        return None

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
        run.last_batches.pop(query.client[1], None)
        run.queries += 1
        run.unfinished += 1
        if len(run.addresses) < MAX_ADDRESSES:
            run.addresses[query.client[1]] = None
        if run.key not in self and len(self) >= MAX_RUNS:
            self._remove(min(self.values(), key=attrgetter("distinct")))
        self._insert(run)

    def add(self, query: ClientQuery, tally: Tally, now_ms: int) -> None:
        """Moves the rows of a tally to its run."""
        run, address = tally.run, query.client[1]
        assert run is not None
        if tally.is_large(query.text):
            run.remainders.discard(address)
            run.pause_ms = min(max(run.pause_ms, 3 * (now_ms - (run.last_ms or now_ms))), MAX_PAUSE_MS)
            run.last_ms = now_ms
            if run.key not in self:  # it expires during a long pause within a query
                self._insert(run)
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
        run.has_left_rows = tally.all_deleted < tally.total_rows
        tally.all_distinct += len(tally.keys)
        tally.deleted, tally.changed, tally.written_bytes, tally.keys = 0, 0, 0, set()

    def expire(self, now_ms: int) -> Iterator[WriteRun]:
        """Removes and yields the runs that no query can join any more."""
        for run in [run for run in self.values() if not 0 <= now_ms - run.last_ms < MAX_PAUSE_MS]:
            yield self._remove(run)
        self._key_count = sum(len(run.keys) for run in self.values())


def _batch_keys(key: RunKey) -> Iterator[RunKey]:
    """Yields a run's key, and that key with each shorter list of arguments of its `get_all`."""
    yield key
    user, text, table_id = key
    if listed := _LISTED_KEYS.search(text):
        arguments = listed[0].split(", ")
        for count in range(1, len(arguments)):
            yield user, text[: listed.start()] + ", ".join(arguments[:count]) + text[listed.end() :], table_id
