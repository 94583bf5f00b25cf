"""Runs atomic queries on the leader, with optimistic concurrency control.

Invariant: an atomic query is one log entry or none. It is proposed only if all that it read is unchanged at the end of
the log, and no fiber runs between that check and the proposal. It is therefore serializable at its entry, also against
plain writes. A query that writes nothing is serializable at its snapshot, and is answered once that is committed.

Validation alone would starve a long query beside short writes. After FREE_ATTEMPTS conflicts, a query therefore
reserves the tables that it has read, and writes to them wait. Only one query holds a reservation at a time, so there is
no deadlock. Reservations serve progress only: safety never depends on them.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock, MonotonicSeconds
from rewinddb.model.errors import NotLeader, ReqlError, transient_failure
from rewinddb.model.features import ATOMIC_QUERIES
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.log.effect import Effect, written_tables
from rewinddb.model.log.origin import WritingQuery
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.atomic import AtomicAbort
from rewinddb.reql.context.commit import JobEffects, Subscribe
from rewinddb.reql.context.data import WritableData
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.reql.context.row_reservations import RowReservations
from rewinddb.server.data.attempt import AtomicLimits, Attempt, Conflict, limit_exceeded
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.data.leadership import Leader, Leadership
from rewinddb.server.data.log_snapshot import LogSnapshot
from rewinddb.server.data.ports import FiberWaiter, LiveRows
from rewinddb.server.data.read_set import ForeignWrite, ReadSet
from rewinddb.storage.pending_writes import PendingWrites
from rewinddb.storage.sindex import entry_keys

FREE_ATTEMPTS: Final = 2  # before a query reserves its tables
MAX_ATTEMPTS: Final = 10
IDLE_WEIGHT: Final = 1 / 3  # see `attempt_seconds`


Propose = Callable[[list[Effect], str, WritingQuery, int, JobEffects | None], Subscribe | None]
"""See `CommitGate.commit_attempt`."""

CommitCheck = Callable[[Attempt, list[Effect]], None]
"""Checks a constraint on an attempt's net effects, and raises ReqlError to abort the query.

It may yield. Its reads of the attempt show the query's writes, and are validated like those of the query.
"""


def attempt_seconds() -> MonotonicSeconds:
    """The clock of the time limit. Time in which the reactor thread gets no CPU counts only with IDLE_WEIGHT.

    A busy host then does not fail queries that are well within the limit, and one that only waits still ends.
    """
    return MonotonicSeconds(IDLE_WEIGHT * monotonic_seconds() + (1 - IDLE_WEIGHT) * time.thread_time())


@dataclass(slots=True)
class AtomicCounters:
    """Totals since the server started. A conflict ends an attempt, and an abort ends a query."""

    attempts: int = 0
    conflicts: int = 0
    aborts: int = 0
    reservations: int = 0


class _Run:
    """The state of one atomic query across its attempts. `deadline_s` is infinite while it waits for others."""

    __slots__ = ("deadline_s", "fiber", "leadership")

    leadership: Leadership  # under which its last attempt began

    def __init__(self, fiber: Any) -> None:
        self.fiber = fiber
        self.deadline_s = inf


@dataclass(eq=False, repr=False)
class Transactions:
    """The atomic queries of one server.

    Attributes:
        running: The attempts that must learn of every write through `before_write`.
        reserved_tables: The commit gate holds back writes to these tables.
        row_reservations: The rows that long plain writes have reserved.
        commit_checks: Run for every attempt that has writes.
    """

    leader: Leader
    rows: LiveRows
    pending: PendingWrites
    fibers: FiberWaiter
    limits: AtomicLimits
    seconds: MonotonicClock

    def __post_init__(self) -> None:
        self.counters = AtomicCounters()
        self.running: dict[Attempt, _Run] = {}
        self.reserved_tables: set[int] = set()
        self.row_reservations = RowReservations()
        self.commit_checks: list[CommitCheck] = []
        self._entries_of = IndexEntries(self.rows.catalog).of
        self._reservation = CatalogLock(self.fibers)
        self._holder: _Run | None = None
        self._blocked: list[DoneCallback] = []  # writers that wait for the reservation to end

    def run[T](
        self, execute: Callable[[WritableData], T], may_write: bool, propose: Propose
    ) -> tuple[T, Subscribe | None]:
        """Calls `execute(data)` until its writes can be proposed as one entry. See `Data.run_atomically`."""
        run = _Run(self.fibers.current)
        tables: set[int] = set()
        try:
            for number in range(MAX_ATTEMPTS):
                if number >= FREE_ATTEMPTS:
                    self._reserve(run, tables)
                attempt = self._begin(run, may_write)
                try:
                    return self._attempt(run, attempt, execute, propose)
                except Conflict:
                    self.counters.conflicts += 1
                    tables |= attempt.reads.tables
                except BaseException:
                    self.counters.aborts += 1
                    raise
                finally:
                    self._end(attempt)
                if attempt.reads.has_redefined_table:
                    self.leader.confirm()  # until the change is applied, every attempt would conflict with it
        finally:
            self._release(run)
        self.counters.aborts += 1
        raise transient_failure(
            f"The atomic query conflicted with other writes in all {MAX_ATTEMPTS} attempts.  "
            "Nothing was written; run it again."
        )

    def _begin(self, run: _Run, may_write: bool) -> Attempt:
        self.leader.prepare_attempt()
        self.leader.require_feature(ATOMIC_QUERIES)
        catalog, reads = self.rows.catalog, ReadSet(may_write)
        if unapplied := self.pending.catalog_effects():
            reads.add_foreign(ForeignWrite.of(unapplied, catalog))
        snapshot = LogSnapshot(self.rows, self.pending)
        attempt = Attempt(catalog, snapshot, reads, self.limits, self._entries_of, self.fibers.maybe_yield)
        self.running[attempt] = run
        run.leadership = self.leader.leadership
        if run is not self._holder:  # all attempts under a reservation share one time limit
            self._start_clock(run)
        self.counters.attempts += 1
        return attempt

    def _attempt[T](
        self, run: _Run, attempt: Attempt, execute: Callable[[WritableData], T], propose: Propose
    ) -> tuple[T, Subscribe | None]:
        try:
            result = execute(attempt)
            effects, new = attempt.net_effects()
            if self.seconds() > run.deadline_s:
                raise self._timeout()
            if effects:
                for check in self.commit_checks:
                    check(attempt, effects)
                self._validate(run, attempt, effects)
        except (ReqlError, AtomicAbort) as error:  # "no funds" may rest on a pending write, like any other result
            self._confirm_reads(run, attempt)
            raise error.error if isinstance(error, AtomicAbort) else error from None
        except Exception:
            self._require_leadership(run)  # the state may have been replaced under the attempt
            raise
        if not effects:
            self._confirm_reads(run, attempt)
            return result, None
        self._end(attempt)
        assert attempt.query is not None
        attempt.query.is_atomic = True
        return result, propose(effects, attempt.durability, attempt.query, new, attempt.job)

    def _validate(self, run: _Run, attempt: Attempt, effects: list[Effect]) -> None:
        """Raises Conflict unless the attempt may be proposed now."""
        reserved, rows = self.reserved_tables, self.row_reservations
        if rows.rows and run is not self._holder:  # the holder of a row may be waiting for the holder of its table
            run.deadline_s, began_s, deadline_s = inf, self.seconds(), run.deadline_s
            for row in filter(attempt.has_written, list(rows.rows)):
                rows.wait_until_writable(row, self.fibers.wait_for)
            run.deadline_s = deadline_s + self.seconds() - began_s
        if reserved and run is not self._holder and not reserved.isdisjoint(written_tables(effects)):
            run.deadline_s = inf
            self.fibers.wait_for(self._blocked.append)
            self._start_clock(run)
        is_current = attempt.reads.is_current(
            attempt.snapshot.get, self.pending.get, self._entries_of, self.fibers.maybe_yield
        )
        self._require_leadership(run)
        if not is_current:
            raise Conflict

    def _confirm_reads(self, run: _Run, attempt: Attempt) -> None:
        """Ends an attempt without writing, and waits until its snapshot can no longer be lost."""
        self._require_leadership(run)
        if attempt.reads.has_redefined_table:
            raise Conflict
        self._end(attempt)
        self._release(run)
        self.leader.confirm()

    def _require_leadership(self, run: _Run) -> None:
        """Once an attempt's term has ended, the pending writes in its snapshot may never be applied."""
        if run.leadership is not self.leader.leadership:
            raise NotLeader("Leadership was lost while the atomic query ran. Nothing was written.", "Run it again.")

    def _end(self, attempt: Attempt) -> None:
        if self.running.pop(attempt, None) is not None:
            attempt.snapshot.close()

    # -- time limit

    def _start_clock(self, run: _Run) -> None:
        run.deadline_s = self.seconds() + self.limits.time_ms / 1000

    def _timeout(self) -> AtomicAbort:
        return limit_exceeded(f"run for {self.limits.time_ms:,} ms", "atomic_time_ms")

    def tick(self) -> None:
        """Aborts the attempts that have exceeded the time limit. Call periodically, outside all fibers."""
        for attempt, run in list(self.running.items()):
            if attempt in self.running and self.seconds() > run.deadline_s:
                run.fiber.interrupt(self._timeout())

    # -- reservations

    def wait_until_writable(self, table_id: int) -> None:
        """Waits for the current reservation of a table to end. A writer never waits for the next one as well."""
        if table_id in self.reserved_tables:
            self.fibers.wait_for(self._blocked.append)

    def _reserve(self, run: _Run, tables: set[int]) -> None:
        if run is not self._holder:
            self._reservation.acquire()
            self._holder = run
            self.leader.leadership.on_end[self._revoke_reservation] = None
            self._start_clock(run)
            self.counters.reservations += 1
        self.reserved_tables |= tables

    def _revoke_reservation(self, *_: object) -> None:
        if self._holder is not None:
            self._release(self._holder)

    def _release(self, run: _Run) -> None:
        if run is self._holder:
            self._holder = None
            self.reserved_tables.clear()
            blocked, self._blocked = self._blocked, []
            for wake in blocked:  # they resume before the next holder does
                wake(None)
            self._reservation.release()

    # -- notifications from the replica

    def before_write(self, effects: Iterable[Effect]) -> None:
        """Must be called, while attempts are running, before effects become visible among the pending writes."""
        write = ForeignWrite.of(effects, self.rows.catalog)
        if write.tables or write.redefined:
            for attempt in self.running:
                attempt.snapshot.pin()
                attempt.reads.add_foreign(write)


class IndexEntries:
    """Computes the index entries of rows that are not in the store, with the functions of the live catalog."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._revision = catalog.revision
        self._functions: dict[int, IndexFunction] = {}

    def of(self, index_id: int, key: bytes, row: bytes) -> list[bytes]:
        """Raises Conflict if the index was dropped."""
        if self._revision != self._catalog.revision:
            self._revision, self._functions = self._catalog.revision, {}
        function = self._functions.get(index_id) or self._compile(index_id)
        [index_keys] = function.stored_keys_of(function.decoder(function.fields)([row]))
        return entry_keys(b"", index_keys, key)

    def _compile(self, index_id: int) -> IndexFunction:
        if index_id not in self._catalog.index_tables:
            raise Conflict
        self._functions[index_id] = function = index_function(*self._catalog.index(index_id))
        return function
