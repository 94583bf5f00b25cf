"""The data as queries see it: reads from the applied state, writes through the log.

One rule: every write sees all writes before it in the log. So it is evaluated against the applied state with all
pending writes, and proposed at once, or added to the batch that is the next entry.

Runs on the reactor's thread, inside fibers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind, encode
from rewinddb.model.errors import LeadershipLost, NotLeader, ReqlOpFailedError
from rewinddb.model.origin import UNKNOWN_MARK, OriginMarks, WritingQuery, catalog_mark
from rewinddb.proxy.answers import Done
from rewinddb.proxy.reql.dropped_rights import with_rights
from rewinddb.proxy.reql.env import CatalogChange
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.data.held import HeldData
from rewinddb.server.data.ports import FixedRows, LiveRows, Log, PastLog, PendingRows, Waits
from rewinddb.server.data.read_only import ReadOnly
from rewinddb.server.data.write_batch import WriteBatch

SOFT_WAITING_BYTES: Final = 32 << 20  # with more bytes not applied yet, a soft write waits like a hard one

ROW_EFFECTS: Final = (PUT_ROW, DELETE_ROW)
GROWING_EFFECTS: Final = (PUT_ROW, PUT_ROWS, Kind.CREATE_INDEX)

NOTHING_PROPOSED: Final = (0, 0)

NORMAL_ENTRY: Final = 0  # consensus.messages.EntryKind.NORMAL


class CommitOutcome:
    """The outcome of a commit. It can be asked for before and after the commit has ended."""

    __slots__ = ("_answer", "_callback")

    def __init__(self) -> None:
        self._answer: tuple[Exception | None] | None = None
        self._callback: Done | None = None

    def done(self, error: Exception | None = None) -> None:
        """It has ended."""
        self._answer = (error,)
        if self._callback is not None:
            self._callback(error)

    def when_done(self, told: Done) -> None:
        """Calls `told` when the commit has ended, at once if it has."""
        self._callback = told
        if self._answer is not None:
            told(*self._answer)


class Replica:
    """The `Data` port of the evaluator, over the log and the applied state of this server."""

    def __init__(
        self,
        log: Log,
        rows: LiveRows,
        pending: PendingRows,
        fibers: Waits,
        now_ms: Callable[[], int],
        on_proposed: Callable[[int, bytes, tuple[int, list[Effect]]], None] | None = None,
        past: PastLog | None = None,
        on_catalog_changed: Callable[[], None] | None = None,
        on_soft_write: Callable[[int], None] | None = None,
        followed: Collection[int] = frozenset(),
    ) -> None:
        """on_proposed(log_index, payload, (time_ms, effects)): gets what was proposed, to save decoding it.

        past: resumed feeds read what they missed from it. on_catalog_changed: called in the fiber that has changed it.
        on_soft_write: called with its log index before it is acknowledged. followed: tables with open changefeeds.
        """
        self._log = log
        self.writers: set[Any] = set()  # fibers whose present query has written
        self._rows = rows
        self._pending = pending
        self._fibers = fibers
        self._now_ms = now_ms
        self._on_proposed = on_proposed
        self.past = past
        self.newest_soft = NOTHING_PROPOSED  # the newest acknowledged soft write: (log_index, raft_term)
        self._newest = NOTHING_PROPOSED
        self._waiting: deque[tuple[int, bytes]] = deque()  # (log_index, payload) of pending proposals
        self._waiting_bytes = 0
        self._batch: WriteBatch | None = None  # the open one, see _add_to_batch
        self._shared: deque[int] = deque()  # entries that are not applied yet and hold writes of several queries
        self._marks = OriginMarks()
        self.catalog_lock = CatalogLock(fibers)
        self.on_catalog_changed = on_catalog_changed
        self.on_soft_write = on_soft_write
        self.followed = followed
        self.read_only = ReadOnly()
        self.refusal = ""  # why nothing can be written, if so
        self.shortage = ""  # why no rows can be added, if so
        self.may_delete = True  # meanwhile
        self.is_leaving = False  # the lead is about to be handed over, so no query may begin to write
        # Bound methods save a call for each row that is read. All of these stay the same objects.
        self.catalog: Catalog = rows.catalog
        self.can_read = log.can_read
        self.get = rows.get
        self.get_many = rows.get_many
        self.scan_rows = rows.scan_rows
        self.scan_index_chunk = rows.scan_index_chunk
        self.scan_index_rows = rows.scan_index_rows
        self.count = rows.count
        self.index_ready = rows.index_ready
        self.index_progress = rows.index_progress
        self.replaced = rows.replaced
        self.get_pending = pending.get
        self.get_pending_many = pending.get_many

    @property
    def applied_index(self) -> int:
        return self._log.applied_index

    def log_first_index(self) -> int:
        """The oldest entry that the log has; without a log, the one after the applied state."""
        return self._log.applied_index + 1 if self.past is None else self.past.first_index()

    def read_log(self, low: int, high: int, max_bytes: int) -> list[tuple[int, bytes]]:
        """(log index, payload) of the entries low to high, at least one; Raft's own entries have no payload."""
        assert self.past is not None
        found = self.past.entries(low, high + 1, max_bytes)
        return [(entry.index, entry.data if entry.kind == NORMAL_ENTRY else b"") for entry in found]

    def unapplied_entries(self) -> list[tuple[int, bytes]]:
        """(log index, payload) of all writes that `get_pending` shows and that are not applied yet."""
        self._close_batch()
        return list(self._waiting)

    def prepare_read(self, read_mode: str) -> None:
        """Waits until a read may look at the applied state. Raises NotLeader if this server may not answer it."""
        if not self._may_look(read_mode):
            return
        if self.newest_soft[0] > self._log.applied_index:
            self._wait_for_soft_writes()

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        """As `prepare_read`, for one row. It does not wait for soft writes of other rows. Gives whether all rows may be
        read."""
        if not self._may_look(read_mode):
            return True
        if self.newest_soft[0] <= self._log.applied_index:
            return True
        staged_at = self._pending.staged_at(table_id, key)
        if not staged_at:
            return False
        if staged_at >= self.newest_soft[0]:
            self._wait_for_soft_writes()
            return True
        self._wait_for_soft_writes(staged_at)
        return self.newest_soft[0] <= self._log.applied_index

    def can_write(self) -> bool:
        """Whether a write would be accepted. It may still be refused when it comes."""
        return not self.refusal and self._log.can_serve

    @property
    def is_amid_writes(self) -> bool:
        """Whether a running query has written, and may write more."""
        return any(fiber.item is not None for fiber in self.writers)

    def _may_look(self, read_mode: str) -> bool:
        """Returns when the applied state has all hard writes that the read has to show. Gives whether soft ones that
        this server has acknowledged may still come.

        An outdated read shows those, too, but asks nobody whether this server still leads.
        """
        if read_mode == "outdated":
            return self._log.can_serve
        self._await_leadership(read_mode)
        return True

    def _await_leadership(self, read_mode: str) -> None:
        """Returns when the applied state has all that was acknowledged as hard."""
        if read_mode != "majority" and self._log.can_read():
            return
        if not self._log.can_serve:
            raise _not_leading()
        self._fibers.wait_for(self._log.read_index)

    def commit(self, effects: list[Effect], durability: str, query: WritingQuery | None = None, new: int = 0) -> None:
        """Writes in one entry of the log. Hard: returns when it is on disk and applied. Soft: returns when it is in the
        log.

        Hard writes of one row share an entry with those of other queries in the same turn of the reactor.
        query: whose writes they are. new: how many of the rows were not there before.
        """
        begin = self._begin(effects, durability, query, new, goes_on=True)
        if begin is not None:
            self._fibers.wait_for(begin)

    def promise(
        self, effects: list[Effect], durability: str, query: WritingQuery | None = None, new: int = 0
    ) -> Callable[[Done], object] | None:
        """As `commit`, but does not wait: gives `begin(done)` for what has to be waited for, or None.

        This is a query's last write, so its answer comes next. If feeds follow the table, they are told before.
        """
        begin = self._begin(effects, durability, query, new, goes_on=False)
        if begin is None and self.followed and any(effect[1] in self.followed for effect in effects):
            return partial(self._log.when_applied, *self.newest_soft)
        return begin

    def _begin(
        self, effects: list[Effect], durability: str, query: WritingQuery | None, new: int, goes_on: bool
    ) -> Callable[[Done], object] | None:
        may_share = len(effects) == 1 and durability == "hard" and effects[0][0] in ROW_EFFECTS
        if self.read_only.why:
            self.read_only.check(effects, self._fibers.current)
        is_open = not self.refusal and not self.shortage and not self.is_leaving
        if may_share and is_open and self._log.takes_proposals:  # if it would be refused, it is refused now
            return self._add_to_batch(effects[0], query, new, goes_on)
        place = self._propose(effects, query, new, goes_on)
        if durability == "soft" and self._waiting_bytes < SOFT_WAITING_BYTES:
            self.newest_soft = place
            if self.on_soft_write is not None:
                self.on_soft_write(place[0])
            return None
        return partial(self._log.when_applied, *place)

    def commit_later(
        self, effects: list[Effect], query: WritingQuery | None = None, made: list[Effect] | None = None
    ) -> Callable[[], None]:
        """Commits hard, and does not wait. Gives a function that waits for the end and raises what went wrong.

        made: the same effects, with rows that are needed when they are applied (model/effect.with_rows).
        """
        settled = CommitOutcome()
        self._log.when_applied(*self._propose(effects, query, made=made), settled.done)
        return lambda: self._fibers.wait_for(settled.when_done)

    def confirm(self) -> None:
        """Returns when the pending writes that were read are sure to stay. Raises NotLeader if they may be lost."""
        self._close_batch()
        if self._newest[0] > self._log.applied_index:
            try:
                self._wait_until_applied(self._newest)
            except LeadershipLost as error:
                if self._fibers.current in self.writers:
                    raise
                raise NotLeader(error.message, error.hint) from None
        self.prepare_read("single")

    def change_catalog(self, change: CatalogChange, query: WritingQuery | None = None) -> Any:
        """Runs `change` under the catalog's lock, and commits its effects. Gives its result when they are applied."""
        self.catalog_lock.acquire()
        try:
            unused = count(self.catalog.next_id)
            effects, result = change(self.catalog, unused.__next__)
            place = self._propose(with_rights(self.catalog, effects), query, are_rows=False) if effects else None
        except BaseException:
            self.catalog_lock.release()
            raise
        if place is None:
            self.catalog_lock.release()
            return result
        # The lock is released when the change is applied, even if its query ends before.
        self._log.when_applied(*place, lambda error: self.catalog_lock.release())
        self._wait_until_applied(place)
        if self.on_catalog_changed is not None:
            self.on_catalog_changed()
        return result

    def note(self, query: WritingQuery, done: Sequence[str]) -> None:
        """Notes in the log what a query did beside it: (change, what, name)."""
        self._wait_until_applied(self._propose([catalog_mark(query, done)], None, are_rows=False))

    def view(self) -> FixedRows:
        """The applied state at this moment, for reading. To be closed."""
        return self._rows.view()

    def hold(self) -> HeldData:
        """The same data for a query that writes while it reads."""
        return HeldData(self, self._rows.view())

    def sync(self, table_id: int) -> None:
        """Returns when all that was proposed is on disk and applied. There is one log, so `table_id` does not
        matter."""
        self._close_batch()
        if self._newest[0] > self._log.applied_index:
            self._wait_until_applied(self._newest)

    def settle(self, applied_index: int) -> None:
        """To be called when the log is applied up to there, before those who wait for that are told."""
        waiting = self._waiting
        while waiting and waiting[0][0] <= applied_index:
            self._waiting_bytes -= len(waiting.popleft()[1])
        while self._shared and self._shared[0] <= applied_index:
            self._shared.popleft()
        self._pending.settle(applied_index)

    def is_shared(self, log_index: int) -> bool:
        """Whether the entry that is being applied holds writes of several queries."""
        return log_index in self._shared

    def drop(self) -> None:
        """To be called when leadership is lost, since pending writes may never be applied."""
        self._waiting.clear()
        self._waiting_bytes = 0
        self._shared.clear()
        self._pending.drop()
        self._marks.begin_chapter()
        batch, self._batch = self._batch, None
        if batch is not None:
            self._refuse(batch, _not_leading())

    def _propose(
        self,
        effects: list[Effect],
        query: WritingQuery | None,
        new: int = 0,
        goes_on: bool = True,
        are_rows: bool = True,
        made: list[Effect] | None = None,
    ) -> tuple[int, int]:
        if self.refusal or not self._log.can_serve:
            raise self._refusal()
        if self.read_only.why:
            self.read_only.check(effects, self._fibers.current)
        if self.shortage and not (self.may_delete and all(effect[0] not in GROWING_EFFECTS for effect in effects)):
            raise ReqlOpFailedError(self.shortage)
        if self.is_leaving and self._fibers.current not in self.writers:
            raise _not_leading()
        self._close_batch()
        if query is None:
            place = self._put_into_log(effects, are_rows, made)
        else:
            if not are_rows:
                effects = [catalog_mark(query), *effects]
            elif effects[0][0] != PUT_ROWS:  # readers of packed rows refuse a mark
                effects = [(*effects[0], self._marks.mark(query, new)), *effects[1:]]
            place = self._put_into_log(effects, are_rows, made)
            if goes_on:
                query.began(place[0], 0)
        if self._fibers.current is not None:
            self.writers.add(self._fibers.current)
        return place

    def _refusal(self) -> Exception:
        """Why nothing can be written."""
        # A query may see its server lead again in a later term, before the pending writes are complete.
        return ReqlOpFailedError(self.refusal) if self.refusal else _not_leading()

    def _add_to_batch(
        self, effect: Effect, query: WritingQuery | None, new: int, goes_on: bool
    ) -> Callable[[Done], object]:
        """Adds a hard write of one row to the batch. It is proposed when the next turn begins, or before any other
        entry."""
        batch = self._batch
        is_first = batch is None
        if batch is None:
            self._batch = batch = WriteBatch()
        writer = self._fibers.current
        if writer is not None and writer not in self.writers:
            self.writers.add(writer)
            batch.writers.append(writer)
        row = effect[3] if effect[0] == PUT_ROW else None
        if query is not None:
            if goes_on:
                batch.going_on.append((query, len(batch.effects)))
            effect = (*effect, self._marks.mark(query, new))
        elif batch.effects:
            effect = (*effect, UNKNOWN_MARK)
        is_full = batch.add(effect, row)
        self._pending.batched[effect[1], effect[2]] = row
        if is_first:
            self._log.before_turn(self._propose_batch)
        if is_full:
            self._propose_batch()
        return batch.wait

    def _close_batch(self) -> None:
        """Proposes the open batch, if there is one. Raises the error if it was refused, since the caller has seen its
        rows."""
        if self._batch is not None:
            error = self._propose_batch()
            if error is not None:
                raise error

    def _propose_batch(self) -> Exception | None:
        """Proposes the open batch. If it is refused, gives the error to all who wait for it, and returns it."""
        batch, self._batch = self._batch, None
        if batch is None:
            return None
        self._pending.batched.clear()
        try:
            if self.refusal or not self._log.can_serve:
                raise self._refusal()
            place = self._put_into_log(batch.effects)
        except Exception as error:  # whatever it is, all who wait are told
            self._refuse(batch, error)
            return error
        for query, at in batch.going_on:
            query.began(place[0], at)
        if len(batch.effects) > 1:
            self._shared.append(place[0])
        batch.close(partial(self._log.when_applied, *place))
        return None

    def _refuse(self, batch: WriteBatch, error: Exception) -> None:
        self._marks.begin_chapter()
        self.writers.difference_update(batch.writers)
        batch.close(lambda done: done(error))

    def _put_into_log(
        self, effects: list[Effect], are_rows: bool = True, made: list[Effect] | None = None
    ) -> tuple[int, int]:
        time_ms = self._now_ms()
        payload = encode(effects, time_ms)
        try:
            self._newest = place = self._log.propose(payload)
        except BaseException:
            self._marks.begin_chapter()
            raise
        log_index, size = place[0], len(payload)
        self._marks.count_entry(size)
        self._pending.stage(log_index, effects)
        if are_rows and self._on_proposed is not None:  # effects on the catalog hold documents that others could change
            self._on_proposed(log_index, payload, (time_ms, effects if made is None else made))
        self._waiting.append((log_index, payload))
        self._waiting_bytes += size
        return place

    def _wait_until_applied(self, place: tuple[int, int]) -> None:
        self._fibers.wait_for(lambda done: self._log.when_applied(*place, done))

    def _wait_for_soft_writes(self, up_to: int | None = None) -> None:
        """Returns when the soft writes so far are applied, or those up to a log index."""
        soft = self.newest_soft
        try:
            self._wait_until_applied(soft if up_to is None else (up_to, soft[1]))
        except LeadershipLost:
            if self.newest_soft == soft:  # they are lost with the old leader, as soft writes may be
                self.newest_soft = NOTHING_PROPOSED


def _not_leading() -> NotLeader:
    return NotLeader("this server does not lead, or has not caught up yet", "Try again in a moment.")
