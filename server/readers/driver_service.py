"""Assembles the client-facing layer of one process, shared by the server and its readers.

    connections ─► clients ─► evaluator ─► ServerWorld ─► data

Driver handling that both need belongs here; each passes in its own components.
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from rewinddb.conf.settings import Settings
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DropTable, SystemEffect, named
from rewinddb.model.succession import SUCCESSION
from rewinddb.model.users import USERS
from rewinddb.operating_system import open_files
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.proxy.auth import CredentialCache, UserDirectory
from rewinddb.proxy.clients import ClientLimits, Clients, PeerProcessClients
from rewinddb.proxy.connection import Connection, SendConnection
from rewinddb.proxy.delegated_login import NO_AUTH_SERVERS, AuthServers
from rewinddb.proxy.fibers import Fiber, FiberPool, Timers
from rewinddb.proxy.forward import Forwarder
from rewinddb.proxy.logins import CatalogConfirmation, Logins
from rewinddb.proxy.memory_relief import PinnedStates
from rewinddb.proxy.query_guard import CHECK_INTERVAL_S, MemoryUsage, QueryGuard
from rewinddb.proxy.query_log import QueryLog
from rewinddb.reql.context.permissions import affects_permissions
from rewinddb.reql.context.responses import ClientQueue, Evaluator
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.reql.syntax.large_trees import free_nodes
from rewinddb.server.data.world import QueryDefaults
from rewinddb.server.host.cpu import TimeSliceTuner, cpu_wait_s, start_cpu_timer
from rewinddb.server.host.heap import HeapTrimmer, release_free_memory
from rewinddb.server.host.memory import ProcessMemory
from rewinddb.server.readers.scan_peer import describe_work_item
from rewinddb.server.system_tables import ServerInfo
from rewinddb.server.system_tables.server_info import SERVERS, configured_server

RETHINKDB_VERSION = "2.4.4"  # the RethinkDB version reported to drivers and tools
MAX_UNAUTHENTICATED = 500  # maximum number of connections that have not yet logged in

NODES_PER_SLICE = 2000
CLOSE_DELAY_S = 0.25  # the changefeeds of a replaced cluster get their error first


def limits_of(settings: Settings) -> ClientLimits:
    limits = settings.limits
    return ClientLimits(
        max_connections=limits.connections,
        max_unauthenticated=min(limits.connections, MAX_UNAUTHENTICATED, open_files.limit() // 8),
        handshake_timeout_s=limits.handshake_timeout_ms / 1000,
        max_running=limits.queries_in_flight,
        max_query_bytes=limits.query_bytes + 1,  # this limit is exclusive
    )


def query_log_of(settings: Settings, catalog: Catalog) -> QueryLog:
    slow_ms = settings.logging.slow_query_ms
    return QueryLog(slow_ms / 1000 if slow_ms else math.inf, settings.logging.slow_query_data, catalog)


def defaults_of(settings: Settings) -> QueryDefaults:
    limits, writes = settings.limits, settings.writes
    return QueryDefaults(limits.array_limit, writes.durability, writes.hooks, settings.reql.filter_uses_indexes)


def _is_replaced(catalog: Catalog) -> bool:
    return any(state.replaced_by is not None for state in SUCCESSION.all(catalog).values())


class DriverService:
    """The driver connections of one process and their housekeeping.

    Args:
        server_info: Returns this server's `ServerInfo`.
        catalog: The catalog as applied in this process.
        confirmation: Brings it up to date for a login.
        forwarders: Returns those that run queries for other processes.
        others: The connections of the other processes.
        feed_target: See `Clients`.
        prepare_pause: See `GarbageCollector.tick`.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        server_info: Callable[[], ServerInfo],
        login_secret: str,
        evaluator: Evaluator,
        feeds: FeedHub,
        fibers: FiberPool,
        timers: Timers,
        catalog: Catalog,
        confirmation: CatalogConfirmation,
        others: PeerProcessClients,
        memory: ProcessMemory,
        feed_target: Callable[[], SendConnection | None] | None = None,
        auth_servers: AuthServers = NO_AUTH_SERVERS,
        forwarders: Callable[[], Iterable[Forwarder]] = tuple,
        prepare_pause: Callable[[bool], bool] = lambda is_urgent: True,
    ) -> None:
        self._site = server_info
        self._feeds = feeds
        self._catalog = catalog
        self._forwarders = forwarders
        self._was_replaced = _is_replaced(catalog)
        user_of = partial(USERS.get, catalog)
        self.clients = Clients(
            evaluator,
            UserDirectory(CredentialCache(user_of).lookup, bytes.fromhex(login_secret)),
            fibers,
            timers,
            server_info().server_id,
            server_info().name,
            limits_of(settings),
            server_version=RETHINKDB_VERSION,
            waited_s=cpu_wait_s,
            query_log=query_log_of(settings, catalog),
            limits_of=user_of,
            logins=Logins(user_of, confirmation),
            other_servers=auth_servers,
            others=others,
            feed_target=feed_target,
        )
        feeds.write_batch = self.clients.write_batch
        self._rechecked_revision = -1
        self.slices = TimeSliceTuner()
        self.tasks = (
            self.clients.users.cancel_overdue_queries,
            self.clients.logins.tick,
            self.slices.update,
            lambda: COLLECTOR.tick(
                len(self.clients.connections) + feeds.open_count + len(catalog.tables) + len(catalog.index_tables),
                memory.used_bytes() / memory.max_bytes,
                prepare_pause,
            ),
            HeapTrimmer(memory.used_bytes).tick,
            self._free_large_queries,
        )
        """Periodic tasks, to be called about every second."""

    def _free_large_queries(self) -> None:
        """Frees the nodes of large queries incrementally, one batch per event loop iteration."""
        if free_nodes(NODES_PER_SLICE):
            self.clients.timers.callLater(0.001, self._free_large_queries)

    def guard_queries(
        self,
        memory: MemoryUsage,
        states: PinnedStates,
        on_long_step: Callable[[Any], object],
        has_written: Callable[[Fiber], bool],
    ) -> None:
        """Starts the watchdog that aborts queries which use too much memory or never yield."""
        name = partial(describe_work_item, self.clients)
        guard = QueryGuard(
            self.clients.fibers,
            memory,
            name,
            on_long_step=on_long_step,
            has_written=has_written,
            release_memory=release_free_memory,
            queues=self._queues,
            states=states,
        )
        self.clients.unsent.enforce(self._connections, guard)
        self.clients.slots.spare_bytes = guard.spare_bytes
        start_cpu_timer(CHECK_INTERVAL_S, guard.check)

    def _connections(self) -> list[Connection]:
        return [one for one in self.clients.connections.values() if isinstance(one, Connection)]

    def _queues(self) -> list[ClientQueue]:
        return [*self._feeds.queues(), *self._connections()]

    def catalog_changed(self, effect: Effect) -> None:
        """Handles an applied catalog effect."""
        effect = named(effect)
        if isinstance(effect, SystemEffect) and effect.collection == USERS.name:
            self._check_logins(effect.key)
        if affects_permissions(effect) and self._rechecked_revision != self._catalog.revision:  # once per entry
            self._rechecked_revision = self._catalog.revision
            self._feeds.recheck()
        if isinstance(effect, DropTable):
            self._feeds.on_table_dropped(effect.table_id)
        elif isinstance(effect, SystemEffect) and effect.collection == SERVERS.name:
            self.update_server_name()
        elif isinstance(effect, SystemEffect) and effect.collection == SUCCESSION.name:
            self._close_if_replaced()

    def state_replaced(self) -> None:
        """Handles a replacement of the whole applied state, such as by a snapshot."""
        self.update_server_name()
        self._close_if_replaced()
        self._check_logins(None)
        self._feeds.recheck()

    def _close_if_replaced(self) -> None:
        """Closes the drivers' connections once, so that their pools connect to the successor."""
        was_replaced, self._was_replaced = self._was_replaced, _is_replaced(self._catalog)
        if self._was_replaced and not was_replaced:
            self.clients.timers.callLater(CLOSE_DELAY_S, self._close_drivers, list(self.clients.connections))

    def _close_drivers(self, connection_ids: Iterable[int]) -> None:
        for connection in map(self.clients.connections.get, connection_ids):
            if isinstance(connection, Connection):
                connection.finish(None)

    def _check_logins(self, user: str | None) -> None:
        self.clients.users.check_logins(user)
        for forwarder in self._forwarders():
            forwarder.served.check_logins()

    def update_server_name(self) -> None:
        """Updates the server name reported to drivers."""
        server_info = self._site()
        self.clients.set_server(server_info.server_id, configured_server(server_info, self._catalog).name)
