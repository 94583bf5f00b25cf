"""Writes the log entry of an erasure, on a server or in one of its branches.

Invariant: one entry deletes the rows, extends the erasure list and removes the keys from the provenance and from the
rows of jobs. No restore or undo runs meanwhile, since it could write versions that it has read before.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from twisted.internet.defer import DeferredLock

from rewinddb.backup.recovery.reading.history_source import HistorySource, SimpleHistoryRequest
from rewinddb.backup.service.service import BackupService
from rewinddb.history.erasure.job_rows import scrub_jobs
from rewinddb.history.erasure.key_versions import CountVersions, KeyGroup
from rewinddb.history.erasure.past_tables import FindTables, PastTables, UnreadHistory, derived_index
from rewinddb.history.erasure.queue_holds import holding
from rewinddb.history.erasure.related_tables import Coverage, TableGraph
from rewinddb.history.erasure.request import ErasureJob
from rewinddb.history.service import HistoryService
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST, ErasedTable, Erasure, keyed_digest
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.kept_tables import release_effects
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DeleteRow
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.provenance import TableRecord
from rewinddb.server.alerts.accidents import forget_texts_effects
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.queue import Job

SCAN_ROWS: Final = 500
INHERITED_QUERY: Final = "erasure on the server of this branch"  # the query text in the log


class PlannedErasure(NamedTuple):
    """An erasure before it has a log index.

    `rows` has (table ID, key) of the rows to delete if they exist, and `key_hashes` is by table ID.
    """

    id: str
    name: str
    coverage: Coverage
    keeps_copies: bool
    rows: Sequence[tuple[int, bytes]]
    key_hashes: Mapping[int, Collection[int]]


class Eraser:
    def __init__(self, server: ServerContext, backups: BackupService, history: HistoryService) -> None:
        self._server = server
        self._backups = backups
        self._history = history
        self._inheriting = DeferredLock()

    async def read_tables(self) -> PastTables:
        log_index = self._server.node.applied_index
        found, errors = await self.read_history(FindTables(derived_index=derived_index(self._server.machine.catalog)))
        return PastTables([seen for tables in found for seen in tables], log_index, errors)

    async def count_versions(
        self, table_ids: Collection[int], keys: Collection[bytes], skips: Callable[[str], bool]
    ) -> tuple[dict[tuple[int, bytes], int], list[str]]:
        """Returns the versions by (table ID, key), and an error message for each source that cannot be read."""
        request = CountVersions(groups=[KeyGroup("", frozenset(table_ids), frozenset(keys))])
        found, errors = await self.read_history(request, skips)
        ascending = sorted((one for counted in found for one in counted.counts), key=lambda one: one[2])
        return {(table_id, key): count for table_id, key, count in ascending}, [one.message for one in errors]

    async def read_history[T](
        self, request: SimpleHistoryRequest[T], skips: Callable[[str], bool] = lambda vault: False
    ) -> tuple[list[T], list[UnreadHistory]]:
        """Returns the result for each source of history, and those that cannot be read. `skips` gets a vault's name."""
        history = self._backups.history
        results: list[T] = []
        errors: list[UnreadHistory] = []
        await history.wait_until_readable(self._server.node.applied_index)

        async def attempt(name: str, source: HistorySource) -> T:
            worker = history.start(replace(request, source=source))
            return await (worker.done if source.vault is None else self._backups.tasks.wait_for(worker))

        for named in await history.sources(()):
            vault = None if named.source.vault is None else named.source.vault.access.name
            if vault is None and results:
                break  # the local history comes last, and each vault is read together with it
            if vault is not None and skips(vault):
                continue
            try:
                results.append(await history.try_sources([named], attempt))
            except WorkerFailed as error:
                errors.append(UnreadHistory(vault, f"The history in {named.name} could not be read: {error.message}"))
        return results, errors

    async def commit(
        self,
        past: PastTables,
        plan: Callable[[TableGraph], Sequence[PlannedErasure]],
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
            graph = TableGraph(past.records(catalog), catalog)
            planned, cluster_id = plan(graph), server.directory.identity.cluster_id
            rows = dict.fromkeys(row for one in planned for row in one.rows if row[0] in graph.live)
            purged: set[int] = set()  # a purge also removes the bytes of all earlier erasures
            if job is not None and job.row.purge:
                purged.update(table_id for one in ERASURE_LIST.all(catalog).values() for table_id, _ in one.tables)
                purged.update(table_id for one in planned for table_id in one.coverage.covered)
            # A kept table must not return with an erased row. A purge rewrites the files of all dropped tables.
            released = None if purged else [table_id for one in planned for table_id in one.coverage.covered]
            return [
                *(DeleteRow(*row) for row in rows if server.replica.get_pending(*row) is not None),
                *(ERASURE_LIST.put(catalog, one.id, _erasure(graph, one, cluster_id, log_index)) for one in planned),
                *past.effects(catalog, _without_erased_keys(graph, planned)),
                *scrub_jobs(catalog, [(_covered(graph, one), one.coverage.keys) for one in planned], purged),
                *release_effects(catalog, released),
                *(forget_texts_effects(catalog) if purged else ()),
                *recorded,
            ]

        try:
            await server.fibers.run_task(lambda: server.replica.erase_rows(effects, query, is_inherited=job is None))
        except ReqlError as error:
            raise RewindError(error.message) from error
        return log_index

    async def inherit(self, erasures: Sequence[Erasure]) -> None:
        """Applies in a branch those of its server's erasures that it lacks. Raises RewindError."""
        server, history = self._server, self._history
        async with self._inheriting:
            known = server.machine.catalog.documents(ERASURE_LIST.name)
            missing = [erasure for erasure in erasures if erasure.id not in known]
            if not missing:
                return
            async with holding(self._backups.context, history.restore_queue, history.undo_queue):
                past = await self.read_tables()
                if past.unread:
                    raise RewindError(past.unread[0].message)
                planned = await server.fibers.run_task(lambda: self._plan_inherited(past, missing))
                await self.commit(past, lambda graph: planned, WritingQuery("", "", INHERITED_QUERY), None)

    def _plan_inherited(self, past: PastTables, missing: Sequence[Erasure]) -> list[PlannedErasure]:
        """Scans each affected table once for the rows, because the list has no keys. Runs in a fiber."""
        catalog, planned = self._server.machine.catalog, []
        graph = TableGraph(past.records(catalog), catalog)
        rows_by_digest: dict[int, dict[str, dict[str, list[tuple[int, bytes]]]]] = {}  # by table ID and secret
        for erasure in missing:
            for part, coverage in enumerate(graph.cover_in_branch(erasure)):
                rows: list[tuple[int, bytes]] = []
                erasure_id = f"{erasure.id}-{part}" if part else erasure.id
                hashes = {one.table_id: one.key_hashes for one in erasure.hashed if one.table_id in coverage.covered}
                planned.append(PlannedErasure(erasure_id, erasure.name, coverage, erasure.keeps_copies, rows, hashes))
                for table_id in coverage.covered:
                    by_digest = rows_by_digest.setdefault(table_id, {}).setdefault(coverage.keys.secret, {})
                    by_digest.update(dict.fromkeys(coverage.keys.digests, rows))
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


def _covered(graph: TableGraph, planned: PlannedErasure) -> list[TableRecord]:
    return [graph.records[table_id] for table_id in sorted(planned.coverage.covered)]


def _erasure(graph: TableGraph, planned: PlannedErasure, cluster_id: str, log_index: int) -> Erasure:
    coverage = planned.coverage
    return Erasure(
        id=planned.id,
        name=planned.name,
        cluster_id=cluster_id,
        log_index=log_index,
        tables=tuple((record.table_id, record.uuid) for record in _covered(graph, planned)),
        keys=coverage.keys,
        replaced=graph.replaced_uuids(coverage),
        primary_key=coverage.primary_key,
        spared=tuple((one, graph.records[one].uuid) for one in sorted(coverage.spared)),
        keeps_copies=planned.keeps_copies,
        hashed=tuple(
            ErasedTable(table_id=table_id, key_hashes=tuple(sorted(hashes)), is_cleared=table_id in graph.live)
            for table_id, hashes in sorted(planned.key_hashes.items())
        ),
    )


def _without_erased_keys(graph: TableGraph, planned: Sequence[PlannedErasure]) -> dict[int, TableRecord]:
    records = dict(graph.records)
    for one in planned:
        for table_id in one.coverage.covered:
            if graph.may_forget_keys(table_id, one.coverage):
                records[table_id] = records[table_id].without_keys(one.coverage.keys)
    return records
