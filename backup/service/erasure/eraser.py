"""Writes the log entry of an erasure, on a server or in one of its branches.

Invariant: one entry deletes the rows, extends the erasure list and rewrites the rows of jobs. No restore or undo runs
meanwhile, since it could write versions that it has read before.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from typing import Any, Final, NamedTuple

from twisted.internet.defer import DeferredLock

from rewinddb.backup.recovery.history_source import HistorySource
from rewinddb.backup.service.erasure.job_rows import scrub_jobs
from rewinddb.backup.service.erasure.related_tables import (
    FindTables,
    PastTable,
    TableGraph,
    replaced_uuids,
    tables_with_uuids,
)
from rewinddb.backup.service.erasure.request import ErasureJob
from rewinddb.backup.service.service import BackupService
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.effect import DELETE_ROW, Effect
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests, keyed_digest
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.origin import WritingQuery
from rewinddb.model.selection import parse_name
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.queue import Job, JobQueue

POLL_S: Final = 0.05
SCAN_ROWS: Final = 500
INHERITED_QUERY: Final = "erasure on the server of this branch"  # the query text in the log


class PlannedErasure(NamedTuple):
    """An erasure before it has a log index. `rows` has (table ID, key) of the rows to delete."""

    id: str
    name: str
    keys: KeyDigests
    tables: Sequence[PastTable]
    rows: Sequence[tuple[int, bytes]]
    replaced: tuple[str, ...]


class Eraser:
    def __init__(self, server: ServerContext, backups: BackupService) -> None:
        self._server = server
        self._backups = backups
        self._inheriting = DeferredLock()

    @asynccontextmanager
    async def holding(self, *queues: JobQueue[Any], check: Callable[[], None] = lambda: None) -> AsyncIterator[None]:
        """Waits for the running jobs of the queues, calling `check` meanwhile, and keeps others from starting."""
        for queue in queues:
            queue.holds += 1
        try:
            while any(queue.running is not None for queue in queues):
                check()
                await self._backups.context.sleeper.sleep(POLL_S)
            yield
        finally:
            for queue in queues:
                queue.holds -= 1

    async def read_graph(self) -> tuple[TableGraph, list[str]]:
        """Returns the tables of every source of history, and an error message for each that cannot be read."""
        history, graph = self._backups.history, TableGraph()
        errors: list[str] = []
        await history.wait_until_readable(self._server.node.applied_index)
        *vaults, local = await history.sources(())

        async def attempt(name: str, source: HistorySource) -> TableGraph:
            return await self._backups.launcher.start(FindTables(source=source)).done

        for named in (*vaults, local):
            if named is local and len(errors) < len(vaults):
                break  # each vault is read together with the local history
            try:
                graph.merge(await history.try_sources([named], attempt))
            except WorkerFailed as error:
                errors.append(f"The history in {named.name} could not be read: {error.message}")
        return graph, errors

    async def commit(
        self,
        plan: Callable[[Catalog], Sequence[PlannedErasure]],
        query: WritingQuery,
        job: Job[ErasureJob] | None,
    ) -> int:
        """Commits the erasures that `plan` returns for the latest catalog. Returns their log index.

        The entry also records that index in the row of `job`. There is no job if a branch inherits the erasures.
        """
        server = self._server
        log_index = 0

        def effects(catalog: Catalog) -> list[Effect]:
            nonlocal log_index
            log_index = server.node.last_index + 1
            recorded = [] if job is None else job.record(replace(job.row, log_index=log_index, phase=None), catalog)
            return [*_effects(catalog, plan(catalog), server.directory.identity.cluster_id, log_index), *recorded]

        try:
            await server.fibers.run_task(lambda: server.replica.erase_rows(effects, query, is_inherited=job is None))
        except ReqlError as error:
            raise RewindError(error.message) from error
        return log_index

    async def inherit(self, erasures: Sequence[Erasure]) -> None:
        """Applies in a branch those of its server's erasures that it lacks. Raises RewindError."""
        server, backups = self._server, self._backups
        async with self._inheriting:
            known = server.machine.catalog.documents(ERASURE_LIST.name)
            missing = [erasure for erasure in erasures if erasure.id not in known]
            if not missing:
                return
            async with self.holding(backups.restore_queue, backups.undo_queue):
                graph, errors = await self.read_graph()
                if errors:
                    raise RewindError(errors[0])
                planned = await server.fibers.run_task(lambda: self._plan_inherited(graph, missing, erasures))
                await self.commit(lambda catalog: planned, WritingQuery("", "", INHERITED_QUERY), None)

    def _plan_inherited(
        self, graph: TableGraph, missing: Sequence[Erasure], inherited: Sequence[Erasure]
    ) -> list[PlannedErasure]:
        """Scans each affected table once for the rows, because the list has no keys. Runs in a fiber."""
        catalog, planned = self._server.machine.catalog, []
        graph.add_catalog(catalog, self._server.node.applied_index)
        rows_by_digest: dict[int, dict[str, dict[str, list[tuple[int, bytes]]]]] = {}  # by table ID and secret
        added = _added_uuids(catalog, inherited)
        for erasure in missing:
            uuids = erasure.uuids | added.get(erasure.name, set())
            related = tables_with_uuids(graph, catalog, parse_name(erasure.name), uuids, erasure.keys.__contains__)
            rows: list[tuple[int, bytes]] = []
            tables, replaced = related.own + related.copies, replaced_uuids(catalog, related.own)
            planned.append(PlannedErasure(erasure.id, erasure.name, erasure.keys, tables, rows, replaced))
            for table in tables:
                by_digest = rows_by_digest.setdefault(table.table_id, {}).setdefault(erasure.keys.secret, {})
                by_digest.update(dict.fromkeys(erasure.keys.digests, rows))
        for table_id in rows_by_digest.keys() & catalog.tables.keys():
            for key in self._keys(table_id):
                for secret, by_digest in rows_by_digest[table_id].items():
                    if (found := by_digest.get(keyed_digest(secret, key))) is not None:
                        found.append((table_id, key))
        return planned

    def _keys(self, table_id: int) -> Iterator[bytes]:
        self._server.replica.sync(table_id)
        with closing(self._server.machine.store.view()) as view:
            low = None
            while keys := view.scan_chunk(table_id, low, None, SCAN_ROWS)[0]:
                yield from keys
                low = keys[-1] + b"\0"
                self._server.fibers.maybe_yield()


def _added_uuids(catalog: Catalog, inherited: Iterable[Erasure]) -> dict[str, set[str]]:
    """Returns by name the tables that a branch added to its server's erasures. A purge deletes the history of why."""
    added: dict[str, set[str]] = {}
    for erasure in inherited:
        if (applied := ERASURE_LIST.get(catalog, erasure.id)) is not None:
            added.setdefault(erasure.name, set()).update({uuid for _, uuid in applied.tables} - erasure.uuids)
    return added


def _effects(catalog: Catalog, planned: Sequence[PlannedErasure], cluster_id: str, log_index: int) -> Iterator[Effect]:
    for one in planned:
        yield from ((DELETE_ROW, *row) for row in one.rows)
        erasure = Erasure(
            id=one.id,
            name=one.name,
            cluster_id=cluster_id,
            log_index=log_index,
            tables=tuple((table.table_id, table.uuid) for table in one.tables),
            keys=one.keys,
            replaced=one.replaced,
        )
        yield ERASURE_LIST.put(catalog, one.id, erasure)
    yield from scrub_jobs(catalog, [(one.tables, one.keys) for one in planned])
