"""What answers the drivers of one process: the same in a server and in each of its readers.

    connections ─► clients ─► evaluator ─► ServerWorld ─► data

One rule: what both have to do for drivers stands here. Each passes in the parts that only it has.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any

from rewinddb import open_files
from rewinddb.conf.settings import Settings
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.proxy.answers import Evaluator
from rewinddb.proxy.auth import Credentials, UserDirectory
from rewinddb.proxy.clients import Clients, Limits, OtherClients
from rewinddb.proxy.connection import Send
from rewinddb.proxy.fibers import Fiber, FiberPool, Timers
from rewinddb.proxy.query_guard import EVERY_S, Memory, QueryGuard
from rewinddb.proxy.query_log import QueryLog
from rewinddb.proxy.reql.feeds.hub import FeedHub
from rewinddb.proxy.reql.large_trees import free_nodes
from rewinddb.proxy.reql.permissions import USERS, may_change_rights
from rewinddb.server.data.world import QueryDefaults
from rewinddb.server.following.logins import SourceLogins
from rewinddb.server.host.cpu_alarm import call_while_busy
from rewinddb.server.host.cpu_slice import Slices
from rewinddb.server.host.cpu_wait import waited_s
from rewinddb.server.host.heap import FreeMemory
from rewinddb.server.host.memory import ProcessMemory
from rewinddb.server.readers.partner import name_of
from rewinddb.server.system_tables import Site
from rewinddb.server.system_tables.site import SERVERS, configured

SPOKEN_VERSION = "2.4.4"  # of RethinkDB: what tools and drivers look at
UNAUTHENTICATED = 500  # connections that are still logging in, at most

NODES_PER_SLICE = 2000


def limits_of(settings: Settings) -> Limits:
    limits = settings.limits
    return Limits(
        max_connections=limits.connections,
        max_unauthenticated=min(limits.connections, UNAUTHENTICATED, open_files.limit() // 8),
        handshake_timeout_s=limits.handshake_timeout_ms / 1000,
        max_running=limits.queries_in_flight,
        max_query_bytes=limits.query_bytes + 1,  # of which it refuses this many
    )


def query_log_of(settings: Settings) -> QueryLog:
    slow_ms = settings.logging.slow_query_ms
    return QueryLog(slow_ms / 1000 if slow_ms else math.inf, settings.logging.slow_query_data)


def defaults_of(settings: Settings) -> QueryDefaults:
    return QueryDefaults(settings.limits.array_limit, settings.writes.durability, settings.writes.hooks)


class DriverService:
    """The drivers' connections of a process, and what it does for them.

    site: gives this server's. catalog: as it is applied in this process. newest: gives the same one, as new as it has
    to be for a login. others: the connections of the other processes. feeds_go: see `Clients`.
    """

    def __init__(
        self,
        settings: Settings,
        site: Callable[[], Site],
        login_secret: str,
        evaluator: Evaluator,
        feeds: FeedHub,
        fibers: FiberPool,
        timers: Timers,
        catalog: Catalog,
        newest: Callable[[], Catalog],
        others: OtherClients,
        memory: ProcessMemory,
        feeds_go: Callable[[], Send | None] | None = None,
    ) -> None:
        self._site = site
        self._feeds = feeds
        self._catalog = catalog
        self.clients = Clients(
            evaluator,
            UserDirectory(Credentials(lambda: newest().documents(USERS)).of, bytes.fromhex(login_secret)),
            fibers,
            timers,
            site().server_id,
            site().name,
            limits_of(settings),
            SPOKEN_VERSION,
            waited_s=waited_s,
            query_log=query_log_of(settings),
            limits_of=lambda user: catalog.documents(USERS).get(user, {}),
            other_servers=SourceLogins(newest),
            others=others,
            feeds_go=feeds_go,
        )
        self.slices = Slices()
        self.tasks = (
            self.clients.users.end_long_queries,
            self.slices.look,
            FreeMemory(memory.used_bytes).tick,
            self._free_large_queries,
        )
        """To be called about each second"""

    def _free_large_queries(self) -> None:
        """Frees a slice of their nodes in each iteration of the event loop, until none is left."""
        if free_nodes(NODES_PER_SLICE):
            self.clients.timers.callLater(0.001, self._free_large_queries)

    def guard_queries(
        self, memory: Memory, on_long_step: Callable[[Any], object], has_written: Callable[[Fiber], bool]
    ) -> None:
        """From now on, queries of this process are ended that take too much memory, and others get their turns."""
        name = partial(name_of, self.clients)
        guard = QueryGuard(self.clients.fibers, memory, name, on_long_step=on_long_step, has_written=has_written)
        call_while_busy(EVERY_S, guard.look)

    def catalog_changed(self, effect: Effect) -> None:
        """An effect was applied that concerns more than rows."""
        kind = effect[0]
        if may_change_rights(effect):
            self._feeds.recheck()
        if kind == Kind.DROP_TABLE:
            self._feeds.on_table_gone(effect[1])
        elif kind == Kind.DELETE_SYSTEM and effect[1] == USERS:
            self.clients.users.end_of(effect[2])
        elif kind in (Kind.PUT_SYSTEM, Kind.DELETE_SYSTEM) and effect[1] == SERVERS:
            self.take_name()

    def state_replaced(self) -> None:
        """Another state has taken the place of everything that was applied."""
        self.take_name()
        self.clients.users.keep_only(self._catalog.documents(USERS))
        self._feeds.recheck()

    def take_name(self) -> None:
        """Gives drivers this server's present name."""
        site = self._site()
        self.clients.set_server(site.server_id, configured(site, self._catalog).name)
