"""Reads and writes the rows of system tables that other members hold for themselves.

Each request is a forwarded query in the read mode "outdated", which a member of any release runs by itself. It lasts as
long as the member keeps reporting its status, so a busy member is not taken for an absent one.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NotLeader, ReqlOpFailedError, ReqlOpIndeterminateError, ReqlRuntimeError
from rewinddb.model.values import datum as d
from rewinddb.proxy.forward import Forwarder
from rewinddb.proxy.forward_protocol import LinkLost
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.context.responses import SERVER_ADDRESS, DoneCallback, QueryContext, WaitTimeout
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.member_queries import change_own_row, get_own_row, list_own_rows
from rewinddb.server.cluster.servers import cluster_servers
from rewinddb.server.system_tables import Row, RowChange, ServerInfo
from rewinddb.server.system_tables.gathering import RowSearch
from rewinddb.server.system_tables.server_info import ClusterServer

log = logging.getLogger("rewinddb.server")

CHECK_INTERVAL_S: Final = 0.5  # between two checks that a member still reports its status


class RemoteTables:
    """Implements `ClusterTables`."""

    def __init__(
        self, cluster: Cluster, forwarder: Forwarder, server_info: Callable[[], ServerInfo], catalog: Catalog
    ) -> None:
        self._cluster = cluster
        self._forwarder = forwarder
        self._server_info = server_info
        self._catalog = catalog

    def servers(self) -> Sequence[ClusterServer]:
        servers = cluster_servers(self._cluster, self._server_info(), self._catalog)
        return sorted(servers, key=lambda server: (not server.is_leader, server.name))

    def is_own(self, server: ClusterServer) -> bool:
        return server.server_id == self._server_info().server_id

    def member_id(self, server: ClusterServer) -> int:
        """Returns 0, which no member has, for a server that was removed meanwhile."""
        return next((key for key, one in self._cluster.members.items() if one.server_id == server.server_id), 0)

    def rows(self, table: str, identifier_format: str) -> Mapping[str, list[Row]]:
        body, found = list_own_rows(table, identifier_format), {}
        with ExitStack() as stack:
            others = [server for server in self.servers() if not self.is_own(server)]
            for query in [stack.enter_context(self._start(server, body)) for server in others]:
                try:
                    found[query.server.server_id] = query.result()
                except ReqlRuntimeError as error:
                    log.debug("`%s` lacks the rows of %s: %s", table, query.server.name, error.message)
        return found

    def row(self, server: ClusterServer, table: str, key: Any, identifier_format: str) -> Row | None:
        with self._start(server, get_own_row(table, identifier_format, key)) as query:
            return query.result()[0]

    def find(
        self,
        table: str,
        key: Any,
        own_row: Callable[[], Row | None],
        identifier_format: str = "name",
        servers: Sequence[ClusterServer] | None = None,
    ) -> RowSearch:
        found = RowSearch()
        for server in servers or self.servers():
            if self.is_own(server):
                found.row = own_row()
            else:
                try:
                    found.row = self.row(server, table, key, identifier_format)
                except ReqlRuntimeError:
                    found.silent.append(server.name)
            if found.row is not None:
                found.owner = server
                break
        return found

    def write(self, server: ClusterServer, table: str, change: RowChange) -> Row | None:
        body = change_own_row(table, change.identifier_format, change.key, change.old, change.new)
        with self._start(server, body) as query:
            [result] = query.result()
        if result["errors"]:
            raise ReqlOpFailedError(result["first_error"])
        if result["skipped"] and change.new is not None:
            raise ReqlOpFailedError(f"The row was deleted on server `{server.name}` during this query.")
        return None if change.new is None else dict(result["changes"][0]["new_val"])

    def in_background(self, work: Callable[[], object]) -> None:
        task = self._cluster.fibers.run_task(work)
        task.addErrback(lambda failure: log.warning("a write to a system table failed: %s", failure.value))

    def _start(self, server: ClusterServer, body: bytes) -> closing[_RemoteQuery]:
        return closing(_RemoteQuery(self._cluster, self._forwarder, server, self.member_id(server), body))


class _RemoteQuery:
    """A query that another member runs. It has a fiber of its own, so that several members work at once."""

    def __init__(self, cluster: Cluster, forwarder: Forwarder, server: ClusterServer, member: int, body: bytes) -> None:
        self.server = server
        self.fiber: Any = None  # set by the pool while it runs
        self._cluster = cluster
        self._forwarder = forwarder
        self._member = member
        self._body = body
        self._rows: list[Row] = []
        self._error: BaseException | None = None
        self._wake: DoneCallback | None = None
        if self._is_responsive():
            cluster.fibers.run(_RemoteQuery._run, self, _RemoteQuery._on_end)
        else:
            self._error = self._unavailable()

    def result(self) -> list[Row]:
        """Waits for the rows of a stream, or for a single value. Raises ReqlRuntimeError."""

        def listen(done: DoneCallback) -> None:
            self._wake = done

        while self.fiber is not None:
            if not self._is_responsive():
                raise self._lost()
            with suppress(WaitTimeout):
                self._cluster.fibers.wait_for(listen, CHECK_INTERVAL_S)
        if self._error is not None:
            raise self._error
        return self._rows

    def close(self) -> None:
        self._error = None  # its traceback refers to this object
        self._cluster.fibers.interrupt(self, "The query was abandoned.")

    def _run(self) -> None:
        context = QueryContext(ADMIN, SERVER_ADDRESS, 0, self._cluster.fibers)
        try:
            response = self._forwarder.forward(self._member, self._body, context)
            self._rows += map(d.loads, response.items)
            while response.cursor is not None:
                response = response.cursor.next_batch()
                self._rows += map(d.loads, response.items)
        except NotLeader:
            raise self._unavailable() from None
        except LinkLost:
            raise self._lost() from None
        except ReqlRuntimeError as error:
            error.path = None  # it leads into this query, and not into the client's
            raise

    def _on_end(self, result: None, error: BaseException | None) -> None:
        self._error = error
        if self._wake is not None:
            self._wake(None)

    def _is_responsive(self) -> bool:
        return self._cluster.status_of(self._member) is not None

    def _unavailable(self) -> ReqlRuntimeError:
        return ReqlOpFailedError(f"Server `{self.server.name}`, which has this row, is unavailable.")

    def _lost(self) -> ReqlRuntimeError:
        return ReqlOpIndeterminateError(
            f"Lost the connection to server `{self.server.name}`.  It may or may not have carried out the request."
        )
