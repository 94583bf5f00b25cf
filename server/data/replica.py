"""The server's data access for queries: reads from the applied state, and writes through the Raft log.

Invariant: every write sees all writes before it in the log. It is evaluated against the applied state plus all pending
writes, and then immediately proposed or added to the batch that becomes the next entry. Rows get there only through the
commit gate (`commit`), and all writes pass `admission`.

Runs on the reactor thread, inside fibers.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count
from operator import attrgetter
from typing import Any, Final

from rewinddb.consensus.raftlog import Unreadable
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import LeadershipLost, NotLeader
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, Effect, decode_stored, encode
from rewinddb.model.log.effect_types import RawEffect, SingleRowEffect, TableEffect
from rewinddb.model.log.origin import UNKNOWN_MARK, ClientQuery, OriginMarks, OriginReader, WritingQuery, catalog_mark
from rewinddb.model.log.receipts import ReceiptChange
from rewinddb.model.log.uncommitted import UncommittedEntries
from rewinddb.model.pacing import MaybeYield, paced
from rewinddb.model.provenance import with_provenance_effects
from rewinddb.model.table_definition import lifted_warnings
from rewinddb.reql.context.commit import Subscribe
from rewinddb.reql.context.data import CatalogChange, RetainedLog, WritableData
from rewinddb.reql.context.historical_permissions import with_permission_effects
from rewinddb.reql.context.read_periods import with_read_periods
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.admission import WriteAdmission
from rewinddb.server.data.attempt import DEFAULT_LIMITS, AtomicLimits
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.data.commit import CommitGate, PreviewBatch, refuse_row_effects
from rewinddb.server.data.constraints import EnforcedConstraints
from rewinddb.server.data.destructive_queries import DestructiveQueries
from rewinddb.server.data.expiry_check import ExpiryTimes
from rewinddb.server.data.leadership import NOTHING_PROPOSED, Leadership, not_leader_error
from rewinddb.server.data.ports import FiberWaiter, LiveRows, ReplicatedLog, RetainedEntries, SnapshotRows
from rewinddb.server.data.receipts import KeyClaim, Receipts, entry_ended, entry_proposed, receipt_changes, term_ended
from rewinddb.server.data.schemas import Schemas
from rewinddb.server.data.transactions import Transactions, attempt_seconds
from rewinddb.server.data.unique import UniqueIndexes
from rewinddb.server.data.unique_builds import UniqueBuilds
from rewinddb.server.data.write_batch import MAX_BATCH_BYTES, MAX_BATCH_ROWS, WriteBatch
from rewinddb.storage.pending_writes import PendingWrites

log = logging.getLogger("rewinddb.server")


MAX_SOFT_UNAPPLIED_BYTES: Final = 32 << 20  # with more unapplied bytes, a soft write waits like a hard one

NORMAL_ENTRY: Final = 0  # consensus.messages.EntryKind.NORMAL


class Replica:
    """Implements the evaluator's `Data` interface on this server's log and applied state."""

    newest_soft = property(attrgetter("leadership.newest_soft"))  # not a method, since every read calls it

    def __init__(
        self,
        log: ReplicatedLog,
        rows: LiveRows,
        pending: PendingWrites,
        fibers: FiberWaiter,
        now_ms: Callable[[], int],
        *,
        require_feature: Callable[[str], None],
        on_proposed: Callable[[int, bytes, tuple[int, list[Effect]]], None] | None = None,
        past: RetainedEntries | None = None,
        on_catalog_changed: Callable[[], None] | None = None,
        on_soft_write: Callable[[int], None] | None = None,
        followed: Collection[int] = frozenset(),
        atomic_limits: AtomicLimits = DEFAULT_LIMITS,
        seconds: MonotonicClock = attempt_seconds,
    ) -> None:
        """Connects the log, the applied rows and the pending writes.

        Args:
            on_proposed: Receives (log_index, payload, (time_ms, effects)) of each proposal, to avoid decoding it.
            past: The log from which resumed feeds read what they missed.
            on_catalog_changed: Called in the fiber that changed the catalog.
            on_soft_write: Called with a soft write's log index before it is acknowledged.
            followed: The tables with open changefeeds.
            require_feature: See `Data.require_feature`.
            seconds: The clock for the time limit of atomic queries.
        """
        self._log = log
        self.writers: set[Any] = set()  # fibers whose current query has written
        self._rows = rows
        self._pending = pending
        self._fibers = fibers
        self._now_ms = now_ms
        self._on_proposed = on_proposed
        self.past = past
        self.leadership = Leadership()
        self._marks = OriginMarks()
        self.catalog_lock = CatalogLock(fibers)
        self.on_catalog_changed = on_catalog_changed
        self.on_soft_write = on_soft_write
        self.followed = followed
        self.admission = WriteAdmission(log, fibers, self.writers, self._propose_batch)
        self.require_feature = require_feature
        self.keep_dropped_tables: Callable[[list[Effect], MaybeYield], list[Effect]] = lambda effects, _: effects
        self.transactions = Transactions(self, rows, pending, fibers, atomic_limits, seconds)
        schemas = Schemas(self, rows, pending, fibers, self.transactions)
        self.verifying_schema = schemas.verifying
        constraints = EnforcedConstraints(schemas, ExpiryTimes(rows), UniqueIndexes(self, rows, pending, fibers))
        self.transactions.commit_checks.append(constraints.check_attempt)
        self.destructive = DestructiveQueries(rows, now_ms, lambda: self.leadership.newest[0])
        self._gate = gate = CommitGate(
            self,
            rows,
            pending,
            fibers,
            self.transactions,
            constraints,
            destructive=self.destructive,
            submit=self._submit,
            submit_alone=self._submit_alone,
        )
        self.unique_builds = UniqueBuilds(self, rows, fibers)
        self.finish_unique = self.unique_builds.finish
        self.receipts = Receipts(self, log, rows, fibers, now_ms)
        self._claims = self.receipts.by_fiber
        self.admin = self.writer = self
        self.retained: RetainedLog = self
        self._bind(log, rows, pending, gate)

    def _bind(self, log: ReplicatedLog, rows: LiveRows, pending: PendingWrites, gate: CommitGate) -> None:
        """Binds methods to save a call per row read. Their objects are never replaced."""
        self.catalog: Catalog = rows.catalog
        self.can_read = log.can_read
        self.get = rows.get
        self.get_many = rows.get_many
        self.scan_rows = rows.scan_rows
        self.cached_table = rows.cached_table
        self.scan_index_chunk = rows.scan_index_chunk
        self.scan_index_rows = rows.scan_index_rows
        self.count = rows.count
        self.index_ready = rows.index_ready
        self.index_progress = rows.index_progress
        self.replaced = rows.replaced
        self.states = rows.states
        self.get_pending = pending.get
        self.get_pending_many = pending.get_many
        self.writing = gate.writing
        self.write_row = gate.write_row
        self.reservations = self.transactions.row_reservations
        self._attempts = self.transactions.running

    @property
    def applied_index(self) -> int:
        return self._log.applied_index

    def prepare_replay(self, log_index: int, is_inherited: bool) -> None:
        """The local log needs no preparation."""

    def log_first_index(self) -> int:
        """The oldest retained entry; without a log, the one after the applied index."""
        return self._log.applied_index + 1 if self.past is None else self.past.first_index()

    def read_log(self, low: int, high: int, max_bytes: int) -> list[tuple[int, bytes]]:
        """(log index, payload) of the entries low to high, at least one; Raft's own entries have no payload."""
        assert self.past is not None
        found = self.past.entries(low, high + 1, max_bytes)
        return [(entry.index, entry.data if entry.kind == NORMAL_ENTRY else b"") for entry in found]

    def replay_first_index(self) -> int:
        return self.log_first_index()

    def replay_log(
        self, low: int, high: int, max_entries: int, max_bytes: int, table_ids: Collection[int] | None
    ) -> list[tuple[int, bytes]]:
        return self.read_log(low, min(high, low + max_entries - 1), max_bytes)

    def unapplied_entries(self) -> list[tuple[int, bytes]]:
        """(log index, payload) of all writes that `get_pending` shows and that are not applied yet."""
        self._close_batch()
        return list(self.leadership.unapplied)

    def is_altered(self, table_id: int) -> bool:
        """Whether a change of the table's definition is in the log but not applied yet."""
        return any(effect.table_id == table_id for effect in TableEffect.among(self._pending.catalog_effects()))

    def prepare_read(self, read_mode: str) -> None:
        """Waits until the applied state may be read. Raises NotLeader if this server may not serve the read."""
        if not self._wait_until_readable(read_mode):
            return
        if self.newest_soft[0] > self._log.applied_index:
            self._wait_for_soft_writes()

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        """Like `prepare_read`, but ignores soft writes to other rows. Returns whether all rows are readable."""
        if not self._wait_until_readable(read_mode):
            return True
        if self.newest_soft[0] <= self._log.applied_index:
            return True
        if 0 < (staged_at := self._pending.staged_at(table_id, key)) < self.newest_soft[0]:
            self._wait_for_soft_writes(staged_at)
            staged_at = self._pending.staged_at(table_id, key)
        if not staged_at:
            return self.leadership.newest_soft[0] <= self._log.applied_index
        self._wait_for_soft_writes()
        return True

    def refer_to_leader(self) -> None:
        """Does nothing: this is the data of the leader, or of an outdated read."""

    def can_write(self) -> bool:
        """Whether a write would currently be accepted. It may still be rejected when it is unpacked."""
        return (self.admission.is_open or not self.admission.refusal) and self._log.can_serve

    @property
    def has_active_writers(self) -> bool:
        """Whether a running query has written, and may write more."""
        return any(fiber.item is not None for fiber in self.writers)

    def has_unfinished_writes(self) -> bool:
        """Whether an admitted write is not applied yet, or its query may write more."""
        is_unapplied = self.leadership.batch is not None or self.leadership.newest[0] > self._log.applied_index
        return is_unapplied or self.has_active_writers

    def _wait_until_readable(self, read_mode: str) -> bool:
        """Waits until the applied state has every hard write that the read must see.

        Returns whether the read must also wait for soft writes that this server has acknowledged. An outdated read sees
        those too, but does not confirm leadership.
        """
        if read_mode == "outdated":
            return self._log.can_serve
        if read_mode == "majority" or not self._log.can_read():
            self.confirm_leadership()
        return True

    def confirm_leadership(self) -> None:
        """Waits until a quorum has confirmed this leader, and every earlier hard write is applied.

        Raises NotLeader as soon as the term ends. A successor could supply the read index, but that would not cover
        what the query has already looked up.
        """
        if not self._log.can_serve:
            raise not_leader_error()
        on_end = self.leadership.on_end

        def begin(done: DoneCallback) -> None:
            def answered(error: Exception | None) -> None:
                del on_end[done]
                done(error)

            on_end[done] = None
            self._log.read_index(answered)

        self._fibers.wait_for(begin)

    def previewing(self, table_id: int) -> PreviewBatch:
        """Returns the batch of a dry run. Raises what `writing` and its commit would."""
        self.admission.check_read_only([(PUT_ROW, table_id)])
        return self._gate.previewing(table_id)

    def run_atomically[T](self, execute: Callable[[WritableData], T], may_write: bool) -> tuple[T, Subscribe | None]:
        """See `Data.run_atomically`."""
        return self.transactions.run(execute, may_write, self._gate.commit_attempt)

    # -- the path of a write

    def _submit(
        self, effects: list[Effect], durability: str, query: WritingQuery | None, new: int, is_last: bool
    ) -> Subscribe | None:
        """Appends rows that have passed the commit gate to the log. Returns how to wait for them, if the query must.

        This is step 2 of "The path of a write" in docs/architecture.md. The node then syncs, replicates and applies the
        entry, and `when_applied` releases the response. For example, four writes in one loop iteration:

            write                        log entry    its query continues
            A  one row, hard       ─┬─►  41           when 41 is applied
            B  one row, hard       ─┘                 when 41 is applied
            C  100 rows, hard      ───►  42           when 42 is applied
            D  one row, soft       ───►  43           at once on a single server; see `_acknowledge_soft`

        A and B wait in the open batch, which has no log index yet. C may have read their rows, so it proposes that
        batch before its own entry. D cannot join a batch: later reads need its log index, to wait for it.

        The first `new` effects are inserts. `is_last` says that the query writes nothing more.
        """
        if self.admission.read_only:  # `is_open` does not cover single tables, and a batched write skips `check`
            self.admission.check_read_only(effects)

        # Hard writes of one row share an entry, unless something could refuse them. A batch fails as a whole, whereas
        # a nearly full disk must refuse A's insert and still accept B's delete.
        if (
            durability == "hard"
            and len(effects) == 1
            and effects[0][0] in SingleRowEffect.kinds
            and self.admission.is_open
            and self._log.accepts_proposals
        ):
            return self._add_to_batch(effects[0], query, new, may_write_more=not is_last)

        position = self._propose(effects, query, new, may_write_more=not is_last)
        if durability == "soft" and self.leadership.unapplied_bytes < MAX_SOFT_UNAPPLIED_BYTES:
            return self._acknowledge_soft(position, effects, query, is_last)
        return partial(self._log.when_applied, *position)

    def _acknowledge_soft(
        self, position: tuple[int, int], effects: list[Effect], query: WritingQuery | None, is_last: bool
    ) -> Subscribe | None:
        """Lets a query continue before its soft write is applied, where that is safe. Later reads wait instead."""
        self.leadership.newest_soft = position
        if self.on_soft_write is not None:
            self.on_soft_write(position[0])
        if self._log.commits_alone:
            # Changefeeds get a query's last write before its response is sent.
            if is_last and self.followed and any(effect[1] in self.followed for effect in effects):
                return partial(self._log.when_applied, *position)
            return None
        # With several voters, an election can lose an uncommitted entry. So the response waits for all of the query's.
        if query is None or (is_last and query.uncommitted is None):
            return partial(self._log.when_applied, *position)
        query.uncommitted = query.uncommitted or UncommittedEntries()
        self._log.when_applied(*position, query.uncommitted.add())
        return None

    def _submit_alone(
        self, effects: list[Effect], query: WritingQuery | None, unpacked: list[Effect] | None
    ) -> Subscribe:
        return partial(self._log.when_applied, *self._propose(effects, query, unpacked=unpacked))

    def _propose(
        self,
        effects: list[Effect],
        query: WritingQuery | None,
        new: int = 0,
        *,
        may_write_more: bool = True,
        are_rows: bool = True,
        unpacked: list[Effect] | None = None,
        ignores_refusals: bool = False,
    ) -> tuple[int, int]:
        """Admits effects, marks them with their query's origin, and appends them as one entry. Returns its position."""
        self.admission.check(effects, ignores_refusals)
        claims = [(claim, 0)] if self._claims and (claim := self.receipts.of_writer()) else ()
        self._close_batch()
        if self._attempts:
            self.transactions.before_write(effects)
        # A mark holds until the next one, so the first effect names the query for the whole entry.
        if query is None:
            position = self._append(effects, are_rows, unpacked, claims)
        else:
            if not are_rows:
                effects = [catalog_mark(query), *effects]
            elif effects[0][0] != PUT_ROWS:  # readers of packed rows reject an origin mark
                self._marks.begin_entry()
                effects = [(*effects[0], self._marks.mark(query, new)), *effects[1:]]
            position = self._append(effects, are_rows, unpacked, claims)
            if may_write_more:
                query.began(position[0], 0)
        if claims:
            claims[0][0].entries += 1
        if self._fibers.current is not None:
            self.writers.add(self._fibers.current)
        return position

    def propose_receipts(self, changes: list[ReceiptChange] | None = None) -> Subscribe:
        """Proposes an entry without effects: with these changes, or else with the receipt of the fiber's claim."""
        if changes is None:
            return partial(self._log.when_applied, *self._propose([], None))
        self.admission.check([])
        self._close_batch()
        return partial(self._log.when_applied, *self._append([], changes=changes))

    def _add_to_batch(self, effect: RawEffect, query: WritingQuery | None, new: int, may_write_more: bool) -> Subscribe:
        """Adds a hard single-row write to the batch, which is proposed next iteration or before any other entry."""
        claim = self.receipts.of_writer() if self._claims else None
        if self._attempts:
            self.transactions.before_write((effect,))
        batch = self.leadership.batch
        is_first = batch is None
        if batch is None:
            self.leadership.batch = batch = WriteBatch()
        writer = self._fibers.current
        if writer is not None and writer not in self.writers:
            # If this batch is refused, a query that began in it has had no effect, and may run again on the next
            # leader. One that had written before stays in `writers`, and fails as indeterminate.
            self.writers.add(writer)
            batch.writers.append(writer)
        if claim is not None:
            claim.entries += 1
            batch.claims.append((claim, len(batch.effects)))
        row = effect[3] if effect[0] == PUT_ROW else None  # an effect is (kind, table ID, key[, row])
        if is_first:
            self._marks.begin_entry()
        if query is not None:
            if may_write_more:
                batch.continuing_queries.append((query, len(batch.effects)))
            effect = (*effect, self._marks.mark(query, new))
        elif batch.effects:
            effect = (*effect, UNKNOWN_MARK)
        is_full = batch.add(effect, row)
        # Of two increments of one row in this batch, the second must read the result of the first.
        self._pending.batched[effect[1], effect[2]] = row
        if is_first:
            self._log.before_iteration(self._propose_batch)
        if is_full:
            self._propose_batch()
        return batch.wait

    def _close_batch(self) -> None:
        """Proposes the open batch, if any. Raises its error if it is rejected, since the caller has seen its rows."""
        if self.leadership.batch is not None:
            error = self._propose_batch()
            if error is not None:
                raise error

    def _propose_batch(self) -> Exception | None:
        """Proposes the open batch. If it is rejected, passes the error to all its waiters and returns it."""
        batch, self.leadership.batch = self.leadership.batch, None
        if batch is None:
            return None
        self._pending.batched.clear()
        try:
            if not self._log.can_serve:  # it may lead again in a later term, before its pending writes are complete
                raise not_leader_error()
            position = self._append(batch.effects, claims=batch.claims)
        except Exception as error:  # any error must reach all waiters
            self._refuse(batch, error)
            return error
        for query, at in batch.continuing_queries:
            query.began(position[0], at)
        if len(batch.effects) > 1:
            self.leadership.shared.append(position[0])
        batch.close(partial(self._log.when_applied, *position))
        return None

    def _refuse(self, batch: WriteBatch, error: Exception) -> None:
        self.writers.difference_update(batch.writers)
        entry_ended(batch.claims)
        batch.close(lambda done: done(error))

    def _append(
        self,
        effects: list[Effect],
        are_rows: bool = True,
        unpacked: list[Effect] | None = None,
        claims: Sequence[tuple[KeyClaim, int]] = (),
        changes: Sequence[ReceiptChange] = (),
    ) -> tuple[int, int]:
        time_ms = self._now_ms()
        if claims:
            changes = receipt_changes(claims, self._log.last_index + 1)
        payload = encode(effects, time_ms, changes)
        leadership = self.leadership
        leadership.newest = position = self._log.propose(payload)
        log_index = position[0]
        if claims:
            leadership.claimed_entries.append((log_index, claims))
            entry_proposed(claims, log_index)
        self._pending.stage(log_index, effects)
        if are_rows and self._on_proposed is not None:  # catalog effects hold documents that others could mutate
            self._on_proposed(log_index, payload, (time_ms, effects if unpacked is None else unpacked))
        leadership.unapplied.append((log_index, payload))
        leadership.unapplied_bytes += len(payload)
        return position

    # -- atomic queries, catalog changes and snapshots

    def confirm(self) -> None:
        """Waits until the rows that were read are committed and known to be current. Otherwise raises NotLeader."""
        leadership = self.leadership
        self._close_batch()
        if self.leadership.newest[0] > self._log.applied_index:
            try:
                self._wait_until_applied(self.leadership.newest)
            except LeadershipLost as error:
                if self._fibers.current in self.writers:
                    raise
                raise NotLeader(error.message, error.hint) from None
        self.prepare_read("single")
        if self.leadership is not leadership:
            raise not_leader_error()

    def prepare_attempt(self) -> None:
        """Proposes the open batch, which a snapshot must not include since it may be rejected. Raises NotLeader."""
        if not self._log.can_serve:
            raise not_leader_error()
        self._close_batch()

    def change_catalog(
        self,
        change: CatalogChange,
        query: WritingQuery | None = None,
        last_check: Callable[[], None] | None = None,
        *,
        is_inherited: bool = False,
    ) -> Any:
        """Runs `change` under the catalog lock and commits its effects. Returns its result once they are applied.

        `change` may yield. It is refused if another leader could have changed the catalog meanwhile.
        `last_check` may refuse it by raising. No write can come between that call and the entry.
        A change that a branch inherits is written even if the branch is read-only.
        """
        lifted: list[str] = []
        created_ms = self._now_ms() if isinstance(query, ClientQuery) else None

        def propose() -> tuple[tuple[int, int] | None, Any]:
            leadership = self.leadership if self._log.can_serve else None

            def maybe_yield() -> None:
                self._fibers.maybe_yield()
                if self.leadership is not leadership:
                    raise not_leader_error()

            effects, result = change(self.catalog, count(self.catalog.next_id).__next__)
            if not effects:
                return None, result
            refuse_row_effects(effects)
            if self._log.can_serve and self.leadership is not leadership:
                raise not_leader_error()
            lifted.extend(lifted_warnings(self.catalog, paced(effects, maybe_yield)))
            effects = with_permission_effects(self.catalog, effects, maybe_yield)
            effects = with_provenance_effects(self.catalog, effects, maybe_yield, created_ms)
            effects = self.keep_dropped_tables(effects, maybe_yield)
            if last_check is not None:
                last_check()
            effects = with_read_periods(self.catalog, effects, self.next_index)
            drop = self.destructive.count_drops(query, effects)
            position = self._propose(effects, query, are_rows=False, ignores_refusals=is_inherited)
            if drop is not None:
                self.destructive.record_drop(drop)
            return position, result

        result = self._under_catalog_lock(propose)
        for warning in lifted:
            log.warning("%s", warning)
        return result

    def next_index(self) -> int:
        """Returns the log index that a change of the catalog gets if it is proposed before its fiber yields."""
        self._close_batch()
        return self._log.last_index + 1

    def erase_rows(self, plan: Callable[[Catalog], list[Effect]], query: WritingQuery, is_inherited: bool) -> None:
        """Like `change_catalog`, for an entry that also deletes rows. It is the next entry when `plan` returns.

        An erasure that a branch inherits is written even if the branch is read-only.
        """

        def effects() -> list[Effect]:
            self._close_batch()
            return plan(self.catalog)

        def propose() -> tuple[tuple[int, int], None]:
            admitted = self._gate.admit_deletions(effects)
            return self._propose(admitted, query, are_rows=False, ignores_refusals=is_inherited), None

        self._under_catalog_lock(propose)

    def _under_catalog_lock[T](self, propose: Callable[[], tuple[tuple[int, int] | None, T]]) -> T:
        self.catalog_lock.acquire()
        try:
            position, result = propose()
        except BaseException:
            self.catalog_lock.release()
            raise
        if position is None:
            self.catalog_lock.release()
            return result
        # The lock is released when the change is applied, even if its query ends earlier.
        self._log.when_applied(*position, lambda error: self.catalog_lock.release())
        self._wait_until_applied(position)
        if self.on_catalog_changed is not None:
            self.on_catalog_changed()
        return result

    def note(self, query: WritingQuery, done: Sequence[str]) -> None:
        """Logs a query's change to an object outside the catalog, as (change, what, name)."""
        self._wait_until_applied(self._propose([catalog_mark(query, done)], None, are_rows=False))

    def view(self) -> SnapshotRows:
        """A snapshot of the applied state, which the caller must close."""
        return self._rows.view()

    def sync(self, table_id: int) -> None:
        """Waits until all proposals are on disk and applied. All tables share one log, so `table_id` is ignored."""
        self._close_batch()
        if self.leadership.newest[0] > self._log.applied_index:
            self._wait_until_applied(self.leadership.newest)

    # -- callbacks of the log

    def settle(self, applied_index: int) -> None:
        """Drops the applied writes from the pending state. Call before their waiters are notified."""
        leadership = self.leadership
        waiting, shared = leadership.unapplied, leadership.shared
        while waiting and waiting[0][0] <= applied_index:
            leadership.unapplied_bytes -= len(waiting.popleft()[1])
        while shared and shared[0] <= applied_index:
            shared.popleft()
        self._pending.settle(applied_index)
        claimed = leadership.claimed_entries
        while claimed and claimed[0][0] <= applied_index:
            entry_ended(claimed.popleft()[1])

    def is_shared(self, log_index: int) -> bool:
        """Whether the entry that is being applied holds writes of several queries."""
        if self._log.can_serve or self.past is None:
            return log_index in self.leadership.shared
        try:
            [(_, payload)] = self.read_log(log_index, log_index, 0)  # another leader has proposed it
        except Unreadable:
            return False  # feeds then get its changes as those of one write, and applying continues
        effects = decode_stored(payload).effects if len(payload) < 4 * MAX_BATCH_BYTES else []
        return 1 < len(effects) <= MAX_BATCH_ROWS and len(OriginReader().read(log_index, effects)) == len(effects)

    def drop(self) -> None:
        """Discards the term's state and its pending writes. Call when leadership is lost."""
        lost, self.leadership = self.leadership, Leadership()
        self._pending.drop()
        self.states.fail_future()
        if lost.batch is not None:
            self._refuse(lost.batch, not_leader_error())
        term_ended(lost)
        for notify in list(lost.on_end):
            notify(not_leader_error())

    def _wait_until_applied(self, position: tuple[int, int]) -> None:
        self._fibers.wait_for(lambda done: self._log.when_applied(*position, done))

    def _wait_for_soft_writes(self, up_to: int | None = None) -> None:
        """Waits until all soft writes so far, or those up to log index `up_to`, are applied."""
        soft = self.newest_soft
        try:
            self._wait_until_applied(soft if up_to is None else (up_to, soft[1]))
        except LeadershipLost:
            self.states.fail_future()
            if self.newest_soft == soft:  # the wait was given up within the term, as on a full disk
                self.leadership.newest_soft = NOTHING_PROPOSED
