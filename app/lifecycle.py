"""Starts an assembled server and shuts it down, gracefully or after a fatal error.

The driver port opens after all components are ready, and closes before they stop.
"""

import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

import orjson
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from rewinddb.app import initial_data
from rewinddb.app.assembly import Assembly
from rewinddb.app.new_cluster.separation import recovery_effects, separation_effects
from rewinddb.branches.accounts import ServerAccounts, account_effects
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import LeadershipLost, NotLeader, ReqlError
from rewinddb.model.log.effect import Effect
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.permissions import ADMIN, SYSTEM_DB
from rewinddb.reql.context.responses import Evaluator, QueryContext
from rewinddb.reql.syntax.ids import Term
from rewinddb.server.cluster.discovery_state import read_discovery_state
from rewinddb.server.host.cpu import stop_cpu_timer
from rewinddb.server.host.ports import cannot_listen
from rewinddb.server.host.systemd import report_status

log = logging.getLogger("rewinddb.server")

RETRY_DELAY_S: Final = 1.0
FORWARDED_TRANSIT_S: Final = 0.25  # a busy member may still be sending what it forwarded before the transfer
FORWARDED_DRAIN_S: Final = 2.0  # ample for a refusal, and a long read is retried on the new leader anyway


async def inherit_accounts(server: Assembly, accounts: ServerAccounts) -> None:
    """Brings the users of a branch up to date with those of its server. Raises RewindError."""

    def change(catalog: Catalog, allocate_id: object) -> tuple[list[Effect], None]:
        return list(account_effects(catalog, accounts)), None

    await server.fibers.run_task(lambda: server.replica.change_catalog(change, is_inherited=True))


class Lifecycle:
    """Starts and stops one server."""

    def __init__(self, server: Assembly) -> None:
        self._server = server

    def start(self) -> Deferred[None]:
        """Starts Raft, replays the log, initializes a new cluster, then opens the driver port."""
        return ensureDeferred(self._start())

    async def _start(self) -> None:
        server = self._server
        file = server.settings.admin.reset_password_file
        new_password = initial_data.read_password_file(file, "reset_password_file") if file else ""
        server.system_tables.server_info = replace(
            server.system_tables.server_info, cluster_port=server.cluster_service.listen()
        )
        if server.web is not None:  # it serves only health probes until startup is complete
            await self._start_web(server.web)
        report_status("Replaying the log and catching up with the cluster")
        await server.cluster_service.wait_for_data_loss_check()
        server.features.succession.fence.sync()
        if not server.inherited.is_branch:
            server.features.integrity.start(server.storage.files.unreadable)
        server.node.start()
        server.cluster_service.start()
        await server.cluster_service.wait_until_caught_up()
        await server.features.migration.begin()
        await server.alerts.begin()
        server.drivers.update_server_name()
        await self._separate()
        report_status("Checking the vaults for a successor, and opening the history")
        await server.features.succession.startup_check.run()
        await self._write_initial_data()
        await server.storage.checkpoints.start_history()
        await server.features.erasures.inherit(server.inherited.erasures)
        if server.inherited.accounts is not None:
            await inherit_accounts(server, server.inherited.accounts)
        server.index_builds.wake()
        server.space.begin(server.node, server.replica.admission)
        server.features.backups.begin()
        server.periodic_tasks.start(server.timers)
        has_written = server.replica.writers.__contains__
        server.drivers.guard_queries(
            server.readers.memory, server.machine.store.states, server.readers.on_long_step, has_written
        )
        initial_data.check_password(server.settings, server.clients.login.needs_password())
        server.system_tables.guarded_address = initial_data.guarded_address(server.settings)
        driver = server.settings.driver
        if server.inherited.sockets:  # a branch's clients have connected already, and do not wait for "Server ready"
            self._announce_port(server.inherited.sockets[0].getsockname()[1])
            await server.cluster_service.wait_until_registered()
        try:
            await server.listener.start()
        except OSError as error:
            raise cannot_listen("drivers", "driver", driver.address, driver.port, error) from error
        self._announce_port(server.listener.port)
        if new_password and not server.features.succession.fence.state.is_current:
            log.warning("the password of admin was not reset, because this cluster is demoted or replaced")
        elif new_password:
            await reset_password(new_password, server.evaluator, server.fibers, server.reactor)
        initial_data.warn_about_open_port(server.settings, server.listener.port, server.clients.login.needs_password())
        server.readers.begin()
        await server.features.branches.begin()
        server.features.integrity.update_compactions()
        server.is_started = True
        await server.cluster_service.wait_until_registered()

    def _announce_port(self, port: int) -> None:
        tables = self._server.system_tables
        tables.server_info = replace(tables.server_info, driver_port=port)
        self._server.cluster_service.announce_ready()

    async def _write_initial_data(self) -> None:
        """Writes the initial data if this server leads. With several founders, any later leader may do it instead."""
        server, cluster_service = self._server, self._server.cluster_service
        while True:
            catalog, admin = server.machine.catalog, server.settings.admin
            effects = list(initial_data.initial_effects(catalog, admin)) if server.node.can_serve else []
            is_new = cluster_service.is_empty
            if not effects and not is_new:
                return
            try:
                if effects:
                    await server.propose([*effects, *cluster_service.founding_effects()])
                    return
            except NotLeader, LeadershipLost:
                if not is_new:
                    raise
            await cluster_service.sleep()

    async def _separate(self) -> None:
        """Marks the data as those of a new cluster, if the server was started with `--as-new-cluster`."""
        server = self._server
        identity = server.directory.identity
        if identity.is_separating:
            await server.cluster_service.wait_until_leader()
            machine, state = server.machine, read_discovery_state(server.directory)
            effects = separation_effects(
                machine.catalog, identity.cluster_id, machine.applied_index, server.log_time.now_ms(), state.predecessor
            )
            await server.propose([*effects, *recovery_effects(machine.catalog, identity.cluster_id, state)])
            server.directory.separated()

    def announcements(self) -> Iterator[str]:
        """Yields the startup lines in RethinkDB's order. Programs wait for the last one."""
        server = self._server
        applied = server.node.applied_index
        recovered = server.storage.entries_to_replay
        automatically = "Automatically using" if server.settings.storage.cache_bytes == "auto" else "Using"
        yield f"{automatically} cache size of {server.memory_plan.cache_bytes >> 20} MB"
        yield f"Recovered to log position {applied} ({recovered} entries applied from the log)"
        if server.settings.cluster.enabled:
            yield f"Listening for intracluster connections on port {server.cluster_service.port}"
        yield f"Listening for client driver connections on port {server.listener.port}"
        if server.web is not None:
            yield f"Listening for administrative HTTP connections on port {server.web.port}"
            yield f"The web console is at {server.web.url}"
        yield f'Server ready, "{server.system_tables.server_info.name}" {server.directory.identity.server_id}'

    def note(self, line: str) -> None:
        """Adds a printed line to the system table `logs`."""
        self._server.queries.recent_log.note(line)

    def drain(self, timeout_s: float) -> Deferred[None]:
        """Shuts down gracefully: refuses new connections, lets queries finish, archives the log and flushes to disk."""
        return ensureDeferred(self._drain(timeout_s))

    async def _drain(self, timeout_s: float) -> None:
        server = self._server
        server.is_stopping = True
        server.deleted_log.tick()
        server.features.migration.log_proofs()
        was_leader = server.node.is_leader
        await server.features.departures.announce()
        await self._stop_listening()
        await server.features.branches.stop()
        if server.web is not None:
            await server.web.stop()
        await self._drain_connections(timeout_s)
        if server.is_started:
            if was_leader and not server.node.is_leader:
                await self._answer_forwarded_queries()
            await server.features.departures.depart()
        server.index_builds.stop()
        self._stop_tasks()
        await server.node.stop()
        if server.node.failed is None:
            server.deleted_log.finish(server.machine.applied_index)
        server.cluster_service.stop()

    def abandon(self, error: BaseException, grace_s: float) -> Deferred[None]:
        """Shuts down after a fatal error: fails waiting queries and closes all connections, without flushing."""
        self._server.index_builds.stop()
        self._stop_tasks()
        return ensureDeferred(self._abandon(grace_s))

    async def _abandon(self, grace_s: float) -> None:
        server = self._server
        await self._stop_listening()
        if server.web is not None:
            await server.web.stop()
        await self._drain_connections(grace_s)
        server.cluster_service.stop()

    def close(self) -> None:
        """Closes all files. Called after the reactor has stopped."""
        server = self._server
        stop_cpu_timer()
        server.readers.stop()
        server.queries.close()
        server.features.time_travel.close_all()
        server.storage.close()

    def reopen(self) -> None:
        """Makes branches and reader processes reopen their log files and certificates."""
        self._server.features.branches.reopen()
        self._server.readers.reopen()

    # -- internals

    async def _stop_listening(self) -> None:
        """Stops accepting connections in all of the server's processes."""
        self._server.readers.stop_accepting()
        await self._server.listener.stop()

    async def _drain_connections(self, timeout_s: float) -> None:
        """Gives queries, including those in reader processes, `timeout_s` to finish."""
        server = self._server
        others = server.readers.drain(timeout_s)
        await server.clients.drain(timeout_s)
        await others

    async def _answer_forwarded_queries(self) -> None:
        """Lets a former leader answer the queries that reached it just before it transferred leadership.

        A refused write is retried on the new leader. Without a response, its client would learn only that it "may or
        may not have been applied".
        """
        server = self._server
        served, until_s = server.evaluator.served, server.reactor.seconds() + FORWARDED_DRAIN_S
        await server.cluster_service.sleep(FORWARDED_TRANSIT_S)
        while served.owes_response and server.reactor.seconds() < until_s:
            await server.cluster_service.sleep()

    def _stop_tasks(self) -> None:
        server = self._server
        server.features.stop()
        server.storage.checkpoints.stop()
        server.periodic_tasks.stop()

    async def _start_web(self, web: Any) -> None:
        server = self._server
        http = server.settings.http
        try:
            await web.start()
        except OSError as error:
            advice = " set http.enabled to false,"
            raise cannot_listen("HTTP", "http", http.address, http.port, error, advice) from error
        server.system_tables.server_info = replace(server.system_tables.server_info, http_port=web.port)


async def reset_password(password: str, evaluator: Evaluator, fibers: FiberPool, reactor: IReactorTime) -> None:
    """Implements `--reset-password-file` by an ordinary replicated write, retrying until there is a leader."""
    users = [Term.TABLE, [[Term.DB, [SYSTEM_DB]], "users"]]
    body = orjson.dumps([1, [Term.UPDATE, [[Term.GET, [users, ADMIN]], {"password": password}]], {}])
    context = QueryContext(ADMIN, ("127.0.0.1", 0), 0, fibers)
    last_error = ""
    while True:
        setting: Deferred[object] = fibers.run_task(lambda: evaluator.start(body, context))
        try:
            await setting
        except ReqlError as error:
            if error.message != last_error:
                log.warning("could not reset the password of admin yet: %s", error.message)
                last_error = error.message
            await deferLater(reactor, RETRY_DELAY_S)
        else:
            log.warning("the password of admin was reset: start the server without --reset-password-file next time")
            return
