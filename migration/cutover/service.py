"""Runs the jobs of the system table `cut_overs`, and completes an attempt that an earlier leader left unfinished.

Recovery depends only on the ownership document, never on what this process has done.
"""

import logging
from collections.abc import Iterator
from functools import partial
from typing import Final

from rewinddb.backup.service.service import BackupService
from rewinddb.migration.cutover import checks, steps
from rewinddb.migration.cutover.checks import Problem
from rewinddb.migration.cutover.client_hold import ClientHold
from rewinddb.migration.cutover.cutover import Cutover
from rewinddb.migration.cutover.reverse_replication import ReverseReplicationService
from rewinddb.migration.cutover.rollback import Rollback, abort_rollback, finish, finish_problems
from rewinddb.migration.cutover.worker.messages import Survey
from rewinddb.migration.replication.ownership import (
    HOLDING,
    ROLLING_BACK,
    UNBLOCKING,
    is_owner,
    ownership,
    replaced_source,
)
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.replication.status import REPLACED, ReverseStatus, SourceStatus
from rewinddb.migration.upstream.discovery import ProxyAddress, advertise_proxy
from rewinddb.migration.upstream.local_queries import LocalQueryFilter
from rewinddb.migration.upstream.relayed_connection import RelayedConnection, relayed_connections
from rewinddb.migration.upstream.servers import UpstreamServers, parse_servers
from rewinddb.migration.upstream.switch import UpstreamSwitch
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.connection import Connection
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.documents import LogEvent, Timestamp
from rewinddb.server.jobs.queue import SUCCESSFUL, Job, JobQueue
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import RowChange
from rewinddb.server.system_tables.row_parser import RowParser, refuse

log = logging.getLogger("rewinddb.server")

CUTOVER_ACTION: Final = "cut_over"
ROLLBACK_ACTION: Final = "cut_back"
FINISH_ACTION: Final = "finish"

SURVEY_S: Final = 1.5  # how long the source is sampled for direct clients
ACCEPTED_SURVEY_S: Final = 0.1  # the same if they would not stop the job anyway


class CutoverService:
    """Registers its system table. Call `tick` once per second."""

    def __init__(self, server: ServerContext, *, backups: BackupService, replication: ReplicationService) -> None:
        system = server.system_tables
        self._server = server
        self._backups = backups
        self._documents = server.documents
        self._replication = replication
        self._recovery = BackgroundTask("the recovery of an interrupted cutover or rollback", log)
        self._switch = _create_switch(server)
        self.client_hold = ClientHold(
            lambda: server.replica.catalog, self._switch, server.cluster, server.timers.callLater, monotonic_seconds
        )
        self._context = steps.CutoverContext(
            data=server.replica,
            fibers=server.fibers,
            clients=self.client_hold,
            seconds=monotonic_seconds,
            now_ms=server.log_time.now_ms,
            applied_index=lambda: server.node.applied_index,
            address=lambda: f"{system.server_info.hostname}:{system.server_info.driver_port}",
            server_count=lambda: len(server.cluster.members),
            system_tables=system.all_names,
        )
        self.reverse_replication = ReverseReplicationService(
            documents=self._documents, launcher=server.launcher, log_state=backups.state, address=self._context.address
        )
        self._queue = JobQueue(
            steps.CUTOVERS, self._documents, seconds=monotonic_seconds, work=self._run, describe=_describe
        )
        system.add(job_table(self._queue, self._parse_job, failed="cut-over failed"))
        system.on_password = self.reverse_replication.note_password
        replication.replaced_status = self._replaced_status

    def tick(self) -> None:
        self.reverse_replication.tick()
        if self._documents.is_leader() and self._queue.running is None and not self._recovery.is_running:
            self._recover()

    def stop(self) -> None:
        self.reverse_replication.stop()

    def new_connection(self) -> Connection:
        """Creates the protocol for a new driver connection."""
        clients = self._server.clients
        return Connection(clients) if self._switch is None else RelayedConnection(clients, self._switch)

    # -- jobs

    def _parse_job(self, change: RowChange) -> tuple[steps.CutoverJob, bool]:
        """Only `admin` may insert, because a job changes which cluster serves all other users."""
        if change.env.permissions is not None:
            raise change.env.permissions.refusal(ADMIN)
        fields = RowParser(steps.CUTOVERS.name, change.new or {})
        fields.any("id")
        if not isinstance(change.key, str):
            raise refuse(f"The `id` of a row of `{steps.CUTOVERS.name}` must be a string.")
        action = fields.text("action", CUTOVER_ACTION, (CUTOVER_ACTION, ROLLBACK_ACTION, FINISH_ACTION))
        job = steps.CutoverJob(
            id=change.key,
            name=action.replace("_", "-"),
            requested=Timestamp.at(self._documents.now_ms()),
            requested_by=change.env.user,
            action=action,
            dry_run=fields.flag("dry_run", default=False),
            accept=fields.flag("accept", default=False),
            max_pause_ms=fields.number("max_pause_ms", steps.MAX_PAUSE_MS, 1, steps.MAX_PAUSE_MS),
        )
        waits = fields.flag("wait", default=False)
        fields.end()
        return job, waits

    async def _run(self, job: Job[steps.CutoverJob]) -> steps.CutoverJob:
        job.row = replace(job.row, phase="checking")
        work = {CUTOVER_ACTION: self._cut_over, ROLLBACK_ACTION: self._roll_back, FINISH_ACTION: self._finish}
        await self._context.fibers.run_task(partial(work[job.row.action], job))
        return job.row

    def _cut_over(self, job: Job[steps.CutoverJob]) -> None:
        replicator = self._replication.replicator
        if replicator is None:
            raise RewindError("No reachable source is being replicated.", "`rewinddb replicate --status` shows why.")
        ports = [connection.cluster_port for connection in relayed_connections(self._server.clients)]
        duration_s = ACCEPTED_SURVEY_S if job.row.accept and not job.row.dry_run else SURVEY_S
        request = replicator.requests.run(Survey([port for port in ports if port is not None], duration_s))
        survey = steps.Deadline(self._context, steps.REQUEST_TIMEOUT_S, job).result(request)
        cutover = Cutover(
            self._context,
            job,
            replicator,
            can_block_writes=survey.can_block_writes,
            replication_problems=self._replication_problems,
        )
        problems = [*cutover.check(), *checks.source_problems(survey), *checks.user_problems(self._documents.catalog())]
        if (backups := self._backups.summary()) is not None:
            problems += checks.backup_problems(backups)
        problems += self._member_problems()
        if self._switch is None:
            problems.append(checks.NO_PROXY)
        if _may_proceed(job, problems):
            cutover.run(problems)

    def _roll_back(self, job: Job[steps.CutoverJob]) -> None:
        rollback = Rollback(self._context, job, self.reverse_replication)
        problems = [*rollback.check(), *self._member_problems()]
        if _may_proceed(job, problems):
            rollback.run(problems)

    def _finish(self, job: Job[steps.CutoverJob]) -> None:
        if _may_proceed(job, list(finish_problems(self._documents.catalog(), self.reverse_replication))):
            finish(self._context, job)

    def _replication_problems(self) -> list[Problem]:
        now_s = self._context.now_ms() / 1000
        return [one for status in self._replication.statuses() for one in checks.replication_problems(status, now_s)]

    def _member_problems(self) -> Iterator[Problem]:
        for member in self._server.cluster.members.values():
            if self._server.cluster.status_of(member.member_id) is None:
                problem = f"Server {member.name} does not respond."
                yield Problem.fatal(problem, "Start it, or remove it from the cluster.")

    def _replaced_status(self) -> SourceStatus | None:
        catalog, reverse = self._documents.catalog(), self.reverse_replication
        source, document, is_leader = replaced_source(catalog), ownership(catalog), self._documents.is_leader()
        if source is None or document is None:
            return None
        return SourceStatus(
            source=source,
            state=REPLACED,
            error=(reverse.error or None) if is_leader else None,
            in_step=is_leader and not reverse.error and not reverse.problems,
            replaced=ReverseStatus(
                since=Timestamp.at(document.since_ms or 0),
                behind=reverse.behind if is_leader else None,
                problems=reverse.problems,
                unfenced=reverse.unfenced,
            ),
        )

    # -- recovery

    def _recover(self) -> None:
        """Ends a hold whose job is gone: its leader stopped, or it could not reach the source to unblock it."""
        document, replicator = ownership(self._documents.catalog()), self._replication.replicator
        if document is not None and document.state == ROLLING_BACK:
            recover = partial(self._context.change, abort_rollback)
        elif document is not None and document.state in (HOLDING, UNBLOCKING) and replicator is not None:
            recover = partial(steps.release_to_source, self._context, document.attempt, replicator.requests.run)
        else:
            return
        self._recovery.start(self._context.fibers.run_task, recover)


def _create_switch(server: ServerContext) -> UpstreamSwitch | None:
    """Returns None unless the server proxies an upstream cluster."""
    upstream, system = server.settings.driver.upstream, server.system_tables
    addresses = parse_servers(upstream.servers)
    if not addresses:
        return None

    def address() -> ProxyAddress:
        server_info = system.server_info
        return ProxyAddress(
            server_info.hostname,
            server_info.addresses or (server_info.hostname,),
            server_info.driver_port,
            server_info.cluster_port,
        )

    return UpstreamSwitch(
        UpstreamServers(addresses, upstream.ca_file),
        is_local_query=LocalQueryFilter(system.has),
        connections=lambda: relayed_connections(server.clients),
        owns_data=lambda: is_owner(server.replica.catalog),
        rewrite=partial(advertise_proxy, address=address),
    )


def _may_proceed(job: Job[steps.CutoverJob], problems: list[Problem]) -> bool:
    """Shows the problems in the job's row. Returns False for a dry run, and raises RewindError if they block it."""
    job.row = replace(job.row, problems=[problem.as_row() for problem in problems])
    if not job.row.dry_run and (message := checks.blocking_message(problems, job.row.accept)):
        raise RewindError(message)
    return not job.row.dry_run


def _describe(job: steps.CutoverJob) -> LogEvent:
    fields = {name: getattr(job, name) for name in ("name", "action", "held_ms", "seconds", "error")}
    name = f"{job.name} (dry run)" if job.dry_run else job.name
    if job.state != SUCCESSFUL:
        return LogEvent(f"{job.action} failed", f"{name} failed: {job.error}", fields)
    message = f"{name} successful"
    if job.held_ms is not None:
        message += f"; clients were held for {job.held_ms} ms"
    if job.not_recounted:
        message += f"; counted only before the pause: {checks.format_names(job.not_recounted)}"
    return LogEvent(f"{job.action} successful", message, fields)
