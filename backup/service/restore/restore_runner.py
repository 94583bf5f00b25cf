"""Runs the jobs of the table `restores`.

    request ──► history_reader chooses a source ──► a worker reads the rows ──► row_receiver ──► writing

The first source that has all the data is used. Nothing is written until the whole request has been validated, and the
rows from a source that fails midway are dropped before the next is tried.
"""

from __future__ import annotations

import logging
import secrets
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred

from rewinddb.backup.service.archiver import Archiver, LogState
from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.backup.service.restore.dry_run import preview_documents, preview_tables
from rewinddb.backup.service.restore.history_reader import HistoryReader
from rewinddb.backup.service.restore.request import TableToRestore, restore_origin, validate_tables
from rewinddb.backup.service.restore.row_receiver import RestorePorts, RowReceiver
from rewinddb.backup.service.restore.writing import TableRestore, put_documents
from rewinddb.backup.service.untyped_rows import SUCCESSFUL, Row
from rewinddb.backup.vaults.plan import LATEST
from rewinddb.backup.vaults.replication_gaps import gaps_field
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import WritingQuery
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.untyped_queue import Job
from rewinddb.server.system_tables.db_config import drop_effects
from rewinddb.storage.compactions import Compactions

log = logging.getLogger("rewinddb.backup")

COMPACTION_PAUSE_BYTES: Final = (
    1 << 30
)  # compactions pause for this many bytes of rows: 16 level-0 files; writes slow down at 30
READ_PERCENT: Final = 40  # percentage of the progress that reading stands for
CLEANUP_QUERY: Final = "cleanup of an unfinished restore"  # the query text in the log


class RestoreRunner:
    """Runs one server's restores. `folder` holds scratch files, which are removed at startup."""

    def __init__(
        self,
        ports: RestorePorts,
        records: SystemDocuments,
        archiver: Archiver,
        state: LogState,
        kept: CheckpointManager,
        in_thread: Callable[..., Deferred[Any]],
        folder: Path,
        check_time: Callable[[int], None],
    ) -> None:
        self._ports = ports
        self._data = data = ports.data
        self._records = records
        self._in_thread = in_thread
        self._folder = folder
        parts = archiver, state, kept, ports.sleeper, folder, check_time
        self.past = HistoryReader(lambda: data.catalog, records, ports.launcher, *parts)
        self._tables: TableRestore | None = None  # the restore in progress
        self._has_cleaned_up = False

    async def restore(self, job: Job) -> Row:
        """Runs a restore and returns the final fields of its row."""
        scratch = self._folder / f"restore-{secrets.token_hex(6)}"
        self._folder.mkdir(parents=True, exist_ok=True)
        try:
            return await self._restore(job, scratch)
        finally:
            await self._in_thread(shutil.rmtree, scratch, True)

    def tick(self) -> None:
        """Called once per second. A new leader drops the leftovers of unfinished restores."""
        if not self._records.is_leader():
            self._has_cleaned_up = False
            return
        if self._has_cleaned_up:
            return
        self._has_cleaned_up = True
        if self._leftovers(self._data.catalog):
            self._ports.fibers.run_task(
                lambda: self._data.change_catalog(self._cleanup_effects, WritingQuery("", "", CLEANUP_QUERY))
            ).addErrback(self._on_cleanup_failed)

    # -- one restore

    async def _restore(self, job: Job, scratch: Path) -> Row:
        """Tries each source in turn until one succeeds."""
        request = job.row
        warnings: list[str] = []

        async def from_source(name: str, source: Row) -> _Attempt:
            if job.cancelled:
                raise RewindError(job.cancelled)
            job.update(phase=f"reading from {name}")
            try:
                return await self._from_source(job, scratch, source)
            except WorkerFailed as error:
                warnings.append(f"{name} could not be used: {error.message}")
                raise

        sources = await self.past.sources([request["to"]], request["vault"])
        if request["image"] is not None:
            sources = [(name, source) for name, source in sources if source["vault"] is not None]
        try:
            restored = await self.past.try_sources(sources, from_source)
        except WorkerFailed as error:
            raise RewindError(job.cancelled or str(error)) from error
        found, targets = restored.found, restored.targets
        fields: Row = {
            "log_index": found["log_index"],
            "moment": format_time(found["time_ms"]) if found["time_ms"] else None,
            "plan": restored.surveyed["plan"],
            "restored": [str(target.name) for target in targets],
            "warnings": warnings,
            **gaps_field(found.get("not_in_step", ())),
        }
        if request["dry_run"]:
            effects = await self._preview(request, targets, found)
            return {**fields, "phase": "planned", "rows": 0, "lines": restored.surveyed["lines"], "effects": effects}
        job.disable_cancel()  # a cancellation after the first write would report a failure for rows that are restored
        written = (
            restored.written if request["keys"] is None else await self._restore_documents(request, targets[0], found)
        )
        return {**fields, "phase": None, **written}

    async def _from_source(self, job: Job, scratch: Path, source: Row) -> _Attempt:
        """One attempt. Tables are written as they are read; single documents and dry runs are handled afterwards."""
        request, ports = job.row, self._ports
        order, progress = {**_order(request, scratch), **source}, _RestoreProgress(job, ports.compactions)
        reader = RowReceiver(ports, job, scratch, progress.hear, ports.compactions.resume)
        written: Row = {}
        try:
            scan = await reader.survey(order, is_watched=request["keys"] is None)
            targets = validate_tables(request, scan["tables"], ports.data.catalog)
            if not request["dry_run"] and request["keys"] is None:
                ports.compactions.pause()
                query, take = restore_origin(request, targets), reader.next_chunk
                self._tables = tables = TableRestore(
                    ports.data, ports.fibers, targets, take, request["replace"], job, progress.wrote, query
                )
                rows, size = await reader.write(tables.run)
                written = {"rows": rows, "bytes": size, "opened": tables.opened}
            return _Attempt(scan, await reader.result(), targets, written)
        finally:
            self._tables = None
            await reader.close()

    async def _preview(self, request: Row, targets: Sequence[TableToRestore], found: Row) -> list[Row]:
        """Counts the rows that a restore would insert, change and delete in each table."""
        if request["keys"] is not None:
            return [preview_documents(self._data, targets[0], found["documents"])]
        names = [f"{target.source['db']}.{target.source['table']}" for target in targets]
        differences = await self.past.differences(f"index:{found['log_index']}", LATEST, names, 0)
        return [preview_tables(self._data, target, differences["tables"]) for target in targets]

    async def _restore_documents(self, request: Row, target: TableToRestore, found: Row) -> Row:
        """Restores single documents. Those that did not exist at the target are left alone and reported."""
        documents = found["documents"]
        rows = [
            (primary_key_bytes(document["key"]), document["row"].encode())
            for document in documents
            if document["row"] is not None
        ]
        missing = [document["key"] for document in documents if document["row"] is None]
        query = restore_origin(request, [target])
        try:
            opened = await self._ports.fibers.run_task(lambda: put_documents(self._data, target, rows, query))
        except ReqlError as error:
            raise RewindError(error.message) from error
        size = sum(len(row) for _, row in rows)
        return {"rows": len(rows), "bytes": size, "not_there": missing, "opened": opened}

    # -- crash cleanup

    def _leftovers(self, catalog: Catalog) -> list[Any]:
        mine = None if self._tables is None else self._tables.scratch_uuid
        return [database for database in scratch_databases(catalog) if database.uuid != mine]

    def _cleanup_effects(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Any], None]:
        effects = []
        for database in self._leftovers(catalog):
            log.info("dropping %s, left by an unfinished restore", database.name)
            effects += drop_effects(database)
        return effects, None

    def _on_cleanup_failed(self, failure: Any) -> None:
        self._has_cleaned_up = False
        log.warning("cleanup of an unfinished restore failed: %s", failure.value)


class _Attempt(NamedTuple):
    """The result of one attempt. `surveyed` and `found` come from `restore_jobs.bring_back`; `written` has totals."""

    surveyed: Row
    found: Row
    targets: Sequence[TableToRestore]
    written: Row


class _RestoreProgress:
    """Reports a restore's progress: first the worker's reading, then the rows written."""

    def __init__(self, job: Job, compactions: Compactions) -> None:
        self._job = job
        self._compactions = compactions
        self._rows = 0
        self._read_percent = 0.0

    def hear(self, event: Row) -> None:
        """Handles the worker's progress events."""
        if event["event"] == "progress":
            done, _, total = event["what"].rpartition(" ")[2].partition("/")
            self._job.progress(READ_PERCENT * int(done) / max(int(total), 1), 0, 0)
        elif event["event"] == "counted":
            self._rows, self._read_percent = event["rows"], self._job.row["percent"] or 0

    def wrote(self, rows: int, size: int) -> None:
        """Reports the total rows and bytes written."""
        if size > COMPACTION_PAUSE_BYTES:
            self._compactions.resume()
        share = rows / max(self._rows, rows, 1)
        self._job.progress(self._read_percent + (100 - self._read_percent) * share, rows, size)


def _order(request: Row, scratch: Path) -> Row:
    """Returns the worker's job, without the source."""
    same = {name: request[name] for name in ("to", "image", "keys", "dry_run")}
    names = [*request["databases"], *request["tables"]]
    return {"job": "bring_back", **same, "history": request.get("history"), "names": names, "scratch": str(scratch)}


def restore_log_event(row: Row) -> tuple[str, str, Row]:
    """Describes a finished restore for `backup_log`."""
    fields = {name: row[name] for name in ("name", "rows", "bytes", "log_index", "seconds", "error")}
    fields["restore"] = row["id"]
    if row["state"] != SUCCESSFUL:
        return "restore failed", f"restore failed: {row['name']}: {row['error']}", fields
    if row.get("dry_run"):
        return "restore planned", f"restore planned: {row['name']}", fields
    return "restore successful", f"restore successful: {row['name']}: {row['rows']} rows in {row['seconds']} s", fields
