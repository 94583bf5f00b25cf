"""All that the rest of a server knows of its reader processes.

A server has `Readers` if its memory plan allows any, even before they start. Otherwise it has `NoReaders`, which has
the same interface and publishes nothing.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, succeed

from rewinddb.consensus.ports import StateMachine, Transport
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.proxy.listener import DriverListener
from rewinddb.reql.context.env import World
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.context.responses import Evaluator
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.context import ServerContext
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import RecentLog
from rewinddb.server.readers.delayed_responses import WatchedTables
from rewinddb.server.readers.publishing import PublishedServer, PublishingMachine, PublishingTransport, StatePublisher
from rewinddb.server.readers.reader_handle import ReaderSet
from rewinddb.server.readers.shared_scans import SharedScans, forwarder_factory
from rewinddb.server.readers.sizing import MemoryPlan
from rewinddb.server.readers.supervisor import ReaderSetupFactory, ReaderSupervisor
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

CACHE_SHRINK_INTERVAL_S: Final = 0.05  # interval between the steps of shrinking a cache


class Readers:
    """Created before the storage, whose changes it publishes. `create_evaluator` and then `connect` complete it.

    It binds the methods of `StatePublisher` and `ReaderSupervisor`, which saves a call on the path of a write.
    """

    def __init__(self, server: PublishedServer, plan: MemoryPlan, watched: WatchedTables, feeds: FeedHub) -> None:
        self._plan = plan
        self._publisher = publisher = StatePublisher(server, watched, feeds)
        self.running = publisher.running
        self.memory = plan.shared(publisher.page)
        self.deliver_changes = publisher.held.on_changes  # to the changefeeds of the server and of its readers
        self.pending_delivery = publisher.held.pending_delivery
        self.on_index_ready = publisher.index_ready
        self.on_soft_write = publisher.soft_written
        self.settled = publisher.settled
        self.leadership_changed = publisher.leadership_changed
        self.publish_time = publisher.publish_time
        self.fail_feeds = publisher.fail_feeds

    @property
    def count(self) -> int:
        """How many readers are planned."""
        return self._plan.readers

    @property
    def table_ids(self) -> Iterable[int]:
        """The tables with changefeeds in readers."""
        return self._publisher.held.table_ids

    def wrap(self, machine: StateMachine, links: Transport) -> tuple[StateMachine, Transport]:
        """Wraps the node's ports, so that readers learn of its progress and its lease before anyone else."""
        publisher = self._publisher
        return PublishingMachine(machine, publisher.applied), PublishingTransport(links, publisher.publish_lease)

    def create_evaluator(self, world: World, fibers: FiberPool) -> Evaluator:
        """Returns the server's evaluator, which shares long scans with the readers."""
        self._scans = SharedScans(world, fibers, self._publisher.page, lambda: self._supervisor)
        return self._scans.evaluator

    def connect(
        self,
        context: ServerContext,
        *,
        evaluator: Forwarder,
        rocks: RocksSettings,
        retention: LogRetention,
        listener: Callable[[], DriverListener],
        recent_log: RecentLog,
        traffic: TrafficTotals,
        query_stats: QueryStats,
    ) -> None:
        """Creates the supervisor. `evaluator` runs the queries that readers forward."""
        setup = ReaderSetupFactory(
            context.settings,
            self._plan,
            context.directory,
            server_info=lambda: context.system_tables.server_info,
            make_forwarder=forwarder_factory(evaluator, context.fibers, context.machine.catalog),
            make_peer=self._scans.peer,
        )
        supervisor = ReaderSupervisor(
            self._plan,
            directory=context.directory.path / "snapshots",
            machine=context.machine,
            retained_log=retention,
            publisher=self._publisher,
            setup_factory=setup,
            clients=context.clients,
            listener=listener,
            on_log_record=recent_log.logged,
            traffic=traffic.traffic,
            query_stats=query_stats,
            resize_cache=partial(self._resize_cache, context, rocks),
            loop=context.loop,
        )
        retention.needs.append(supervisor.keep_from)
        self._supervisor: ReaderSupervisor = supervisor
        self.begin, self.tick, self.reopen = supervisor.begin, supervisor.tick, supervisor.reopen
        self.restart, self.renew_checkpoints = supervisor.restart, supervisor.renew_checkpoints
        self.rows_reopened = supervisor.rows_reopened
        self.hand_off, self.on_long_step = supervisor.hand_off, supervisor.placement.on_long_step
        self.stop_accepting, self.drain, self.stop = supervisor.stop_accepting, supervisor.drain, supervisor.stop

    def _resize_cache(self, context: ServerContext, rocks: RocksSettings, cache_bytes: int) -> None:
        """Sets the size of the server's cache. It shrinks gradually, while queries continue."""
        engine = context.machine.engine
        assert isinstance(engine, RocksEngine)
        steps = engine.resize_caches(replace(rocks, cache_bytes=cache_bytes))

        def free_more() -> None:
            if next(steps, 0):
                context.timers.callLater(CACHE_SHRINK_INTERVAL_S, free_more)

        free_more()


class NoReaders:
    """Stands in for `Readers` on a server that serves all reads itself."""

    count = 0
    table_ids = ()
    on_index_ready = on_soft_write = hand_off = None

    def __init__(self, plan: MemoryPlan, feeds: FeedHub) -> None:
        self.running = ReaderSet()
        self.memory = plan.process
        self.deliver_changes = feeds.on_changes
        self.pending_delivery = feeds.when_delivered

    def wrap(self, machine: StateMachine, links: Transport) -> tuple[StateMachine, Transport]:
        return machine, links

    def create_evaluator(self, world: World, fibers: FiberPool) -> Evaluator:
        return ReqlEvaluator(world)

    def drain(self, seconds: float) -> Deferred[None]:
        return succeed(None)

    def _ignore(self, *arguments: object, **options: object) -> None:
        """There is no reader to notify or to control."""

    settled = leadership_changed = publish_time = fail_feeds = on_long_step = _ignore
    connect = begin = tick = reopen = restart = rows_reopened = renew_checkpoints = stop_accepting = stop = _ignore
