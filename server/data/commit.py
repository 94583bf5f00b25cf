"""The commit gate: the only way by which a row write enters the log.

    batch = data.writing(table_id, query)    waits for unique indexes and reservations, and checks that the table exists
    batch.put(key, old, new)                 checks the table's constraints
    batch.commit()                           proposes the entry, with the state of a job if one is given

Invariant: a row effect is proposed only for a table that exists at the end of the log, within its constraints, and
with no other write between those checks and the proposal. An atomic query buffers its batches, and `transactions` makes
the same checks for all of them at its end.

Nothing is locked, so a fiber must not yield between `writing` and `commit`. With a unique index on `email`:

    fiber 1   put(ann@x): free ── yields ──────────────────────────► commit: a duplicate
    fiber 2                              put(ann@x): free ── commit

The gate therefore remembers only the newest batch, and fiber 1's commit raises instead.

Runs on the reactor thread.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from copy import copy
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from rewinddb.model.erasure import keys_erased_since
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, with_rows, written_tables
from rewinddb.model.log.effect_types import DeleteRow, PutRows, RowEffect
from rewinddb.model.log.origin import ClientQuery, WritingQuery
from rewinddb.reql.context.commit import TABLE_DROPPED, JobEffects, RowBatch, Subscribe, TableDropped, WriteDeclined
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.reql.context.row_check import Refusals, RowCheck
from rewinddb.server.data.constraints import EnforcedConstraints
from rewinddb.server.data.destructive_queries import DestructiveQueries
from rewinddb.server.data.leadership import Leader
from rewinddb.server.data.ports import FiberWaiter, LiveRows
from rewinddb.server.data.transactions import Transactions
from rewinddb.storage.pending_writes import PendingWrites


class Submit(Protocol):
    """Proposes effects that insert `new` rows. `is_last` says that their query writes nothing more."""

    def __call__(
        self, effects: list[Effect], durability: str, query: WritingQuery | None, new: int, is_last: bool
    ) -> Subscribe | None: ...


class SubmitAlone(Protocol):
    """Proposes effects as an entry of their own. `unpacked` has them in the form that is applied."""

    def __call__(
        self, effects: list[Effect], query: WritingQuery | None, unpacked: list[Effect] | None, /
    ) -> Subscribe: ...


def refuse_row_effects(effects: Iterable[Effect]) -> None:
    """Guards the ways into the log that bypass the gate."""
    if any(map(RowEffect.includes, effects)):
        raise AssertionError("rows must be written through the commit gate")


@dataclass(eq=False, repr=False)
class CommitGate:
    """Admits the row writes of one server."""

    leader: Leader
    rows: LiveRows
    pending: PendingWrites
    fibers: FiberWaiter
    transactions: Transactions
    constraints: EnforcedConstraints
    _: KW_ONLY
    destructive: DestructiveQueries
    submit: Submit
    submit_alone: SubmitAlone

    def __post_init__(self) -> None:
        self._catalog = self.rows.catalog
        self._reserved = self.transactions.reserved_tables
        self._is_unconstrained = self.constraints.options.isdisjoint
        self._open: GatedBatch | None = None  # the only batch whose checks still hold

    def writing(
        self, table_id: int, query: WritingQuery | None, prepare: Callable[[], object] | None = None
    ) -> GatedBatch:
        """See `Data.writing`. Without a query, the log records no origin for the rows."""
        table = self._catalog.tables.get(table_id)
        if prepare is not None or self._reserved or (table is not None and not self._is_unconstrained(table.options)):
            self._wait(table_id, prepare)
        self._open = batch = GatedBatch(self, table_id, self._row_check(table_id), query)
        if query is not None and query.known_erasures is not None:
            batch.erased = keys_erased_since(query.known_erasures, self.pending.catalog, table_id)
        return batch

    def _wait(self, table_id: int, prepare: Callable[[], object] | None) -> None:
        self.constraints.wait_until_ready(table_id)
        while True:
            if table_id in self._reserved:
                self.transactions.wait_until_writable(table_id)
            if prepare is None:
                return
            prepare()  # it may yield, as for a read from disk, and an atomic query may reserve the table meanwhile
            if table_id not in self._reserved:
                return

    def previewing(self, table_id: int) -> PreviewBatch:
        """Returns a batch for a dry run. Raises what `writing` would."""
        self.constraints.wait_until_ready(table_id)
        return PreviewBatch(table_id, self._row_check(table_id))

    def _row_check(self, table_id: int) -> RowCheck | None:
        table = self._catalog.tables.get(table_id)
        if table is None or table_id in self.pending.dropped:
            raise TableDropped(TABLE_DROPPED)
        if self._is_unconstrained(table.options) and table_id not in self.leader.leadership.schema_candidates:
            return None
        return self.constraints.row_check(table_id)

    def write_row(
        self,
        table_id: int,
        key: bytes,
        old: bytes | None,
        new: bytes | None,
        durability: str,
        query: WritingQuery,
        is_last: bool,
    ) -> Subscribe | None:
        """See `Data.write_row`."""
        try:
            check = self._row_check(table_id)
        except ReqlOpFailedError:
            raise WriteDeclined from None
        if self.pending.catalog.tables[table_id].write_hook is not None:
            raise WriteDeclined
        if query.known_erasures is not None and keys_erased_since(query.known_erasures, self.pending.catalog, table_id):
            raise WriteDeclined
        if table_id in self._reserved or (check is not None and check.claim(key, old, new) is not None):
            raise WriteDeclined
        self._open = None
        effect = (DELETE_ROW, table_id, key) if new is None else (PUT_ROW, table_id, key, new)
        # `get(key).delete()` as a whole query matters only as a part of a loop, which is counted more cheaply.
        if is_last:
            if old is None:
                self.destructive.loops.count_insert(query, table_id, key)
            elif self.destructive.count_last_row(query, table_id, key, new):
                own = query if isinstance(query, ClientQuery) else copy(query)  # others share it, and it gets a place
                return self._submit_recorded([effect], durability, own, 0, is_last=True)
            return self.submit([effect], durability, query, 1 if old is None else 0, is_last)
        if applied := self._submit_counted([effect], durability, query, 1 if old is None else 0, is_last=False):
            self.fibers.wait_for(applied)
        return None

    def admit_deletions(self, plan: Callable[[], list[Effect]]) -> list[Effect]:
        """Calls `plan` until it deletes no row of a reserved table. The caller must propose its effects at once."""
        has_waited = False
        while True:
            effects = plan()
            refuse_row_effects(effect for effect in effects if not DeleteRow.includes(effect))
            tables = written_tables(effects)
            if has_waited or tables.isdisjoint(self._reserved):
                break
            self.transactions.wait_until_writable(min(tables & self._reserved))
            has_waited = True
        if any(table_id not in self._catalog.tables or table_id in self.pending.dropped for table_id in tables):
            raise TableDropped(TABLE_DROPPED)
        self._open = None
        return effects

    def commit_attempt(
        self, effects: list[Effect], durability: str, query: WritingQuery, new: int, job: JobEffects | None
    ) -> Subscribe | None:
        """Proposes the writes of an atomic query, which `Transactions` has just validated."""
        self._open = None
        return self._submit_counted(self._with_job(effects, job), durability, query, new, is_last=True)

    def _submit_counted(
        self, effects: list[Effect], durability: str, query: WritingQuery | None, new: int, *, is_last: bool
    ) -> Subscribe | None:
        """Proposes rows of a query that may write many. Like the log, it takes the first `new` ones for inserts."""
        # Counting needs the table's size before the write, and recording needs the query's ID, which is its log index.
        if not self.destructive.count_rows(query, effects, new):
            return self.submit(effects, durability, query, new, is_last)
        return self._submit_recorded(effects, durability, query, new, is_last=is_last)

    def _submit_recorded(
        self, effects: list[Effect], durability: str, query: WritingQuery | None, new: int, *, is_last: bool
    ) -> Subscribe | None:
        # A hard write of one row shares its entry, and the log returns its place only to a query that may write more.
        applied = self.submit(effects, durability, query, new, is_last and durability != "hard")
        self.destructive.record(query, is_last=is_last)
        return applied

    def _close(self, batch: GatedBatch) -> None:
        if self._open is not batch:
            raise AssertionError("a batch must be committed once, and before its fiber yields")
        self._open = None

    def _with_job(self, effects: list[Effect], job: JobEffects | None) -> list[Effect]:
        if job is None:
            return effects
        documents = job(self.pending.catalog)
        refuse_row_effects(documents)
        return [*effects, *documents]


class GatedBatch(RowBatch):
    """A batch of writes to the live data."""

    __slots__ = ("_gate", "_query", "_unpacked")

    def __init__(self, gate: CommitGate, table_id: int, check: RowCheck | None, query: WritingQuery | None) -> None:
        super().__init__(table_id, check, gate.pending.catalog.tables[table_id].write_hook)
        self._gate = gate
        self._query = query
        self._unpacked: list[Effect] | None = None

    def put_all(self, rows: Mapping[bytes, bytes | None], new: Collection[bytes] = ()) -> None:
        """Fills an empty batch with rows that may swap their unique keys. Raises ConstraintViolation.

        `new` has the keys of those that do not exist yet.
        """
        assert not self.effects
        _check_together(self._check, rows)
        table_id, self.new = self._table_id, len(new)
        rows = dict.fromkeys(new) | dict(rows) if new else rows  # the log takes the first ones for inserts
        self.effects += [
            (DELETE_ROW, table_id, key) if row is None else (PUT_ROW, table_id, key, row) for key, row in rows.items()
        ]

    def put_packed(self, packed: bytes, keys: list[bytes], rows: list[bytes]) -> None:
        """Like `put_all`, for rows that are also given in the form of `model/log/packed_rows`. Use `commit_later`."""
        assert not self.effects
        if self._check is not None:
            _check_together(self._check, dict(zip(keys, rows, strict=True)))
        effect = PutRows(self._table_id, packed)
        self.effects.append(effect)
        self._unpacked = [with_rows(effect, keys, rows)]

    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        gate = self._gate
        gate._close(self)
        effects = gate._with_job(self.effects, job)
        if effects and (applied := gate._submit_counted(effects, durability, self._query, self.new, is_last=False)):
            gate.fibers.wait_for(applied)

    def promise(self, durability: str) -> Subscribe | None:
        gate = self._gate
        gate._close(self)
        effects = self.effects
        return gate._submit_counted(effects, durability, self._query, self.new, is_last=True) if effects else None

    def commit_later(self) -> Callable[[], None]:
        """Starts a hard commit. Returns a function that waits for it and raises any error."""
        gate, outcome = self._gate, _CommitOutcome()
        gate._close(self)
        gate.submit_alone(self.effects, self._query, self._unpacked)(outcome.done)
        return lambda: gate.fibers.wait_for(outcome.when_done)


class PreviewBatch(RowBatch):
    """The batch of a dry run, which makes the checks of a real one and writes nothing.

    It may stay open while the fiber yields and after `commit`, so that it checks later rows against earlier ones.
    """

    __slots__ = ()

    @property
    def memory_bytes(self) -> int:
        """The size of the unique keys that it remembers."""
        return 0 if self._check is None else self._check.size

    def put_all(self, rows: Mapping[bytes, bytes | None], new: Collection[bytes] = ()) -> None:
        """See `GatedBatch.put_all`."""
        _check_together(self._check, rows)

    def refusals(self, rows: Mapping[bytes, bytes | None], maybe_yield: Callable[[], object]) -> Refusals:
        """Returns the rows without which `put_all` would succeed. Must be the only call on this batch."""
        return {} if self._check is None else self._check.claim_together(rows, maybe_yield)

    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        self.effects.clear()
        self.rows.clear()
        if self._check is not None:
            self._check.forget_rows()

    def promise(self, durability: str) -> None:
        self.commit()


def _check_together(check: RowCheck | None, rows: Mapping[bytes, bytes | None]) -> None:
    if check is not None and (refused := check.claim_together(rows, lambda: None)):
        raise next(iter(refused.values()))


class _CommitOutcome:
    """The outcome of a commit, which can be awaited before or after it completes."""

    __slots__ = ("_callback", "_outcome")

    def __init__(self) -> None:
        self._outcome: tuple[Exception | None] | None = None
        self._callback: DoneCallback | None = None

    def done(self, error: Exception | None = None) -> None:
        self._outcome = (error,)
        if self._callback is not None:
            self._callback(error)

    def when_done(self, callback: DoneCallback) -> None:
        """Calls `callback` when the commit completes, or immediately if it already has."""
        self._callback = callback
        if self._outcome is not None:
            callback(*self._outcome)
