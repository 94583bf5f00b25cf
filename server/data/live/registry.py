"""The live queries of a server: shares them among subscribers, notices when they are stale, and publishes results."""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, Protocol

from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import ReqlError, ReqlOpFailedError
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.values import datum as d
from rewinddb.proxy.fibers import FiberPool, Timers
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import affects_permissions
from rewinddb.reql.context.responses import DoneCallback, Interrupted
from rewinddb.reql.feeds.channel import Subscription
from rewinddb.reql.feeds.hub import UNAVAILABLE, FeedHub
from rewinddb.reql.feeds.live import LiveFeed, LiveResult
from rewinddb.reql.feeds.shared_change import RowChange
from rewinddb.reql.feeds.streams import FeedOptions
from rewinddb.reql.terms.live import LiveRead
from rewinddb.server.data.live.dependencies import Dependency, EntryRange, TableDependencies
from rewinddb.server.data.live.query import LiveLimits, LiveMemory, LiveQuery, QueryKey
from rewinddb.server.data.live.run import LiveRun
from rewinddb.server.data.live.scheduler import LiveScheduler
from rewinddb.server.data.read_set import ForeignWrite
from rewinddb.server.data.transactions import IndexEntries
from rewinddb.storage.machine import Machine

QUERY_BYTES: Final = 3000  # the memory of a query without its text, dependencies and results
TEXT_GROWTH: Final = 8  # the memory of a parsed query, as a multiple of its text
DEPENDENCY_BYTES: Final = 400
VALUES_BYTES: Final = 1000  # for the ranges of an index that are for rows with certain values
INDEX_RETRY_S: Final = 0.25  # between runs that fail while an index is being built


class Watched(Protocol):
    """The tables whose changes the state machine reports."""

    def add(self, table_id: int, /) -> None: ...
    def discard(self, table_id: int, /) -> None: ...


@dataclass(slots=True)
class _WatchedTable:
    """The changes of the entries after `since` are reported."""

    since: int
    dependencies: TableDependencies[LiveQuery]
    queries: set[LiveQuery] = field(default_factory=set)


class _Deliveries(FeedHub):
    """Wakes the subscribers. It is not the server's hub, for whose rounds writes wait."""

    def __init__(self, timers: Timers, pool: FiberPool, on_unused: Callable[[LiveQuery], None]) -> None:
        super().__init__(lambda _: None, lambda _: None, partial(timers.callLater, 0), seconds=pool.seconds)
        self._on_unused = on_unused

    def leave(self, feed: Subscription) -> None:
        super().leave(feed)
        if not feed.channel.feeds:
            self._on_unused(feed.source)


@dataclass(eq=False, repr=False)
class LiveQueries:
    """Implements `hub.LiveRegistry`. `cpu_s` is the CPU clock of the thread."""

    machine: Machine
    watched: Watched
    pool: FiberPool
    timers: Timers
    limits: LiveLimits
    cpu_s: Callable[[], float] = time.thread_time

    def __post_init__(self) -> None:
        self.memory = LiveMemory(self.limits.memory_bytes)
        self.between_entries: list[DoneCallback] = []  # the runs that wait for `on_applied`
        self._rechecked_revision = -1
        self._entries_of = IndexEntries(self.machine.catalog).of
        self._scheduler = LiveScheduler(self.timers, self.pool.seconds, self._start)
        self._deliveries = _Deliveries(self.timers, self.pool, self._remove)
        self._queries: dict[QueryKey, LiveQuery] = {}
        self._runs: dict[LiveQuery, LiveRun] = {}
        self._tables: dict[int, _WatchedTable] = {}

    @property
    def count(self) -> int:
        return len(self._queries)

    @property
    def delay_s(self) -> float:
        """The age of the oldest write that a result may lack."""
        now_s = self.pool.seconds()
        times = (query.stale_since_s for query in self._queries.values())
        return now_s - min((time_s for time_s in times if time_s is not None), default=now_s)

    # -- for queries

    def open(self, env: Env, read: LiveRead, options: FeedOptions) -> LiveFeed:
        """Subscribes, and waits for a result that has all acknowledged writes.

        That result costs no more than the plain query, so its run does not wait in a queue.
        """
        key = env.user, read.source, compact_copy(d.dumps(env.params))
        env.freshness.prepare_read("single")
        if (query := self._queries.get(key)) in self._runs:  # this run may lack such a write
            env.fibers.wait_for(self._runs[query].waiters.append)
            env.freshness.prepare_read("single")  # it may have ended by a failover
        if (query := self._queries.get(key)) is None:
            query = self._queries[key] = LiveQuery(key, read, env, self.memory)
        feed = env.own(Subscription(self._deliveries, query.channel, options.queue_size))
        feed.source = query
        query.channel.enter(feed)
        is_current = query.stale_since_s is None
        while query.result is None or not is_current:
            if query not in self._runs:
                self._scheduler.discard(query)
                self._start(query)
            is_current = env.fibers.wait_for(self._runs[query].waiters.append)
            if not is_current and feed.failure is None:
                env.world.pause(env, INDEX_RETRY_S)
            if feed.failure is not None:
                raise feed.failure
        return LiveFeed(env, feed, options, query)

    # -- for the server

    def on_changes(self, changes: Iterable[RowChange]) -> None:
        for change in changes if self._tables else ():
            table = self._tables.get(change.table_id)
            if table is not None and change.old != change.new:
                for run in self._runs.values():
                    run.note_change(change)
                for query in table.dependencies.take_concerned(change):
                    self._mark_stale(query)

    def on_applied(self) -> None:
        """Must be called while no entry is partly applied, if runs wait in `between_entries`."""
        waiting, self.between_entries = self.between_entries, []
        for done in waiting:
            done(None)

    def on_catalog(self, effect: Effect) -> None:
        """Runs the queries again whose tables were redefined, had rows erased, or may not be read any more."""
        if not self._queries and not self._runs:
            return
        catalog = self.machine.catalog
        put = PutSystem.of(effect)
        erasure = ERASURE_LIST.decode(put.document) if put and put.collection == ERASURE_LIST.name else None
        table_ids = set(dict(erasure.tables)) if erasure else ForeignWrite.of([effect], catalog).redefined
        for run in self._runs.values():
            run.redefined_tables |= table_ids
        for table_id in table_ids & self._tables.keys():
            for query in self._tables[table_id].queries:
                self._withhold(query)
        if affects_permissions(effect) and self._rechecked_revision != catalog.revision:  # once per entry
            self._rechecked_revision = catalog.revision
            for query in self._queries.values():
                if query.result is not None and query.result.denial(query.permissions) is not None:
                    self._withhold(query)

    def fail_all(self) -> None:
        for query in list(self._queries.values()):
            self._fail(query, ReqlOpFailedError(UNAVAILABLE))

    # -- runs

    def _withhold(self, query: LiveQuery) -> None:
        query.set_result(None)
        self._mark_stale(query)

    def _mark_stale(self, query: LiveQuery) -> None:
        """A running query is checked when its run ends, against what that has read."""
        if query.stale_since_s is None and query not in self._runs:
            query.stale_since_s = self.pool.seconds()
            self._scheduler.add(query)

    def _start(self, query: LiveQuery, max_cost_s: float = inf) -> None:
        query.began_s = self.pool.seconds()
        self._runs[query] = run = LiveRun(query, self.pool, self.machine.store, self.limits, self.cpu_s, max_cost_s)
        self.pool.run(self._evaluate, run, self._ended)

    def _evaluate(self, run: LiveRun) -> bytes:
        while self.machine.has_partial_entry:
            self.pool.wait_for(self.between_entries.append)
        return run.evaluate(self.machine.applied_index)

    def _ended(self, run: LiveRun, text: bytes, error: ReqlError | Interrupted | None) -> None:
        query, is_published = run.query, False
        del self._runs[query]
        query.cost_s = run.cost_s
        self._scheduler.ended(query)
        if self._queries.get(query.key) is not query:
            pass  # it has failed or lost its subscribers meanwhile
        elif isinstance(error, Interrupted) or not run.redefined_tables.isdisjoint(run.tables):
            self._scheduler.add(query)
        elif error is None:
            self._publish(run, text)
            is_published = True
        elif run.data.lacks_index and query.dependencies:  # as after a restore; the index is ready soon
            self._scheduler.add(query, INDEX_RETRY_S)
        else:
            self._fail(query, error)
        for done in run.waiters:
            done(None, is_published)

    def _publish(self, run: LiveRun, text: bytes) -> None:
        query, used_bytes = run.query, self.memory.used_bytes
        tables = [run.tables[table_id] for table_id in run.dependencies]
        self._set_dependencies(query, {table_id: run.dependencies.get(table_id) or set() for table_id in run.tables})
        query.set_size(_size(query))
        if query.result is not None and query.result.text == text:
            query.result.tables = tables
        else:
            query.set_result(LiveResult(text, tables))
            self._deliveries.wake_waiting(query.channel)
        query.stale_since_s = None
        if self.memory.used_bytes > used_bytes and (error := self.memory.excess(query.user)) is not None:
            self._fail(query, error)
        elif self.machine.progress()[1] > run.log_index and self._is_outdated(run):
            query.stale_since_s = query.began_s
            self._scheduler.add(query)

    def _is_outdated(self, run: LiveRun) -> bool:
        """Whether a write during the run may have changed what it has read."""
        for table_id, read in run.dependencies.items():
            if table_id in run.changed_tables or self._tables[table_id].since > run.log_index:
                return True
            if changes := [change for change in run.changes if change.table_id == table_id]:
                own = TableDependencies[LiveRun](self._entries_of)
                own.add(run, read)
                if any(map(own.take_concerned, changes)):
                    return True
        return False

    def _set_dependencies(self, query: LiveQuery, dependencies: dict[int, set[Dependency]]) -> None:
        for table_id, read in dependencies.items():
            if table_id not in self._tables:
                self.watched.add(table_id)
                self._tables[table_id] = _WatchedTable(self.machine.progress()[1], TableDependencies(self._entries_of))
            self._tables[table_id].queries.add(query)
            self._tables[table_id].dependencies.add(query, read)
        for table_id, read in query.dependencies.items():
            table = self._tables[table_id]
            table.dependencies.discard(query, read.difference(dependencies.get(table_id, ())))
            if table_id not in dependencies:
                table.queries.remove(query)
                if not table.queries:
                    del self._tables[table_id]
                    self.watched.discard(table_id)
        query.dependencies = dependencies

    def _fail(self, query: LiveQuery, error: ReqlError) -> None:
        for feed in query.channel.feeds:
            feed.fail(error)
        self._remove(query)

    def _remove(self, query: LiveQuery) -> None:
        if self._queries.get(query.key) is query:
            del self._queries[query.key]
            self._scheduler.discard(query)
            self._set_dependencies(query, {})
            query.set_result(None)
            query.set_size(0)
            if query in self._runs:
                self.pool.interrupt(self._runs[query], "the live query has ended")


def _size(query: LiveQuery) -> int:
    size = QUERY_BYTES + TEXT_GROWTH * sum(map(len, query.key))
    for read in query.dependencies.values():
        ranges = [one for one in read if isinstance(one, EntryRange)]
        size += DEPENDENCY_BYTES * len(read) + sum([3 * len(one.keys[0]) + len(one.values.encoded) for one in ranges])
        size += VALUES_BYTES * len({(one.index_id, one.values) for one in ranges if one.values.paths})
    return size
