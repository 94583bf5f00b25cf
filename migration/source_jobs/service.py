"""The entry point through which backups, restores, undos and erasures reach the replicated cluster.

It also serves the system table `replica_states`, which tells a client whether the replicas at a recovery target are
proved complete.
"""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from rewinddb.backup.recovery.restore.gap_report import format_gap
from rewinddb.backup.service.replicated_source import Proofs, Resumption
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.vaults.planning.replication_gaps import GapReport, ReplicationGap
from rewinddb.history.computed_tables import computed_table
from rewinddb.history.restore.request import RestoreJob, target_text
from rewinddb.history.undo.conflict_files import ConflictFile
from rewinddb.history.undo.request import UndoJob
from rewinddb.migration import REPLICA_STATES_TABLE
from rewinddb.migration.replication.documents import PAST_GAPS, SYNC_STATES, replicas
from rewinddb.migration.replication.resumption import resumable_replication, resuming_effects
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.source_jobs.context import SourceContext
from rewinddb.migration.source_jobs.hidden_tables import replication_advice, with_hidden_warning
from rewinddb.migration.source_jobs.proving import Prover, selects
from rewinddb.migration.source_jobs.worker import messages
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.model.users import HISTORY
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.historical_permissions import HistoricalTable, has_historical_permission
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.queue import Job, JobDocument, Work

if TYPE_CHECKING:
    from rewinddb.migration.source_jobs.restore import SourceRestore
    from rewinddb.migration.source_jobs.undo import SourceUndo


class SourceJobs:
    """Implements `ReplicatedSource` and `ProxiedSource`, which document the methods."""

    def __init__(self, server: ServerContext, backups: BackupService, replication: ReplicationService) -> None:
        self._documents = server.documents
        self._history = backups.history
        self._states = replication.states
        self._prover = Prover(replication, server.documents, backups.context.sleeper, server.launcher.seconds)
        self._context = SourceContext(
            settings=server.settings,
            backups=backups,
            replication=replication,
            prover=self._prover,
            applied_index=lambda: server.node.applied_index,
        )
        self._restores = LateImport("restores at the source", _import_restore, backups.context.in_thread)
        self._undos = LateImport("undo at the source", _import_undo, backups.context.in_thread)
        server.system_tables.add(computed_table(REPLICA_STATES_TABLE, self._replica_states, is_open=True))
        server.documents.queues.amend_success = self._amend_success

    @property
    def is_proxy(self) -> bool:
        return self._context.is_proxy

    async def prepare_resumption(self, job: Job[Any]) -> Resumption:
        context, ended = self._context, resumable_replication(self._documents.catalog())
        if ended is None or not context.is_proxy:
            return Resumption()
        identity_check = messages.DeleteAtSource(access=context.access_to(ended.source), rows=[])
        try:
            await job.wait_for(context.backups.launcher.start(identity_check).done)
        except RewindError as error:
            job.check_cancelled()
            reason = error.message.removeprefix("Nothing was written: ").rstrip(".")
            advice = replication_advice(self._documents.catalog())
            return Resumption(warnings=[f"This proxy has not resumed replication: {reason}. {advice}"])
        return Resumption(ended.source.url, lambda catalog: resuming_effects(catalog, self._documents.now_ms()))

    def _amend_success[JobT: JobDocument](self, row: JobT) -> JobT:
        return with_hidden_warning(self._documents.catalog(), row) if self.is_proxy else row

    async def prove(self, job: Job[Any], names: Sequence[str]) -> Proofs:
        return await self._prover.prove(names, job.check_cancelled)

    @asynccontextmanager
    async def backing_up(self, table_ids: Collection[int]) -> AsyncIterator[None]:
        self._states.in_backup = table_ids
        try:
            if table_ids:
                await self._states.flush(table_ids)
            yield
        finally:
            self._states.in_backup = ()
            if table_ids and self._documents.is_leader():
                self._states.tick()

    def gaps(self, since_ms: int) -> list[GapReport]:
        catalog, found = self._documents.catalog(), list[GapReport]()
        for table in sorted(replicas(catalog).values(), key=catalog.name_of):
            past, state = PAST_GAPS.get(catalog, str(table.table_id)), SYNC_STATES.get(catalog, str(table.table_id))
            gaps = [
                ReplicationGap(int(start), int(end)) for start, end in (past.gaps if past else ()) if end > since_ms
            ]
            if state is not None and not state.in_step:
                gaps.append(ReplicationGap(int(state.since_ms)))
            found += [{"table": catalog.name_of(table), **format_gap(gap)} for gap in gaps]
        return found

    async def restore(self, job: Job[RestoreJob], locally: Work[RestoreJob]) -> RestoreJob:
        row, access = job.row, self._context.access()
        if access is not None and row.where:
            raise RewindError(f"`where` is not available on a proxy of {access.url}.", "Select the rows by `keys`.")
        names = [*row.databases, *row.tables]
        if access is not None and self._context.replication.replicator is None and row.to.startswith("before-drop:"):
            await self._prover.prove(names, job.check_cancelled)  # waits for the connection, as after a restart
            if self._context.replication.replicator is None and self._is_replicated(names):
                raise RewindError(f"The last drop at {access.url} is unknown. {self._context.replication.failure}")
        await self._prover.settle(row.to, names, job.check_cancelled)
        await self._history.wait_until_readable(self._context.applied_index())
        if access is None:
            return await locally(job)
        new_restore = await self._restores.load()
        return await new_restore(self._context, job, access).run(locally)

    async def undo(self, job: Job[UndoJob], conflicts: ConflictFile | None) -> None:
        new_undo = await self._undos.load()
        await new_undo(self._context, job, conflicts).run()

    def proxied_tables(self) -> dict[int, str]:
        access = self._context.access()
        return {} if access is None else {table.table_id: access.url for table in self._context.source_tables()}

    async def catch_up(self, job: Job[Any], table: str) -> None:
        if self._context.access() is not None:
            await self._prover.require([table], job.check_cancelled, "Nothing was erased: the replica is incomplete.")

    async def delete_rows(self, job: Job[Any], keys: Mapping[int, Sequence[bytes]]) -> None:
        context, access = self._context, self._context.access()
        rows = [(table, list(keys[table.table_id])) for table in context.source_tables() if table.table_id in keys]
        if access is None or not rows:
            return
        context.check_writable()
        await job.wait_for(context.backups.launcher.start(messages.DeleteAtSource(access=access, rows=rows)).done)
        if any(keys.values()):
            failure = f"The rows are deleted in {access.url}, but not their past. Erase them again once it replicates."
            await self._prover.require([str(table.name) for table, _ in rows], job.check_cancelled, failure)

    def _is_replicated(self, names: Sequence[str]) -> bool:
        catalog = self._documents.catalog()
        return any(selects(names, catalog.name_of(table)) for table in replicas(catalog).values())

    def _replica_states(self, env: Env, key: Any) -> messages.ReplicaStates:
        """Computes the row of `replica_states` for the key [recovery target, names].

        Users other than `admin` see the tables whose past they may read, without the grants.
        """
        is_pair = isinstance(key, list) and len(key) == 2 and isinstance(key[1], list)
        if not is_pair or not all(isinstance(name, str) for name in key[1]):
            raise ReqlOpFailedError(f"A row of `{REPLICA_STATES_TABLE}` is read with get([recovery target, names]).")
        request = messages.JudgeReplicas(to=target_text(key[0], self._history.now_ms()), names=key[1])

        async def judge() -> messages.ReplicaStates:
            await self._prover.settle(request.to, request.names, lambda: None)
            await self._history.wait_until_readable(self._context.applied_index())
            return await self._history.run(request, request.to, user=env.user)

        states: messages.ReplicaStates = env.fibers.wait(Deferred.fromCoroutine(judge()))
        if env.permissions is None:
            return states
        return messages.ReplicaStates([_without_grants(one) for one in states.tables if _may_read(env, one)])


def _without_grants(state: messages.ReplicaState) -> messages.ReplicaState:
    placement = state.placement and replace(state.placement, grants=None, database_grants=None, accounts=None)
    return replace(state, placement=placement)


def _may_read(env: Env, state: messages.ReplicaState) -> bool:
    database, table = state.verdict.table.split(".", 1)
    past = HistoricalTable(database=state.database_id, table=state.id, database_name=database, table_name=table)
    return all(has_historical_permission(env.rows.catalog, env.user, one, past) for one in ("read", HISTORY))


def _import_restore() -> type[SourceRestore]:
    from rewinddb.migration.source_jobs.restore import SourceRestore

    return SourceRestore


def _import_undo() -> type[SourceUndo]:
    from rewinddb.migration.source_jobs.undo import SourceUndo

    return SourceUndo
