"""Supervises the reader processes: starts, monitors and replaces them, and distributes connections to them.

A reader failure closes that reader's client connections and has no other effect.
"""

import asyncio
import logging
import shutil
import socket
from collections import Counter
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, DeferredList

from rewinddb.conf.settings import Settings
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import HandoffState, SendConnection
from rewinddb.proxy.listener import DriverListener
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.readers.adoption import adopt_connection
from rewinddb.server.readers.channel import MessageKind, ReaderChannel
from rewinddb.server.readers.messages import RaftTerms, ReaderSetup, ReaderStatus
from rewinddb.server.readers.placement import ServerPlacement, rebalance
from rewinddb.server.readers.publishing import StatePublisher
from rewinddb.server.readers.read_load import ConnectionBurstDetector, IdleDetector, ReadLoadDetector
from rewinddb.server.readers.reader_handle import ForwarderFactory, ReaderHandle
from rewinddb.server.readers.scan_peer import ScanPeer
from rewinddb.server.readers.shared_page import APPLIED, LEASE, MEMORY, MEMORY_LIMIT
from rewinddb.server.readers.sizing import MemoryPlan, has_hard_links
from rewinddb.server.system_tables import ServerInfo
from rewinddb.storage.damage import SUSPICIONS
from rewinddb.storage.machine import Machine

log = logging.getLogger("rewinddb.readers")

HANG_TIMEOUT_S: Final = 15  # a reader silent for this long is killed
STARTUP_TIMEOUT_S: Final = 120  # the same limit during startup
FEED_ACK_TIMEOUT_S: Final = 1  # after this much silence, write responses stop waiting for a reader's feeds
INITIAL_BACKOFF_S: Final = 1.0  # initial backoff after a failure; doubles each time
MAX_BACKOFF_S: Final = 60.0
CHECKPOINT_INTERVAL_S: Final = 5.0  # pause between two checkpoints
MAX_LAG_BYTES: Final = 256 << 20  # log retained for a reader; one that lags further gets a new checkpoint
EXIT_TIMEOUT_S: Final = 10.0
BACKOFF_RESET_TICKS: Final = 60  # seconds without a failure after which the backoff resets


@dataclass(eq=False, repr=False)
class ReaderSetupFactory:
    """Builds each reader's `ReaderSetup`. For `make_forwarder` and `make_peer`, see `ReaderHandle`."""

    settings: Settings
    memory: MemoryPlan
    data_directory: DataDirectory
    server_info: Callable[[], ServerInfo]
    make_forwarder: ForwarderFactory
    make_peer: Callable[[ReaderChannel], ScanPeer]

    def __post_init__(self) -> None:
        self._settings: dict[str, Any] = msgspec.to_builtins(self.settings)
        self.lock = self.data_directory.lock  # descriptor of the data directory's lock

    def setup(self, rows: Path, terms: RaftTerms, forwards_scans: bool, slot: int) -> ReaderSetup:
        """The `ReaderSetup` for a reader that starts from the checkpoint `rows`."""
        identity = self.data_directory.identity
        return ReaderSetup(
            settings=self._settings,
            server_info=self.server_info(),
            cluster_id=identity.cluster_id,
            login_secret=identity.login_secret,
            rows=str(rows),
            log=str(self.data_directory.log),
            terms=terms,
            cache_bytes=self.memory.cache_share_bytes,
            memory_bytes=self.memory.process.max_bytes,
            processes=self.memory.readers + 1,
            slot=slot,
            forwards_scans=forwards_scans,
        )


@dataclass(eq=False, repr=False)
class ReaderSupervisor:
    """Keeps the planned number of readers running.

    Args:
        plan: Determines the number of readers.
        directory: Where checkpoints are created. The server removes leftovers at startup.
        retained_log: The log retained for other consumers.
        clients, listener: Those of the server's own driver connections.
        on_log_record: Receives the level and message of each record that a reader logs.
        traffic: Returns a table's traffic counters.
        resize_cache: Sets the size of the server's cache.
    """

    plan: MemoryPlan
    _: KW_ONLY
    directory: Path
    machine: Machine
    retained_log: LogRetention
    publisher: StatePublisher
    setup_factory: ReaderSetupFactory
    clients: Clients
    listener: Callable[[], DriverListener]
    on_log_record: Callable[[str, str], None]
    traffic: Callable[[int], TableCounters]
    query_stats: QueryStats
    resize_cache: Callable[[int], None]
    loop: asyncio.AbstractEventLoop

    def __post_init__(self) -> None:
        self.count = self.plan.readers
        self.placement = ServerPlacement(self.clients, self.scanner)
        self._bursts = ConnectionBurstDetector(self.clients, lambda: self.listener().listening_fds)
        self._idle = IdleDetector(0)
        # None while the readers are wanted.
        self.read_load = ReadLoadDetector(self.clients) if self.plan.starts_on_demand else None
        self._delayed_responses = self.publisher.held
        self._slots = self.publisher.page.slots
        self.running = self.publisher.running
        self._checkpoint_index: int | None = None  # the applied index when the checkpoint in progress began
        self._checkpoint_count = 0
        self._backoff = Backoff(INITIAL_BACKOFF_S, MAX_BACKOFF_S)
        self._ticks_since_failure = 0
        self._is_started = self._is_stopping = False
        self._draining: dict[ReaderHandle, Deferred[None]] = {}
        self._awaiting_checkpoint: list[ReaderHandle] = []
        self._maintenance_timer: Any = None

    # -- lifecycle

    def begin(self) -> None:
        """Starts the readers one by one, or waits for `read_load`. Call once the driver port is listening."""
        self._is_started = True
        self.publisher.applied(self.machine.applied_index)
        self.publisher.publish_lease()
        if self.read_load is None:
            self._schedule_maintenance()

    def tick(self) -> None:
        """Starts and stops readers by demand, rebalances connections and kills hung readers. Call every second."""
        if not self._is_started:
            return
        self._slots[MEMORY_LIMIT] = self.plan.process.max_bytes
        has_lease = self._slots[LEASE] > 0
        self._bursts.update()
        if self.read_load is not None:
            if self.read_load.is_sustained(has_lease, self._bursts.is_active) and has_hard_links(self.directory):
                self._start_on_demand()
        elif self.plan.starts_on_demand and self._is_idle():
            self._retire()
        if self.read_load is None or len(self.running):
            self._supervise(has_lease)

    def _start_on_demand(self) -> None:
        count = self.plan.fit_to_available_memory()
        if not count:
            return
        self.count = count
        self.read_load = None
        self._idle = IdleDetector(self.running.queries_total)
        log.info("sustained read load: starting %d reader processes", self.count)
        for reader in self.running:
            reader.is_retiring = False
        self._fit_cache()
        self._schedule_maintenance()

    def _is_idle(self) -> bool:
        is_busy = self._bursts.is_active or any(not reader.status.is_scan_free for reader in self.running)
        return self._idle.is_idle(self.running.queries_total, is_busy=is_busy)

    def _retire(self) -> None:
        """Lets the readers hand back their connections and end, since each of them applies every write."""
        log.info("no read load: stopping the reader processes")
        self.read_load = ReadLoadDetector(self.clients)
        for reader in self.running:
            reader.is_retiring = True
        self._fit_cache()

    def _fit_cache(self) -> None:
        """Leaves the readers their shares of the cache, for as long as any is running or planned."""
        is_shared = self.read_load is None or len(self.running)
        self.resize_cache(self.plan.cache_share_bytes if is_shared else self.plan.cache_bytes)

    def _supervise(self, has_lease: bool) -> None:
        self._rebalance()
        self._bursts.share_listening_sockets(self.running, has_lease)
        self._update_handoff()
        self._send_user_counts()
        self._ticks_since_failure += 1
        if self._ticks_since_failure > BACKOFF_RESET_TICKS:
            self._backoff.reset()
        for reader in self.running:
            if reader.is_retiring and reader.is_ready:
                reader.channel.send(MessageKind.RETIRE, None)
            silent_s = reader.tick()
            if silent_s > (HANG_TIMEOUT_S if reader.is_ready else STARTUP_TIMEOUT_S):
                log.error("killing reader %d: no status report for %d s", reader.pid, reader.silent_ticks)
                reader.end()
            elif silent_s > FEED_ACK_TIMEOUT_S:
                self._delayed_responses.on_delivered(reader, self._slots[APPLIED])

    def restart(self) -> None:
        """Restarts all readers after the whole state was replaced."""
        self._fit_cache()
        for reader in self.running:
            reader.end()

    def rows_reopened(self) -> None:
        """Called when the server has a new engine with the same rows, so that the readers' copies are still valid."""
        self._fit_cache()
        self.renew_checkpoints(is_purge=False)

    def renew_checkpoints(self, is_purge: bool = True) -> None:
        """Makes the readers switch to new checkpoints, which keeps their connections open."""
        self.running.broadcast(MessageKind.RENEW_CHECKPOINT, is_purge)

    def reopen(self) -> None:
        """Makes the readers reopen their log files and reload certificates."""
        self.running.broadcast(MessageKind.REOPEN, None)

    def stop_accepting(self) -> None:
        """Stops the readers from accepting connections, before the port is closed."""
        self._is_stopping = True
        self._bursts.share_listening_sockets(self.running, may_share=False)

    def drain(self, seconds: float) -> Deferred[Any]:
        """Stops accepting queries. Fires when all readers' connections are closed."""
        self._is_stopping = True
        for reader in self.running:
            if reader.is_ready:
                self._draining[reader] = Deferred()
                reader.channel.send(MessageKind.DRAIN, seconds)
        return DeferredList(list(self._draining.values()))

    def stop(self) -> None:
        """Kills all readers and waits for them to exit."""
        self._is_stopping = True
        running = list(self.running)
        for reader in running:
            reader.end()
        for reader in running:
            reader.wait(EXIT_TIMEOUT_S)

    def keep_from(self) -> int | None:
        """The first log entry that the readers still need, limited to MAX_LAG_BYTES of log."""
        needed = [reader.status.applied_index + 1 for reader in self.running if reader.status.applied_index]
        if self._checkpoint_index is not None:
            needed.append(self._checkpoint_index + 1)
        return max(min(needed), self.retained_log.newest(MAX_LAG_BYTES) or 0) if needed else None

    def _schedule_maintenance(self, delay_s: float = 0.0) -> None:
        if self._maintenance_timer is None and not self._is_stopping:
            self._maintenance_timer = self.loop.call_later(delay_s, self._start_maintenance)

    def _start_maintenance(self) -> None:
        task = self.loop.create_task(self._maintain())
        task.add_done_callback(self._on_maintenance_done)

    def _on_maintenance_done(self, task: asyncio.Task[float | None]) -> None:
        self._maintenance_timer = None
        error = None if task.cancelled() else task.exception()
        if error is not None:
            log.error("reader maintenance failed: %s", error, exc_info=error)
        retry_s = MAX_BACKOFF_S if error is not None or task.cancelled() else task.result()
        if retry_s is not None:
            self._schedule_maintenance(retry_s)

    async def _maintain(self) -> float | None:
        """Starts a missing reader or refreshes one's checkpoint. Returns the delay until more work, or None."""
        is_missing = self.read_load is None and len(self.running) < self.count
        if self._is_stopping or not (is_missing or self._awaiting_checkpoint):
            return None
        requester = None if is_missing else self._awaiting_checkpoint.pop(0)
        try:
            directory = await self._checkpoint()
        except (RewindError, OSError) as error:
            log.info("cannot create a checkpoint for a reader: %s", error)
            if requester is not None and not requester.has_exited:
                self._awaiting_checkpoint.append(requester)
            return self._next_backoff_s()
        if self._is_stopping:
            return None
        if requester is None and self.read_load is None:
            await self._start(directory)
        elif requester is None or requester.has_exited:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            requester.directory = directory
            requester.channel.send(MessageKind.CHECKPOINT, str(directory))
        if self.read_load is None and len(self.running) < self.count:
            return 0.0
        return CHECKPOINT_INTERVAL_S if self._awaiting_checkpoint else None

    async def _checkpoint(self) -> Path:
        self._checkpoint_count += 1
        directory = self.directory / f"made-reader-{self._checkpoint_count}"
        self._checkpoint_index = self.machine.applied_index
        try:
            await self.loop.run_in_executor(None, self.machine.checkpoint, directory)
        except RewindError:
            shutil.rmtree(directory, ignore_errors=True)
            raise
        finally:
            self._checkpoint_index = None
        return directory

    async def _start(self, directory: Path) -> None:
        setup_factory = self.setup_factory
        is_scanner = self.count > 1 and not any(reader.is_scanner for reader in self.running)
        slot = min(set(range(1, self.count + 1)) - {reader.slot for reader in self.running})
        reader = ReaderHandle(
            directory,
            handle_message=self._handle_message,
            on_exit=self._on_exit,
            make_forwarder=setup_factory.make_forwarder,
            make_peer=setup_factory.make_peer,
            adopt=self._adopt,
            is_scanner=is_scanner,
            slot=slot,
        )
        reader.status = ReaderStatus(applied_index=self.machine.applied_index)
        self.running.add(reader)
        try:
            setup = setup_factory.setup(directory, self.publisher.terms(), self.count > 1 and not is_scanner, slot)
            await reader.start(self.loop, setup, self.publisher.page.fd, setup_factory.lock)
        except OSError as error:
            log.error("cannot start a reader: %s", error)
            reader.end()

    def _on_exit(self, reader: ReaderHandle) -> None:
        """Cleans up after a reader has ended, and schedules its replacement."""
        self.running.remove(reader)
        self._slots[MEMORY + reader.slot] = 0
        self._delayed_responses.remove_reader(reader)
        if reader in self._awaiting_checkpoint:
            self._awaiting_checkpoint.remove(reader)
        if draining := self._draining.pop(reader, None):
            draining.callback(None)
        shutil.rmtree(reader.directory, ignore_errors=True)
        if self._is_stopping:
            return
        if reader.is_retiring:
            log.info("reader %d has stopped", reader.pid)
            self._update_handoff()
            self._fit_cache()
        else:
            retry_s = self._next_backoff_s()
            log.warning("reader %d exited; starting a replacement in %g s", reader.pid, retry_s)
            self._schedule_maintenance(retry_s)

    def _next_backoff_s(self) -> float:
        """Returns the next backoff delay after a failure."""
        self._ticks_since_failure = 0
        return self._backoff.next_delay_s()

    def _handle_message(self, reader: ReaderHandle, kind: MessageKind, body: Any) -> None:
        if kind == MessageKind.STATUS:
            for table_id, rows in body.read.items():
                self.traffic(table_id).read += rows
                self._idle.rows_read += rows
            self.query_stats.add_all(body.query_stats, monotonic_seconds())
            self.clients.connections_total += body.opened
            self.clients.noreply_failures += body.noreply_failures
            self.clients.latencies.add(*body.durations)
        elif kind == MessageKind.LOGGED:
            self.on_log_record(*body)
        elif kind == MessageKind.SUSPECT:
            SUSPICIONS.report(body)
        elif kind == MessageKind.READY:
            reader.is_ready = True
            log.info("reader %d is ready", reader.pid)
            self._update_handoff()
        elif kind == MessageKind.WATCH:
            self._delayed_responses.watch(reader, body)
            reader.channel.send(MessageKind.WATCHED, None)
        elif kind == MessageKind.DELIVERED:
            self._delayed_responses.on_delivered(reader, body)
        elif kind == MessageKind.REQUEST_CHECKPOINT:
            log.info("reader %d requested a new checkpoint: %s", reader.pid, body)
            self._awaiting_checkpoint.append(reader)
            self._schedule_maintenance(INITIAL_BACKOFF_S)
        elif kind == MessageKind.CONFIRM:
            self.clients.logins.confirm(
                lambda is_confirmed: reader.channel.send(
                    MessageKind.CONFIRMED, (body, is_confirmed, self.machine.applied_index)
                )
            )
        elif kind == MessageKind.RETIRED:
            if reader.is_retiring and body == reader.connections_sent:
                reader.end()
        elif kind == MessageKind.DRAINED and (draining := self._draining.pop(reader, None)):
            draining.callback(None)

    # -- connections

    def _update_handoff(self) -> None:
        """Enables passing new connections to readers, unless there are none or they accept directly."""
        self.listener().enable_handoff(self.read_load is None and len(self.running) > 0 and not self._bursts.is_active)

    def hand_off(self, connection: socket.socket) -> bool:
        """Passes a new connection to the reader with the fewest, if the server has more than that reader.

        A server that is not the leader keeps the connection, since its readers would have to forward most queries.
        """
        if not self._slots[LEASE]:
            return False
        target = min(self._available_readers(is_new=True), key=lambda reader: reader.connection_count, default=None)
        if target is None or self.clients.refusal() is not None:
            return False
        own = len(self.clients.connections) + self.listener().adopting
        return target.connection_count < own and target.send_connection(connection.fileno())

    def _adopt(self, connection: socket.socket, state: HandoffState | None, send_back: SendConnection) -> None:
        """Serves a connection that a reader passed back or never received."""
        adopt_connection(self.listener(), self.clients, connection, state, send_back)

    def _available_readers(self, is_new: bool = False) -> list[ReaderHandle]:
        """The readers that long scans do not delay. `is_new`: the connection's workload is unknown."""
        if not len(self.running):
            return []
        scans_matter = is_new or self.placement.has_recent_point_reads()
        return [
            reader
            for reader in self.running
            if reader.is_available and not reader.is_scanner and (reader.status.is_scan_free or not scans_matter)
        ]

    def scanner(self) -> ReaderHandle | None:
        """The responsive reader for long scans: the dedicated one, or a sole reader if the server has point reads."""
        if self.read_load is not None:
            self.read_load.scan_offered()
            return None
        if self.count == 1 and not self.placement.has_recent_point_reads():
            return None
        available = (reader for reader in self.running if reader.is_available)
        return next((reader for reader in available if reader.is_scanner or self.count == 1), None)

    def _rebalance(self) -> None:
        """Moves the server's surplus connections to readers."""
        rebalance(self.placement.surplus(), {reader: reader.connection_count for reader in self._available_readers()})

    def peers(self) -> list[ScanPeer]:
        """The readers that may have capacity for parts of a scan."""
        return [reader.peer for reader in self.running if reader.is_available and reader.peer.is_free]

    def _send_user_counts(self) -> None:
        """Sends each reader the per-user connection counts of the other processes, if they have changed."""
        total = self.clients.users.counts + self.running.users
        for reader in self.running:
            others = dict(total - Counter(reader.status.users))
            if reader.is_ready and others != reader.last_sent_users:
                reader.last_sent_users = others
                reader.channel.send(MessageKind.USERS, others)
