"""Adds up the queries of one user, text and table that follow each other closely.

A script that empties a table with `limit(1000).delete()` is one accident, although none of its queries is large. A
*batch* is a query of at least MIN_QUERY_ROWS rows. Only a batch begins or prolongs a run, and `write_loops` adds up the
others. A connection that has sent a batch belongs to the script, and so do its smaller queries.

Invariant: a run counts the queries that its IDs select, whoever sent them. A range selects by text and address:

    entry  connection  rows
    40     script      100    ┐
    41     other         2    │ 40..43 selects it too, so it is counted, and `may_include_correct` is true
    42     script      100    │
    43     script        7    ┘
    44     other         2      is `skipped` unless the script goes on, so `may_miss_wrong` is true

Only the leader keeps runs.
"""

from dataclasses import dataclass, field
from typing import Final

from rewinddb.model.log.origin import Connection, QueryId

MIN_QUERY_ROWS: Final = 20
PAUSE_MS: Final = 5000  # ends a run, unless it has had pauses of a third as long
MAX_PAUSE_MS: Final = 60_000
MAX_RUN_MS: Final = 86_400_000  # so that steady traffic becomes routine
EMPTIED_SHARE: Final = 0.99  # other clients may delete a few rows meanwhile
MAX_CONNECTIONS: Final = 1000
MAX_KEYS: Final = 100_000  # 8 MB for each run; a later row counts each time that it is written


@dataclass(slots=True)
class Counts:
    """What some queries have written to one table.

    Attributes:
        deleted, changed: writes to existing rows. `rows` counts each such row once, by the hashes in `keys`.
        span: the IDs of the oldest and the newest query.
        sizes: the rows of the largest query of each connection.
    """

    queries: int = 0
    inserted: int = 0
    deleted: int = 0
    changed: int = 0
    rows: int = 0
    written_bytes: int = 0
    span: tuple[QueryId, ...] = ()
    keys: set[int] = field(default_factory=set)
    sizes: dict[Connection, int] = field(default_factory=dict)

    def add(self, other: Counts) -> None:
        self.queries += other.queries
        self.inserted += other.inserted
        self.deleted += other.deleted
        self.changed += other.changed
        self.rows += other.rows - len(self.keys & other.keys)
        self.written_bytes += other.written_bytes
        if ids := self.span + other.span:
            self.span = min(ids), max(ids)
        if len(self.keys) < MAX_KEYS:
            self.keys |= other.keys
        for connection, size in other.sizes.items():
            if size > self.sizes.get(connection, 0) and len(self.sizes) < MAX_CONNECTIONS:
                self.sizes[connection] = size


@dataclass(slots=True)
class Tally:
    """What one query has written to one table.

    Attributes:
        total_rows, time_ms: the size of the table at the query's first write, and the time of that.
        predecessors: the queries of the same statement before it, since the last long pause.
        fresh: the part of `counts` that its `run` lacks. Until it has one, they are the same object.
    """

    total_rows: int
    time_ms: int
    predecessors: int
    counts: Counts
    fresh: Counts
    rows_left: int  # in the table after its newest write
    run: WriteRun | None = None
    is_batch: bool = False
    is_finished: bool = False

    @property
    def is_emptying(self) -> bool:
        return self.counts.deleted >= max(EMPTIED_SHARE * self.total_rows, 1)


@dataclass(slots=True)
class WriteRun:
    """Consecutive queries with one text, and the IDs that select them.

    Attributes:
        total_rows, time_ms: the size of the table at the first write, and the time of that.
        founder: the query that began it. An overlapping one may turn out to be the first of the `selection`.
        counts, skipped: the queries that `selection` covers, and by address those that it does not.
        last_batches: by connection, the query with a shorter list of keys that followed its newest batch.
        senders: the connections that have sent a batch.
        fewest_rows: the smallest size that the table has had since.
        unseen: the founder's `predecessors` that have not joined, as those of concurrent workers soon do.
        has_neighbors: a similar write outside the selection may belong to the script.
        is_resumed: it was begun by a former leader, which knew more about it.
    """

    table_id: int
    text: str
    total_rows: int
    time_ms: int
    founder: QueryId
    selection: QueryId
    addresses: dict[str, None]
    fewest_rows: int
    last_ms: int
    counts: Counts = field(default_factory=Counts)
    skipped: dict[str, Counts] = field(default_factory=dict)
    last_batches: dict[Connection, tuple[QueryId, Counts]] = field(default_factory=dict)
    senders: set[Connection] = field(default_factory=set)
    unseen: int = 0
    batches: int = 0
    unfinished: int = 0  # batches that are not known to have ended
    pause_ms: int = PAUSE_MS
    is_emptied: bool = False
    has_neighbors: bool = False
    is_resumed: bool = False

    @property
    def loss(self) -> int:
        """The rows that are changed, or missing from the table. A queue loses nothing while its producers keep up."""
        counts = self.counts
        return counts.rows if counts.changed else min(counts.rows, self.total_rows - self.fewest_rows)

    @property
    def is_steady(self) -> bool:
        """Whether it looks like ordinary traffic, which returns to its rows or replaces those that it deletes."""
        counts = self.counts
        tolerance = min(self.loss, MAX_KEYS) / 20 if counts.changed else self.loss / 4
        return self.batches > 1 and counts.changed + counts.deleted - self.loss > tolerance

    @property
    def may_miss_wrong(self) -> bool:
        return self.has_neighbors or bool(self.skipped) or self.unseen > 0

    @property
    def may_include_correct(self) -> bool:
        """Whether its queries may be more than one script, whose connections would all send batches of one size."""
        queries, sizes = self.counts.queries, self.counts.sizes.values()
        is_uneven = min(sizes) < max(MIN_QUERY_ROWS, max(sizes) / 2) or len(sizes) == MAX_CONNECTIONS
        is_mostly_one_query = max(sizes) > 0.8 * (self.counts.rows + self.counts.inserted)
        is_amid_traffic = self.may_miss_wrong and queries + len(self.last_batches) > self.batches
        may_cover_unseen = self.unseen > 0 and self.selection[:2] < self.founder[:2]
        is_mixed = is_uneven or is_mostly_one_query or is_amid_traffic or may_cover_unseen or self.is_steady
        return self.is_resumed or (queries > 1 and is_mixed)

    def is_active(self, now_ms: int) -> bool:
        return 0 <= now_ms - self.last_ms < self.pause_ms

    def is_open(self, table_rows: int, now_ms: int) -> bool:
        """A longer pause is allowed while the table shrinks, since each batch may take long to find its rows."""
        deleted = self.counts.deleted
        is_draining = self.fewest_rows > 0 and 0 < 0.9 * deleted <= self.total_rows - table_rows
        is_close = self.is_active(now_ms) or (is_draining and self.is_loop and now_ms - self.last_ms < MAX_PAUSE_MS)
        return is_close and now_ms - self.time_ms < MAX_RUN_MS

    @property
    def is_loop(self) -> bool:
        """One query that deletes a quarter of its table is not the first of many, unless it has a limit."""
        return self.batches > 1 or ".limit(" in self.text or 4 * self.counts.rows < self.total_rows

    def _may_be_script(self, connection: Connection) -> bool:
        """A script that connects for each batch is known only by its address."""
        reconnects = len(self.senders) >= min(max(self.batches, 2), MAX_CONNECTIONS)
        return connection in self.senders or (reconnects and connection[0] in self.addresses)

    def _is_continued_by(self, connection: Connection, tally: Tally) -> bool:
        """Judges a query that is no batch."""
        return self._may_be_script(connection) and self.fewest_rows > 0 and (self.is_loop or tally.is_emptying)

    def add_batch(self, connection: Connection) -> None:
        """Notes that a query has become a batch."""
        self.batches, self.unfinished = self.batches + 1, self.unfinished + 1
        if len(self.senders) < MAX_CONNECTIONS:
            self.senders.add(connection)
        if self.last_batches.pop(connection, None):  # it was not the last one, and may be the application's
            self.has_neighbors = True

    def add(self, query: QueryId, connection: Connection, tally: Tally, now_ms: int) -> None:
        """Takes the fresh rows of a query with the run's text."""
        address, fresh = connection[0], tally.fresh
        fresh.span, fresh.sizes = (query,), {connection: tally.counts.rows + tally.counts.inserted}
        if fresh.queries and query < self.founder:
            self.unseen -= 1
            self.total_rows, self.time_ms = max(self.total_rows, tally.total_rows), min(self.time_ms, tally.time_ms)
        if tally.is_batch and fresh.rows:
            self.pause_ms = min(max(self.pause_ms, 3 * (now_ms - self.last_ms)), MAX_PAUSE_MS)
            self.last_ms = now_ms
        if not self._selects(query, address) and (tally.is_batch or self._is_continued_by(connection, tally)):
            self._extend(query, address)
        if self._selects(query, address):
            self.counts.add(fresh)
            self._note_size(tally)
        elif address in self.skipped or len(self.skipped) < MAX_CONNECTIONS:
            self.skipped.setdefault(address, Counts()).add(fresh)
        tally.fresh = Counts()

    def add_variant(self, query: QueryId, connection: Connection, text: str, tally: Tally, now_ms: int) -> bool:
        """Notes a query whose `get_all` has another number of keys. Returns whether it is a last batch."""
        is_shorter = len(text) < len(self.text) and self.is_open(tally.total_rows, now_ms)
        if is_shorter and connection in self.senders and self._is_continued_by(connection, tally):
            self.last_batches.setdefault(connection, (query, tally.counts))
        if connection in self.last_batches and self.last_batches[connection][0] == query:
            self._note_size(tally)
            return True
        self.has_neighbors |= self._may_be_script(connection)
        return False

    def _note_size(self, tally: Tally) -> None:
        self.fewest_rows = min(self.fewest_rows, tally.rows_left)
        self.is_emptied |= tally.is_emptying

    def _selects(self, query: QueryId, address: str) -> bool:
        return self.selection.covers(query) and (self.selection.has_all_addresses or address in self.addresses)

    def _extend(self, query: QueryId, address: str) -> None:
        """Extends the range to a query, and thus to the skipped ones."""
        if len(self.addresses) < 2:  # a range has one address or all
            self.addresses[address] = None
        has_all_addresses = len(self.addresses) > 1 or self.is_resumed
        for one in [one for one in self.skipped if has_all_addresses or one == address]:
            self.counts.add(self.skipped.pop(one))
        ids = [one[:2] for one in (self.selection, query, *self.counts.span)]
        first, last = min(ids), max(ids)[0]
        # The same text may also run in another database, so a range names the table.
        self.selection = QueryId(*first, last, tables=(self.table_id,), has_all_addresses=has_all_addresses)
