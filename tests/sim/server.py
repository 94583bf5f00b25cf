"""A simulated server: the real node, log, state machine, replica and fibers on a fake disk and clock.

Only the `Disk`, the engine's last flush and `installed` survive a crash; `start` recreates the rest. The log writer's
thread is replaced by simulation events.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import msgspec
from greenlet import GreenletExit
from twisted.internet.defer import Deferred

import rewinddb.consensus.logstore as logstore_module
from rewinddb.consensus.core import RaftConfig
from rewinddb.consensus.flush_policy import FlushPolicy
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Message, Snapshot
from rewinddb.consensus.node import Node, NodeListeners
from rewinddb.model.errors import Corrupt, DiskFull, RewindError, StorageDamaged, SyncFailed
from rewinddb.model.log.effect import Effect, encode
from rewinddb.proxy.fibers import Fiber, FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.log_clock import SECOND
from rewinddb.server.host.log_time import LogTime
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites
from rewinddb.wal.record import FIRST_ENTRY_KIND, Kind, Record
from rewinddb.wal.writer import Close, LogWriter, QueueItem
from tests.memory_engine import MemoryEngine
from tests.sim.clocks import Memory
from tests.sim.disk import Disk, PowerCut
from tests.sim.world import ServerClock, Violation, World

if TYPE_CHECKING:
    from tests.sim.plan import Plan

FOLDER = Path("log")
NO_ROOM = 0.01
"""The probability that an asynchronous sync is rejected."""


class SteppedWriter(LogWriter):
    """A log writer whose thread is replaced by simulation events."""

    owner: SimServer

    def start(self) -> None:
        """There is no thread to start."""

    def _enqueue(self, item: QueueItem) -> None:
        """Queues a command and schedules its execution."""
        super()._enqueue(item)
        if not isinstance(item, Close):
            self.owner.wake_writer()

    def close(self, wait: bool = True) -> None:
        """Writes the queued items now."""
        self._enqueue_held()
        super().close(wait=False)
        self.step()

    def step(self) -> None:
        """Processes the queue as the thread would."""
        try:
            while not self._queue.empty() and self.failed is None and self._write_next():
                pass
        except OSError as error:
            self._stop(error)

    def _write(self, records: Sequence[Record]) -> tuple[int, list[tuple[int, int]]]:
        self._written = records
        return super()._write(records)

    def _mark_synced(self, end: int, notes: list[tuple[int, int]]) -> None:
        super()._mark_synced(end, notes)
        self.owner.note_durable(self._written)


class SimSyncer:
    """Simulated asynchronous syncs."""

    def __init__(self, owner: SimServer, clock: ServerClock) -> None:
        self._owner = owner
        self._clock = clock
        self._in_flight: tuple[int, Callable[[OSError | None], None]] | None = None

    def begin(self, handle: int, ended: Callable[[OSError | None], None]) -> bool:
        """Schedules a sync, or occasionally rejects it."""
        if self._owner.world.chance(NO_ROOM):
            return False
        self._in_flight = handle, ended
        self._clock.callLater(self._owner.disk_delay(), self._end)
        return True

    def wait(self) -> None:
        """Completes the sync in flight."""
        if self._in_flight is not None:
            (handle, ended), self._in_flight = self._in_flight, None
            ended(self._sync(handle))

    @property
    def is_completion_thread(self) -> bool:
        """There is one thread."""
        return True

    def soon(self, call: Callable[[], None]) -> object:
        return self._clock.callLater(0, call)

    def _end(self) -> None:
        if self._in_flight is not None:
            self._owner.at_risk(self.wait)

    def _sync(self, handle: int) -> OSError | None:
        try:
            self._owner.disk.datasync(handle)
        except OSError as error:
            return error
        return None


class EndingPool(FiberPool):
    """A fiber pool that can kill its fibers, since the garbage collector cannot free a blocked one."""

    def __init__(self, clock: ServerClock) -> None:
        super().__init__(clock, clock.seconds)
        self._waiting: list[Any] = []

    def run(self, work: Any, item: Any, done: Any) -> None:
        """Runs an item, and tracks its fiber if it blocks."""
        super().run(work, item, done)
        if item.fiber is not None:
            self._waiting.append(item)

    def end(self) -> None:
        """Kills all fibers."""
        for fiber in [*self._idle, *(item.fiber for item in self._waiting)]:
            if isinstance(fiber, Fiber):  # otherwise it has finished or returned a promise
                fiber.switch.__self__.throw(GreenletExit)  # type: ignore[attr-defined]


class SimServer:
    """A server with its disk. `core`, `node` and the other per-process parts exist while `is_running`."""

    def __init__(self, world: World, plan: Plan, member_id: int, initial: ConfState) -> None:
        self.world = world
        self.plan = plan
        self.id = member_id
        self.initial = initial
        self.disk = Disk(world.rng)
        self._space = Random(world.seed * 100 + member_id)
        self.engine = MemoryEngine()
        self.installed: Snapshot | None = None
        self.send: Callable[[Sequence[Message]], None] = lambda _messages: None
        self.on_stopped: Callable[[SimServer], None] = lambda _server: None
        self.on_membership: Callable[[SimServer], None] = lambda _server: None
        self.others: Callable[[], list[SimServer]] = list
        self.is_running = False
        self.is_rotten = False
        self.is_damaged = False
        self.fails_to_apply = False
        self.is_broken = False
        self.is_retired = False
        self.sync_delay = 0.001
        self.wall_offset = 0.0
        self.durable_terms: dict[int, int] = {}
        """The term of every entry that is on the disk."""
        self.durable_floor = 0
        """Everything up to here is covered by the durable state."""
        self.durable_vote = (0, 0)
        self.node: Any = None
        self._pools: list[EndingPool] = []
        """Across restarts."""

    # -- lifecycle

    def start(self) -> None:
        """Starts from the disk's contents. A damaged disk disables the server permanently."""
        world, plan = self.world, self.plan
        self.clock = ServerClock(world, world.rng.uniform(1 - plan.drift, 1 + plan.drift), self)
        self._writer_due = False
        self.kernel = SimSyncer(self, self.clock)
        writer = type("Writer", (SteppedWriter,), {"owner": self})
        try:
            self._build_state()
            with patch.object(logstore_module, "LogWriter", writer):
                self.store = LogStore(
                    FOLDER,
                    self.machine.applied_index,
                    installed=self.installed,
                    files=self.disk,
                    segment_bytes=plan.segment_bytes,
                    cache_bytes=plan.cache_bytes,
                    syncs=self.kernel if plan.kernel_syncs else None,
                )
        except Corrupt as error:
            if not self.is_rotten:
                raise Violation(f"server {self.id} finds its log damaged: {error}") from error
            self.is_broken = True
            self.world.log(f"server {self.id} finds the damage of its disk")
            return
        except PowerCut:
            self.disk.cut_power()
            world.log(f"server {self.id} loses its power while it starts")
            self.on_stopped(self)
            return
        if self.is_rotten:
            raise Violation(f"server {self.id} starts with a damaged log")
        self._note_durable_at_start()
        if self.store.last_index() == 0 and self.store.initial_state()[1] == ConfState():
            self.store.bootstrap(self.initial)
        self.node = Node(
            self._config(),
            self.store,
            self,
            self,
            snapshots=self,
            reactor=self.clock,
            soon=lambda call: self.clock.callLater(plan.iteration_delay_s, call),
            in_thread=self._in_thread,
            tick_s=plan.tick_s,
            flush_policy=FlushPolicy(plan.flush_bytes, plan.flush_s, plan.keep_entries),
            listeners=NodeListeners(on_damage=lambda _error: world.log(f"server {self.id} cannot apply its log")),
        )
        self.node.on_applied = self._applied
        self.node.on_leadership = self._leadership
        self.node.on_fatal = self._fatal
        self.node.on_conf_change = lambda _change, _state: self.on_membership(self)
        self._keep_time()
        self.membership = self.node.core.tracker.membership
        self._build_queries()
        self.is_running = True
        self.seen: tuple[int, ...] = ()
        self.checked_commit = 0
        self.checked_applied = -1
        world.log(f"server {self.id} starts: log to {self.store.last_index()}, applied {self.machine.applied_index}")
        self.node.start()

    def _config(self) -> RaftConfig:
        plan, clock = self.plan, self.clock
        return RaftConfig(
            self.id,
            election_ticks=10,
            heartbeat_ticks=plan.heartbeat_ticks,
            max_message_bytes=plan.max_message_bytes,
            max_committed_bytes=plan.max_committed_bytes,
            max_uncommitted_bytes=plan.max_uncommitted_bytes,
            max_inflight_messages=plan.max_inflight_messages,
            check_quorum=plan.check_quorum,
            pre_vote=plan.pre_vote,
            lease_reads=plan.lease_reads,
            group_sends=plan.group_sends,
            rng=self.world.rng.randrange,
            clock=lambda: int(clock.seconds() * 1000),
            lease=int(plan.tick_s * 7000),
        )

    def _build_state(self) -> None:
        self.machine = Machine(self.engine, clock=lambda: 0.0)

    def _build_queries(self) -> None:
        self.pending = PendingWrites(self.machine.store)
        self.fibers = EndingPool(self.clock)
        self._pools.append(self.fibers)
        self.replica = Replica(
            self.node,
            self.machine.store,
            self.pending,
            self.fibers,
            lambda: self.time.now_ms(),
            require_feature=lambda feature: None,
            on_proposed=self.machine.note_proposed,
            seconds=self.clock.seconds,
        )
        self.node.follower_reads.newest_soft = lambda: self.replica.newest_soft

    def _keep_time(self) -> None:
        """Creates the log clock. Each start counts as a new boot."""
        file: Any = Memory()
        uptime = lambda: int(self.clock.seconds() * SECOND)  # noqa: E731
        self.time = LogTime(file, self.store, uptime, self.system, lambda: "", write_file=Memory.write_bytes)
        self.time.connect(
            self.node,
            lambda kind: self.machine.catalog.documents(kind),
            lambda effects: self._propose_step(effects(self.machine.catalog)),
            self,
        )
        self._tick(self.clock)

    def system(self) -> int:
        """The wall clock, in nanoseconds."""
        return int((self.world.now + self.wall_offset) * SECOND)

    def _tick(self, clock: ServerClock) -> None:
        self.time.tick()
        clock.callLater(1.0, self._tick, clock)

    def _propose_step(self, effects: list[Effect]) -> Deferred[None]:
        """Proposes a clock step."""
        done: Deferred[None] = Deferred()
        place = self.node.propose(encode(effects, self.time.now_ms()))
        self.node.when_applied(*place, lambda error: done.errback(error) if error else done.callback(None))
        return done

    def publish(self, subject: str, values: Callable[[], Any]) -> None:
        """The status sent to the other members."""
        self._values = values

    def max_delay_s(self, member: int) -> float:
        return 0.0

    def all_of(self, subject: str) -> dict[int, tuple[float, Any]]:
        """The other members' current status."""
        return {server.id: (0.0, server._values()) for server in self.others() if server.clock.missed is None}

    def crash(self, power: bool) -> None:
        """Kills the process, or cuts the machine's power."""
        if not self.is_running:
            return
        self.world.log(f"server {self.id} {'loses its power' if power else 'is killed'}")
        self._end_run()
        if power:
            self.disk.cut_power()
        else:
            self.disk.stop()
        self.engine.crash()

    def end(self) -> None:
        """Releases all resources at the end of the history."""
        self.clock.is_dead = True
        self.is_running = False
        for pool in self._pools:
            pool.end()

    def _end_run(self) -> None:
        self.is_running = False
        self.clock.is_dead = True
        self.on_stopped(self)

    def stop(self) -> None:
        """Stops cleanly, as on SIGTERM."""
        self.world.log(f"server {self.id} is stopped")

        def stopped(_result: object) -> None:
            self._end_run()
            self.disk.stop()
            self.engine.crash()

        self.node.stop(drain_s=0.5).addBoth(stopped)

    def _fatal(self, error: RewindError) -> None:
        allowed = isinstance(error, DiskFull | SyncFailed) or (isinstance(error, Corrupt) and self.is_rotten)
        if not allowed:
            self.world.fail(f"server {self.id} stops itself: {error!r}", error)
        self.world.log(f"server {self.id} stops itself: {type(error).__name__}")
        self.world.after(0, self.crash, False)  # noqa: FBT003

    # -- the log writer

    def wake_writer(self) -> None:
        """Called when an item is queued for the log."""
        if not self._writer_due:
            self._writer_due = True
            self.clock.callLater(self.disk_delay(), self._write)

    def disk_delay(self) -> float:
        """A random disk latency, in seconds."""
        return self.world.rng.uniform(0.5, 1.5) * self.sync_delay

    def _write(self) -> None:
        self._writer_due = False
        writer = self.store._writer
        assert isinstance(writer, SteppedWriter)
        self.at_risk(writer.step)

    def at_risk(self, call: Callable[[], None]) -> None:
        """Runs a disk operation, during which power may fail."""
        if self.world.chance(self.plan.cut_in_write):
            self.disk.cut_after = self.world.rng.randrange(3)
        try:
            call()
        except PowerCut:
            self.crash(power=True)
        self.disk.cut_after = None

    def note_durable(self, records: Sequence[Record]) -> None:
        """Records that these records are on disk."""
        for record in records:
            if record.kind >= FIRST_ENTRY_KIND:
                self.durable_terms[record.log_index] = record.raft_term
            elif record.kind == Kind.HARD_STATE:
                self.durable_vote = (record.raft_term, int.from_bytes(record.payload, "little"))
            elif record.kind in (Kind.TRUNCATE, Kind.RESTART):
                if record.kind == Kind.RESTART:
                    self.durable_floor = record.log_index
                for index in [index for index in self.durable_terms if index > record.log_index]:
                    del self.durable_terms[index]

    def _note_durable_at_start(self) -> None:
        store = self.store
        self.durable_floor = store.first_index() - 1
        self.durable_terms = {index: store.term(index) for index in range(store.first_index(), store.last_index() + 1)}
        state, _ = store.initial_state()
        self.durable_vote = (state.raft_term, state.vote)

    def has_durable(self, index: int, raft_term: int) -> bool:
        """Whether the disk holds that entry, or a state that covers it."""
        return index <= self.durable_floor or self.durable_terms.get(index) == raft_term

    def has_durable_index(self, index: int) -> bool:
        """Whether the disk holds an entry there, of any term."""
        return index <= self.durable_floor or index in self.durable_terms

    # -- the node's ports: state machine, snapshots, threads

    @property
    def applied_index(self) -> int:
        return self.machine.applied_index

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        if self.fails_to_apply:
            raise StorageDamaged("A block does not match its checksum.")
        self.machine.apply(entries)

    def flush(self) -> int:
        return self.machine.flush()

    def newest(self) -> Snapshot:
        """The snapshot's data holds the whole applied state."""
        core, index = self.node.core, self.machine.applied_index
        rows = list(self.engine._table.items())
        conf = core.tracker.membership.conf_state()
        return Snapshot(index, core.log.term(index), conf, msgspec.msgpack.encode(rows))

    def install(self, snapshot: Snapshot, done: Callable[[Exception | None], None]) -> None:
        self.clock.callLater(self.world.rng.uniform(0.001, 0.2), self._install, snapshot, done)

    def refill(self, snapshot: Snapshot, done: Callable[[Exception | None], None]) -> None:
        self.clock.callLater(self.world.rng.uniform(0.001, 0.2), self._install, snapshot, done, True)  # noqa: FBT003

    def discard(self, snapshot: Snapshot) -> None:
        """A snapshot is only its message."""

    def _install(self, snapshot: Snapshot, done: Callable[[Exception | None], None], is_refill: bool = False) -> None:
        if self._space.random() < self.plan.failed_installs:
            self.world.log(f"server {self.id} has no room for a snapshot to {snapshot.index}")
            done(DiskFull("There is no room for the snapshot."))
            return
        changes = WriteSet()
        for key, value in msgspec.msgpack.decode(snapshot.data, type=list[tuple[bytes, bytes]]):
            changes.put(key, value)
        self.engine = MemoryEngine()
        self.engine.write(changes, snapshot.index)
        self.engine.flush()
        self.installed = None if is_refill else snapshot
        self.is_damaged = self.fails_to_apply = False
        self.node.core.campaign_delay_ticks = 0
        self._build_state()
        self._build_queries()
        self.world.log(f"server {self.id} {'is refilled' if is_refill else 'takes a snapshot'} to {snapshot.index}")
        if is_refill and self.world.chance(0.2):
            self.crash(power=True)  # before the node has heard of its new rows
        else:
            done(None)

    def _in_thread(self, call: Callable[[], int]) -> Deferred[int]:
        result: Deferred[int] = Deferred()

        def run() -> None:
            try:
                value = call()
            except Exception as error:
                result.errback(error)
            else:
                result.callback(value)

        self.clock.callLater(self.world.rng.uniform(0.001, 0.05), run)
        return result

    # -- node listeners

    def _applied(self, applied_index: int) -> None:
        self.replica.settle(applied_index)

    def _leadership(self, _state: object) -> None:
        self.time.leadership_changed()
        if not self.node.is_leader:
            self.replica.drop()
