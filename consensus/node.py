"""The Raft node: drives the core on the reactor thread by persisting, sending and applying each `Ready`.

A fatal error (from the disk, the state machine or the core) stops the node through `fail`, exactly once. Nothing is
acknowledged afterwards.

    propose / receive / tick ──► core ──► Ready ──► messages        immediately
                                            │──► log store ──► writer thread ──► synced ──► core, messages_after_sync
                                            └──► committed entries ──► state machine ──► waiters

Several `Ready`s may be in flight to the disk; the core is notified of them in order. The proposals of one reactor
iteration form one `Ready`. Those that arrive during a write are batched into the next write.
"""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from threading import get_ident
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.threads import deferToThread

from rewinddb.consensus.core import RaftConfig, RaftCore, RaftStatus, Ready, Role, SoftState
from rewinddb.consensus.flush_policy import FlushPolicy
from rewinddb.consensus.flusher import Flusher
from rewinddb.consensus.follower_reads import FollowerReads
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import (
    REFILL_CONTEXT,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    Kind,
    Message,
    Snapshot,
    decode_conf_change,
)
from rewinddb.consensus.ports import Done, NoPeers, Reactor, Snapshots, StateMachine, Transport
from rewinddb.consensus.raftlog import Unreadable
from rewinddb.consensus.waiters import DelayHook, EntryWaiters, ReadWaiters, as_indeterminate
from rewinddb.model.errors import LeadershipLost, NotLeader, Overloaded, RewindError, StorageDamaged, Unfinished

__all__ = ["NoPeers", "Node", "Reactor", "Snapshots", "StateMachine", "Transport"]

_log = logging.getLogger("rewinddb.consensus")

DEFAULT_TICK_S: Final = 0.1
ALONE_TICKS: Final = 10  # a leader without other members has no election or heartbeat to time, and ticks once for these
DEFAULT_QUEUE_BYTES: Final = 64 << 20
DEFAULT_DRAIN_S: Final = 5.0
DRAIN_STEP_S: Final = 0.01
APPLY_BYTES: Final = 1 << 20  # entries applied per call; a backlog takes several calls and yields between them
TIME_SLICE_S: Final = 0.005  # time slice after which the node yields to the reactor
STALL_RETRY_S: Final = 0.005
UNREADABLE_LIMIT_S: Final = 60.0  # how long the next entry to apply may be unreadable before the node fails
LEADERSHIP_LOST: Final = "Leadership was lost before this was known to be committed."
PAUSED: Final = "This server's storage is damaged, so it does not apply the log."
_NORMAL: Final = EntryKind.NORMAL
_LEADER: Final = Role.LEADER
_READ_KINDS: Final = (Kind.READ_INDEX, Kind.READ_INDEX_REPLY)


class NodeListeners(NamedTuple):
    """All callbacks run on the reactor thread."""

    on_applied: Callable[[int], None] | None = None  # gets the applied index, before the entries' waiters run
    on_leadership: Callable[[SoftState], None] | None = None  # the leader or this member's role changed
    on_conf_change: Callable[[ConfChange, ConfState], None] | None = None
    on_fatal: Callable[[RewindError], None] | None = None  # called once, when the node has failed
    on_damage: Callable[[StorageDamaged], object] | None = None  # applying has paused; without it, the node fails


class Node:
    """One member of the Raft group. All methods run on the reactor thread.

    `soon(call)` schedules a call in this or the next reactor iteration; `soon_from_thread` does so from any thread.
    `loop.call_soon` and `loop.call_soon_threadsafe` are the fastest choices, saving 50 µs on an isolated commit. For
    `held`, see `waiters.DelayHook`.

    The fields that hold state are valid as follows:

    Lifecycle
        _is_running        From `start` until the node fails or `stop` has drained it. Only then is `_ticker` active.
        _is_open           While it runs and accepts proposals: not stopping, paused or suspended.
        _stopping, failed  None until `stop` or `fail` is called, and then set for good.
    The log
        _pending           Each `Ready` with something to write, from `_handle` until it is reported as synced.
        _syncs_done        Written by the log writer's thread, as is `_is_wake_posted`. `sync_count` follows it.
        _unreadable_*      The entry whose reading failed last, and since when. Stale once it has been read.
    Applying
        applied_index      Always. The state machine's own may be ahead of it until a `Ready` is applied whole.
        _unapplied         Empty between iterations, unless the node is paused or a retry is due (`_is_retry_due`).
        revealed_index     On a leader that confirms the reads of followers. Otherwise it is old, and delays nothing.
        is_paused          From `pause_applying` until `resume_applying` takes effect. `_pause_reason` is valid then.
    Replacing the rows
        damage             From the first damage until a snapshot has replaced the rows. It implies `is_paused`.
        _refill            From the arrival of a snapshot for damaged rows until it is installed or discarded.
        is_installing      While a snapshot of either kind replaces the rows. No `Ready` is handled meanwhile.
    """

    def __init__(
        self,
        config: RaftConfig,
        store: LogStore,
        machine: StateMachine,
        transport: Transport | None = None,
        *,
        reactor: Reactor,
        snapshots: Snapshots | None = None,
        soon: Callable[[Callable[[], None]], object] | None = None,
        soon_from_thread: Callable[[Callable[[], None]], object] | None = None,
        in_thread: Callable[[Callable[[], int]], Deferred[int]] = deferToThread,
        tick_s: float = DEFAULT_TICK_S,
        queue_bytes: int = DEFAULT_QUEUE_BYTES,
        flush_policy: FlushPolicy | None = None,
        held: DelayHook | None = None,
        listeners: NodeListeners | None = None,
    ) -> None:
        self._reactor = reactor
        self._soon = soon or partial(reactor.callLater, 0)
        self._soon_from_thread = soon_from_thread or reactor.callFromThread
        self._in_thread = in_thread
        self._store = store
        self._machine = machine
        self._transport: Transport = transport or NoPeers()
        self._snapshots = snapshots
        self._tick_s = tick_s
        self._queue_bytes = queue_bytes
        self.flusher = Flusher(
            flush_policy or FlushPolicy(),
            flush=lambda: in_thread(machine.flush),
            release=lambda index: None if self.is_paused else store.release_before(index),
            slowest=lambda: self.slowest_match,
            seconds=reactor.seconds,
            on_failure=self.storage_failed,
        )
        max_bytes = min(config.max_committed_bytes, APPLY_BYTES)
        self.core = RaftCore(replace(config, applied=machine.applied_index, max_committed_bytes=max_bytes), store)
        self.applied_index = machine.applied_index
        self.revealed_index = 0  # reads on followers may have seen this entry, so reads here must see it too
        self.failed: RewindError | None = None
        self.on_applied, self.on_leadership, self.on_conf_change, self.on_fatal, on_damage = (
            listeners or NodeListeners()
        )
        self._waiters = EntryWaiters(held)
        self._reads = ReadWaiters(self.core.read_index, config.election_ticks)
        self.follower_reads = FollowerReads(self, self._transport.send, reactor, self._soon)
        self._before_iteration: Callable[[], object] | None = None  # see before_iteration
        self._is_iteration_scheduled = False
        self._is_running = self._is_open = False
        self._pending: deque[tuple[Ready, bool]] = deque()  # not yet reported to the core; whether it was written
        self._thread = get_ident()
        self._syncs_done = 0  # completed syncs, counted by the log writer
        self.sync_count = 0  # those that were reported to the core
        self.unfinished_count = 0  # time slices spent on entries that take several
        self._is_wake_posted = False
        self._unapplied: deque[Ready] = deque()  # committed entries that wait for a stalled state machine
        self._is_retry_due = False
        self._unreadable_index, self._unreadable_since_s = 0, 0.0
        self.is_installing = False  # a snapshot is replacing the data
        self.is_paused: bool = False  # it votes and appends, but neither applies nor releases the log
        self._pause_reason = PAUSED
        self.damage: StorageDamaged | None = None  # has ended all applying to the present rows
        self._on_damage = on_damage or self.fail
        self._refill: Snapshot | None = None  # received, and waiting for the log to reach it
        self._last_leader_contact_s = reactor.seconds()  # when a leader was last heard from
        self._ticker: Any = None
        self._is_ticking_slowly = False
        self._stopping: Deferred[None] | None = None
        store.on_failure = lambda error: reactor.callFromThread(self.fail, error)
        if snapshots is not None:
            store.snapshot_source = snapshots.newest

    # -- accessors

    @property
    def last_index(self) -> int:
        """The last entry of the log, committed or not."""
        return self.core.last_index

    @property
    def leader_id(self) -> int | None:
        return self.core.leader_id or None

    @property
    def is_leader(self) -> bool:
        """Whether this member believes that it is the leader."""
        return self.core.is_leader

    @property
    def can_serve(self) -> bool:
        """Whether this member is the leader and has applied everything that earlier leaders committed."""
        core = self.core
        return self.failed is None and core.role is _LEADER and self.applied_index >= core.term_start

    @property
    def accepts_proposals(self) -> bool:
        """Whether this member can serve, and would reject a proposal only for a full queue."""
        core = self.core
        return self._is_open and self.can_serve and not core.transferee and core.id in core.tracker.progress

    @property
    def commits_alone(self) -> bool:
        """Whether this leader is the only voter, so that nothing but its own crash can lose an entry."""
        core = self.core
        return not core.others or (
            core.pending_conf_index <= self.applied_index and len(core.tracker.membership.all_voters) == 1
        )

    def can_read(self, log_index: int = 0) -> bool:
        """Whether the applied state includes all writes acknowledged with hard durability, and entry `log_index`.
        Inlines `can_serve` and `core.has_lease`, because every read calls it.
        """
        core = self.core
        return (
            self.failed is None
            and core.role is _LEADER
            and self.applied_index >= core.term_start
            and self.applied_index >= log_index
            and self.applied_index >= self.revealed_index
            and core.clock() < core.lease_until
        )

    @property
    def is_syncing(self) -> bool:
        """Whether entries or a vote are on their way to the disk."""
        return bool(self._pending)

    @property
    def silent_ms(self) -> int:
        """How long ago a leader was last heard from, in milliseconds; 0 for the leader itself."""
        return 0 if self.core.is_leader else round((self._reactor.seconds() - self._last_leader_contact_s) * 1000)

    def status(self) -> RaftStatus:
        """This member's view of the group."""
        return self.core.status()

    # -- requests

    def propose(self, payload: bytes) -> tuple[int, int]:
        """Appends an entry to the leader's log and returns (log_index, raft_term) immediately. Raises NotLeader,
        Overloaded or the node's fatal error, in which case the entry was not appended.
        """
        if not self._is_open:
            raise self._not_running_error()
        if self._store.queued_bytes > self._queue_bytes:
            raise Overloaded(
                f"{self._store.queued_bytes} bytes are waiting for the disk; the limit is {self._queue_bytes}."
            )
        core = self.core
        log_index = core.propose(payload)
        if not self._is_iteration_scheduled:
            self._schedule_iteration()
        return log_index, core.raft_term

    def before_iteration(self, call: Callable[[], object]) -> None:
        """Runs `call` once: before the next iteration, before a leadership transfer, or when the node stops."""
        self._before_iteration = call
        self._schedule_iteration()

    def propose_conf_change(self, change: ConfChange) -> tuple[int, int]:
        """Proposes a change of the membership; like `propose`."""
        if not self._is_open:
            raise self._not_running_error()
        log_index = self.core.propose_conf_change(change)
        self._schedule_iteration()
        return log_index, self.core.raft_term

    def when_applied(self, log_index: int, raft_term: int, done: Done) -> None:
        """Calls `done(None)` once that entry is applied, or `done(LeadershipLost)` if that may never happen."""
        if not self._is_running:
            error = as_indeterminate(self._not_running_error())
            self._soon(lambda: done(error))
        elif log_index > self.applied_index:
            self._waiters.add(log_index, raft_term, done)
        else:
            is_same = self.core.log.term_or_zero(log_index) == raft_term
            lost = "The entry at this index is from another term or has been released."
            self._soon(partial(done, None if is_same else LeadershipLost(lost)))

    def fail_waiters(self, raft_term: int, why: str = LEADERSHIP_LOST) -> None:
        """Fails the waiters for entries of `raft_term` or earlier, whose outcome is then indeterminate.

        Used when this member has lost leadership and knows no other leader, or when its disk is full.
        """
        self._waiters.fail_up_to_term(raft_term, LeadershipLost(why))

    def fail_reads(self, why: str) -> None:
        """Fails the reads that wait for entries which this member cannot apply, so that they try the leader."""
        self._reads.fail(NotLeader(why))

    def read_index(self, done: Done) -> None:
        """Calls `done(None)` once the applied state includes everything committed before this call."""
        if not self._is_running or self.is_paused:
            error = self._not_running_error()
            self._soon(lambda: done(error))
            return
        self._reads.add(done)
        self._schedule_iteration()

    def on_message(self, message: Message) -> None:
        if message.kind in _READ_KINDS and self.follower_reads.on_message(message):
            return
        if message.snapshot is not None and message.context == REFILL_CONTEXT:
            self._guard(self._receive_refill, message.snapshot)
            return
        self._guard(self.core.step, message)
        if message.sender == self.core.leader_id:
            self._last_leader_contact_s = self._reactor.seconds()

    def report_unreachable(self, member: int) -> None:
        """Reports that the last messages to `member` may be lost."""
        self._guard(self.core.report_unreachable, member)

    def report_snapshot(self, member: int, delivered: bool) -> None:
        self._guard(self.core.report_snapshot, member, delivered)

    def transfer_leadership(self, member: int) -> None:
        """Transfers leadership to `member`. Has no effect if its log does not catch up in time."""
        self._run_before_iteration()  # no proposals are accepted during a transfer
        self._guard(self.core.transfer_leadership, member)

    def suspend_proposals(self) -> None:
        """Rejects proposals with NotLeader, as a leadership transfer does. Earlier ones are still committed."""
        self._run_before_iteration()
        self._is_open = False

    def resume_proposals(self) -> None:
        self._is_open = self._is_running and self._stopping is None and not self.is_paused

    # -- lifecycle

    def start(self) -> None:
        """Starts the node. A single-member group elects itself immediately."""
        self._is_running, self._is_open = True, not self.is_paused
        membership = self.core.tracker.membership
        if self.core.is_promotable and set(membership.voters) == {self.core.id} and not membership.is_joint:
            self.core.campaign()
        self._ticker = self._reactor.callLater(self._tick_s, self._tick)
        self.flusher.policy.begin(self.applied_index, self._reactor.seconds())
        self._schedule_iteration()

    def stop(self, drain_s: float = DEFAULT_DRAIN_S) -> Deferred[None]:
        """Stops accepting proposals. Fires when everything is on disk and the log is closed.

        Pending proposals get up to `drain_s` to be applied, and the applied state is then flushed.
        """
        if self._stopping is None:
            self._stopping = Deferred()
            self._is_open = False
            self._drain(self._stopping, self._reactor.seconds() + drain_s)
        return self._stopping

    def _drain(self, stopped: Deferred[None], until: float) -> None:
        is_idle = not self._waiters.is_waiting and not self._pending
        if self._is_running and not is_idle and self._reactor.seconds() < until:
            self._reactor.callLater(DRAIN_STEP_S, self._drain, stopped, until)
            return
        self._shut_down(LeadershipLost("This server is being stopped."))
        flushed = succeed(None) if self.failed is not None or self.damage is not None else self.flush()
        closed = flushed.addCallback(lambda _: self._in_thread(self._close_store))
        closed.addCallbacks(lambda _: stopped.callback(None), stopped.errback)

    def _close_store(self) -> int:
        self._store.close()
        return self.applied_index

    def fail(self, error: Exception) -> None:
        """Stops the node after a fatal error. Acknowledged writes are durable; the others are indeterminate."""
        if self.failed is not None:
            return
        fatal = error if isinstance(error, RewindError) else RewindError(f"The Raft node failed: {error!r}.")
        self.failed = fatal
        _log.error("this member has stopped after a fatal error: %s", fatal, exc_info=error)
        try:
            self._shut_down(as_indeterminate(fatal))
        finally:
            if self.on_fatal is not None:
                self.on_fatal(fatal)

    def _shut_down(self, error: RewindError) -> None:
        self._is_running = self._is_open = False
        if self._ticker is not None and self._ticker.active():
            self._ticker.cancel()
        self._waiters.fail(error)
        self._reads.fail(NotLeader(error.message, error.hint))
        self.follower_reads.stop()

    def _not_running_error(self) -> RewindError:
        if self.is_paused and self._is_running:
            return NotLeader(self._pause_reason)
        return self.failed or NotLeader(f"This member is {'shutting down' if self._is_running else 'not running'}.")

    # -- the loop

    def _schedule_iteration(self) -> None:
        if not self._is_iteration_scheduled:
            self._is_iteration_scheduled = True
            self._soon(self._iterate)

    def _tick(self) -> None:
        self._is_ticking_slowly = self._is_settled_alone()
        ticks = ALONE_TICKS if self._is_ticking_slowly else 1
        self._ticker = self._reactor.callLater(ticks * self._tick_s, self._tick)
        if self.core.is_leader:
            self._last_leader_contact_s = self._reactor.seconds()
        self._guard(self._tick_all)

    def _is_settled_alone(self) -> bool:
        """Whether ticks only have to start the flushes that are due."""
        core = self.core
        is_retrying = self.is_paused or self._refill is not None or core.log.read_error is not None
        return core.is_leader and not core.others and not core.hold_votes_ticks and not is_retrying

    def _tick_all(self) -> None:
        self._reads.tick()
        self.core.tick()
        self.follower_reads.tick()
        if self.is_paused:
            self.fail_waiters(self.core.raft_term, self._pause_reason)
            self.fail_reads(self._pause_reason)
        if self._refill is not None:
            self._try_refill(self._refill)
        if self.core.log.read_error is not None:
            self._retry_reading(self.core.log.read_error)

    def _retry_reading(self, error: Unreadable) -> None:
        """Lets the core read the next entries to apply again. Raises the error once it has lasted."""
        log_index, now_s = self.core.log.applying + 1, self._reactor.seconds()
        if log_index != self._unreadable_index:
            self._unreadable_index, self._unreadable_since_s = log_index, now_s
            _log.warning("retrying log entry %d for up to %.0f seconds: %s", log_index, UNREADABLE_LIMIT_S, error)
        elif now_s - self._unreadable_since_s >= UNREADABLE_LIMIT_S:
            raise error
        voters = self.core.tracker.membership.all_voters
        if successors := [(match, member) for member, match in self.matches().items() if member in voters]:
            self.transfer_leadership(max(successors)[1])  # a leader that cannot apply would stall the whole cluster
        self.core.log.retry_reading()

    def _guard(self, call: Callable[..., object], *args: Any) -> None:
        """Runs a step of the core, and handles the `Ready` that follows."""
        if not self._is_running:
            return
        try:
            call(*args)
        except Exception as error:
            self.fail(error)
        self._schedule_iteration()

    def _run_before_iteration(self) -> None:
        if self._before_iteration is not None:
            begin, self._before_iteration = self._before_iteration, None
            begin()

    def _iterate(self) -> None:
        """Runs one iteration: handles all pending work of the core."""
        try:
            self._run_before_iteration()
            self._is_iteration_scheduled = False  # cleared only now, so that work added above joins this iteration
            if self._before_iteration is not None:  # a callback registered work for the next iteration
                self._schedule_iteration()
            if self._is_running:
                self._process_ready()
        except Exception as error:
            self.fail(error)

    def _process_ready(self) -> None:
        core, seconds = self.core, self._reactor.seconds
        if self._reads.new:
            self._reads.flush()
        until = (now := seconds()) + TIME_SLICE_S
        while core.has_ready() and self._is_running and not self.is_installing:
            self._handle(core.ready())
            now = seconds()
            if now >= until:
                self._schedule_iteration()
                return
        flusher = self.flusher
        if flusher.in_progress is None and flusher.policy.is_due(self.applied_index, now) and not self.is_paused:
            flusher.flush()

    def _handle(self, ready: Ready) -> None:
        if ready.soft_state is not None and self.on_leadership is not None:
            self.on_leadership(ready.soft_state)
        if ready.messages:
            if self.follower_reads.confirming_term == self.core.raft_term:
                self.revealed_index = self.core.log.committed  # a follower may apply it before this member does
            self._transport.send(ready.messages)
        if ready.hard_state is not None and ready.is_only_commit:
            self._store.defer_commit(ready.hard_state)
        elif ready.snapshot is not None:
            self._install(ready, ready.snapshot)
        elif ready.needs_write:
            is_written = self._store.append(ready.entries, ready.hard_state, self._synced)
            self._pending.append((ready, is_written))
            if not is_written and len(self._pending) == 1:
                self._acknowledge()
        if ready.committed_entries:
            self._unapplied.append(ready)
            self._apply_committed()
        if ready.read_states:
            self._reads.confirmed(ready.read_states, self.applied_index)

    def _synced(self) -> None:
        """Called on any thread when an append is on disk. Wakes the reactor once for several of them."""
        self._syncs_done += 1
        if not self._is_wake_posted:
            self._is_wake_posted = True
            soon = self._soon if get_ident() == self._thread else self._soon_from_thread
            soon(self._wake)

    def _wake(self) -> None:
        self._is_wake_posted = False  # clear before reading the count, so that a later sync posts again
        if not self._is_running:
            return
        try:
            self._acknowledge()
            self._process_ready()
        except Exception as error:
            self.fail(error)

    def _acknowledge(self) -> None:
        """Reports synced `Ready`s to the core in order, then sends their `messages_after_sync`."""
        pending, core = self._pending, self.core
        messages: list[Message] = []
        while pending:
            ready, is_written = pending[0]
            if is_written:
                if self.sync_count >= self._syncs_done:
                    break
                self.sync_count += 1
                self._store.mark_synced()
            pending.popleft()
            core.synced(ready)
            messages += ready.messages_after_sync
        if messages:
            self._transport.send(messages)

    # -- applying

    def _apply_committed(self) -> None:
        """Applies committed entries. If the state machine is stalled, retries after a delay."""
        unapplied = self._unapplied
        while unapplied and self._is_running and not self.is_paused:
            ready = unapplied[0]
            entries = ready.committed_entries
            try:
                self._machine.apply([(entry.index, entry.data if entry.kind is _NORMAL else b"") for entry in entries])
            except Overloaded as stall:
                self.unfinished_count += isinstance(stall, Unfinished)
                if not self._is_retry_due:
                    self._is_retry_due = True
                    self._reactor.callLater(0 if isinstance(stall, Unfinished) else STALL_RETRY_S, self._retry)
                return
            except StorageDamaged as error:
                self.storage_failed(error)
                return
            unapplied.popleft()
            self._applied(ready, entries)

    def _applied(self, ready: Ready, entries: list[Entry]) -> None:
        if entries[-1].index <= self.applied_index or self.core.log.snapshot is not None:
            self.core.applied(ready)  # a snapshot arrived meanwhile: its index and membership take precedence
            return
        last = self.applied_index = entries[-1].index
        for entry in entries:
            if entry.kind is not _NORMAL:
                self._change_membership(entry)
        self.core.applied(ready)
        if self.on_applied is not None:
            self.on_applied(last)
        self.flusher.policy.add(ready.committed_bytes)
        self._waiters.applied(entries)
        self._reads.applied(last)
        if self.follower_reads.unapplied:
            self.follower_reads.release_applied()
        if not self.core.others:
            self._store.release_cache(last)

    def _retry(self) -> None:
        self._is_retry_due = False
        self._guard(self._apply_committed)

    def _change_membership(self, entry: Entry) -> None:
        change = decode_conf_change(entry.data)
        conf_state = self.core.apply_conf_change(change)
        self._store.save_conf_state(entry.index, conf_state)
        if self._is_ticking_slowly and self._is_running:  # the new member needs heartbeats
            self._is_ticking_slowly = False
            self._ticker.cancel()
            self._ticker = self._reactor.callLater(self._tick_s, self._tick)
        if self.on_conf_change is not None:
            self.on_conf_change(change, conf_state)

    def _install(self, ready: Ready, snapshot: Snapshot) -> None:
        """Replaces the state and the log with a snapshot. No other `Ready` is handled until this completes."""
        if self._snapshots is None:
            raise RewindError(f"Received a snapshot at index {snapshot.index}, but snapshots are not enabled.")
        self.is_installing = True

        def installed(error: Exception | None) -> None:
            self.is_installing = False
            self._guard(self._installed, ready, snapshot, error)

        self._snapshots.install(snapshot, installed)

    def _installed(self, ready: Ready, snapshot: Snapshot, error: Exception | None) -> None:
        if error is not None:
            raise error
        self._store.restart_after(snapshot)
        self.applied_index = snapshot.index
        self._pending.append((ready, self._store.append(ready.entries, ready.hard_state, self._synced)))
        self._rows_replaced(snapshot.index)

    def _rows_replaced(self, log_index: int) -> None:
        self._waiters.fail_up_to_index(log_index)
        self._reads.applied(log_index)
        self.follower_reads.release_applied()
        self.damage = None
        self.resume_applying()

    # -- damaged rows

    @property
    def is_refilling(self) -> bool:
        """Whether a snapshot has arrived that is about to replace the rows."""
        return self._refill is not None or self.is_installing

    def storage_failed(self, error: Exception) -> None:
        """Pauses applying until a snapshot replaces the rows, if they are damaged. Any other error is fatal."""
        if not isinstance(error, StorageDamaged):
            self.fail(error)
        elif self.damage is None:
            self.damage = error
            self.pause_applying()
            self._on_damage(error)

    def pause_applying(self, reason: str = PAUSED) -> None:
        self.is_paused, self._is_open, self._pause_reason = True, False, reason

    def resume_applying(self) -> None:
        """Has no effect if applying has failed, or while the rows are being replaced."""
        if self.is_paused and self.damage is None and not self.is_installing:
            self.is_paused = False
            self.resume_proposals()
            self._guard(self._apply_committed)

    def _receive_refill(self, snapshot: Snapshot) -> None:
        assert self._snapshots is not None
        if self._refill is None:
            self._refill = snapshot
            self._try_refill(snapshot)
        elif snapshot != self._refill:
            self._snapshots.discard(snapshot)

    def _try_refill(self, snapshot: Snapshot) -> None:
        """Swaps the rows once the snapshot's entry is committed and on disk here, so that the log leads on from it."""
        assert self._snapshots is not None
        log = self.core.log
        if self.is_installing or log.snapshot is not None or self.flusher.in_progress is not None:
            return
        if not self.is_paused or snapshot.index < self._machine.applied_index:
            self._refill = None
            self._snapshots.discard(snapshot)
        elif snapshot.index <= log.appliable_index(allow_unstable=False) and not self.core.is_leader:
            self._refill, self.is_installing = None, True
            self._snapshots.refill(snapshot, partial(self._guard, self._refilled, snapshot))

    def _refilled(self, snapshot: Snapshot, error: Exception | None) -> None:
        self.is_installing = False
        if error is not None:
            raise error
        self._unapplied.clear()
        self.core.skip_applying(snapshot)
        self._store.save_conf_state(snapshot.index, snapshot.conf)
        self.applied_index = snapshot.index
        self._rows_replaced(snapshot.index)

    # -- flushing and log release

    def flush(self) -> Deferred[None]:
        """Makes the applied state durable now, and releases the log that it covers."""
        return self.flusher.flush()

    @property
    def slowest_match(self) -> int | None:
        """The last entry that every member has. None unless this member is a leader with followers."""
        return min(self.matches().values(), default=None)

    def matches(self) -> dict[int, int]:
        """The last entry that each other member has. Empty unless this member is the leader."""
        core = self.core
        return {member: core.tracker.progress[member].match for member in core.others} if core.is_leader else {}
