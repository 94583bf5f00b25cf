"""Runs the jobs of the table `undos`.

    request ──► a worker reads the rows' histories (recovery/row_histories) ──► writing merges and writes the rows

An undo can be interrupted anywhere. It then reads the log again and resumes after the last row that was written.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.backup.recovery.row_histories import REVERTED
from rewinddb.backup.service.restore.history_reader import POLL_S, HistoryReader
from rewinddb.backup.service.restore.row_receiver import RestorePorts, RowReceiver
from rewinddb.backup.service.table_successors import successors, uuids_named
from rewinddb.backup.service.undo.concurrent_writes import ConcurrentWrites, LogReleased
from rewinddb.backup.service.undo.conflict_files import ConflictFile, ConflictFiles
from rewinddb.backup.service.undo.request import check_table_permissions, undo_text
from rewinddb.backup.service.undo.writing import RowUndo, UndoInput, current_table
from rewinddb.backup.service.untyped_rows import SUCCESSFUL, Row
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import QueryId, WritingQuery
from rewinddb.model.selection import TableName, parse_name
from rewinddb.reql.permissions import ADMIN
from rewinddb.server.jobs.untyped_queue import Job

READ_PERCENT: Final = 40  # the percentage of an undo that reading the log stands for
PHASES: Final = {"log": ("finding the queries", 0), "rows": ("reading the rows", READ_PERCENT // 2)}
"""The worker's phases: their description, and the percentage at which each begins"""

MAX_READS: Final = 3  # attempts without progress while the log is released faster than it is read
OLDER_DEFAULTS: Final[Row] = {"delta": [], "tables": [], "keys": [], "keep_conflicts": False, "warnings": []}
"""Fields that an undo lacks if an earlier version began it"""


class UndoRunner:
    """Runs the undos of one server. `folder` holds scratch files and is emptied at startup."""

    def __init__(
        self, ports: RestorePorts, past: HistoryReader, in_thread: Callable[..., Deferred[Any]], folder: Path
    ) -> None:
        self._ports = ports
        self._past = past
        self._in_thread = in_thread
        self._folder = folder
        self.conflicts = ConflictFiles(folder, ports.launcher.call_later)

    async def undo(self, job: Job) -> Row:
        """Runs an undo and returns the final fields of its row."""
        job.row = {**OLDER_DEFAULTS, **without_record(job.row)}
        self.conflicts.forget(job.id)
        is_exported = job.row["keep_conflicts"] and job.row["done"] is None
        conflicts = self.conflicts.create(job.row["requested_by"]) if is_exported else None
        try:
            await self._run(job, conflicts)
        except BaseException as error:
            if conflicts is not None:
                self.conflicts.discard(conflicts)
            if isinstance(error, RewindError):
                raise RewindError(f"{error}{_partial_undo_note(job.row)}") from error
            raise
        if conflicts is not None:
            self.conflicts.keep(job.id, conflicts)
        return {"phase": None}

    async def _run(self, job: Job, conflicts: ConflictFile | None) -> None:
        scratch = self._folder / f"undo-{secrets.token_hex(6)}"

        async def from_source(name: str, source: Row) -> None:
            _stop_if_cancelled(job)
            try:
                await self._from_source(job, scratch, source, conflicts)
            finally:
                await self._in_thread(shutil.rmtree, scratch, True)

        reads = 0
        while True:
            done = job.row["done"]
            try:
                return await self._past.try_sources(await self._sources(job), from_source)
            except LogReleased:
                reads = reads + 1 if job.row["done"] == done else 0
                if reads == MAX_READS:
                    raise

    async def _sources(self, job: Job) -> list[tuple[str, Row]]:
        """Returns sources that include every applied entry, so that no earlier undo is taken for an ordinary write."""
        applied = self._ports.data.applied_index
        while True:
            sources = await self._past.sources([_history_start(job.row)])
            if sources[0][1]["log"]["last_index"] >= applied:
                return sources
            _stop_if_cancelled(job)
            await self._ports.sleeper.sleep(POLL_S)

    async def _from_source(self, job: Job, scratch: Path, source: Row, conflicts: ConflictFile | None) -> None:
        """Makes one attempt with one source."""
        ports, row = self._ports, job.row

        def hear(event: Row) -> None:
            if event["event"] == "progress":
                phase, begin = PHASES[event["phase"]]
                job.update(phase=phase, percent=round(begin + event["percent"] * READ_PERCENT / 200, 1))

        reader = RowReceiver(ports, job, scratch, hear)
        order = _order(row, ports.data.catalog)
        try:
            found = await reader.survey({**order, **source, "scratch": str(scratch)})
            tables = {int(table_id): past_table for table_id, past_table in found["tables"].items()}

            def check() -> None:
                """Permissions may be revoked, and the undo be cancelled, while it runs."""
                _stop_if_cancelled(job)
                catalog = ports.data.catalog
                for past_table in tables.values():
                    if (table := current_table(catalog, past_table)) is not None:
                        check_table_permissions(
                            catalog, row["requested_by"], table, past_table["name"], is_written=row["into"] is None
                        )

            def wrote(rows: int) -> None:
                job.update(phase="undoing")
                job.progress(READ_PERCENT + (100 - READ_PERCENT) * min(rows / found["changes"], 1), rows, 0)

            check()
            _check_filter(row, tables, order["successors"], ports.data.catalog)
            warnings = [_unattributed_warning(name) for name in found["unattributed"]]
            job.update(taken_back=found["queries"], more_queries=found["more_queries"], warnings=warnings)
            if found["changes"]:
                query = WritingQuery(row["requested_by"], row["requested_from"], undo_text(row, found["queries"]))
                with closing(ConcurrentWrites(ports.data, found["log_index"], scratch / "later-writes")) as later:
                    rows = UndoInput(reader.next_chunk, tables, order["successors"], later)
                    await reader.write(RowUndo(ports.data, ports.fibers, rows, job, query, check, wrote, conflicts).run)
            await reader.result()
        finally:
            await reader.close()


def without_record(row: Row) -> Row:
    """An undo's document without the record of what its last log entry reverted, which only the log needs."""
    return {name: value for name, value in row.items() if name != REVERTED}


def _stop_if_cancelled(job: Job) -> None:
    if job.cancelled or job.is_deleted:
        raise RewindError(job.cancelled or "It was cancelled.")


def _check_filter(row: Row, tables: Mapping[int, Row], present: Mapping[str, int], catalog: Catalog) -> None:
    """Raises BadSetting if the filter's `tables` or `keys` look mistyped or ambiguous, given the matched `tables`."""
    written = [parse_name(past_table["name"]) for past_table in tables.values()]
    for name in map(parse_name, row["tables"]):
        if not uuids_named(catalog, [name]) and not any(name in (one, TableName(one.database)) for one in written):
            raise BadSetting(f"There is no table or database {name} that the queries could have written to.")
    if row["queries"] and not tables:
        raise BadSetting(
            "The queries wrote to none of the given tables and keys.",
            "`rewinddb writes DB.TABLE --key KEY` lists those that did. The keys 5 and '\"5\"' differ.",
        )
    if row["keys"] and len({present.get(past_table["uuid"], past_table["uuid"]) for past_table in tables.values()}) > 1:
        names = ", ".join(sorted(set(map(str, written))))
        raise BadSetting(f"The queries wrote to these keys in several tables: {names}.", "Name one with `table`.")


def _unattributed_warning(name: str) -> str:
    return (
        f"The log does not say which query made the writes of {name}, as with an earlier version of RewindDB. "
        "They may be only a part of a query, or belong to several."
    )


def _partial_undo_note(row: Row) -> str:
    """Returns the note to append to the error of an undo that failed after writing rows."""
    done = sum(row[kind] for kind in ("changed", "inserted", "deleted"))
    if row["undo"] is None or row["into"] is not None or not done:
        return ""
    return f" Rows that were already reverted: {done}. The same undo reverts the rest."


def _history_start(row: Row) -> str:
    """Returns the recovery target from which the history must be known."""
    if row["queries"]:
        return f"index:{min(QueryId.parse(name).entry for name in row['queries'])}"
    return format_time(_ms(row["since"]))


def _order(row: Row, catalog: Catalog) -> Row:
    """Returns the worker's job."""
    times = {f"{to}_ms": _ms(row[name]) for to, name in (("from", "since"), ("to", "until"))}
    return {
        "job": "read_changes",
        **{name: row[name] for name in ("queries", "user", "address", "tables", "done")},
        **times,
        "keys": [primary_key_bytes(key).hex() for key in row["keys"]],
        "table_uuids": uuids_named(catalog, [parse_name(name) for name in row["tables"]]),
        "successors": {uuid: table.table_id for uuid, table in successors(catalog).items()},
        "owner": None if row["requested_by"] == ADMIN else row["requested_by"],
    }


def _ms(time: Row | None) -> int:
    return 0 if time is None else round(time["epoch_time"] * 1000)


def undo_log_event(row: Row) -> tuple[str, str, Row]:
    """Describes a finished undo for `backup_log`."""
    fields = {name: row[name] for name in ("name", "rows", "changed", "inserted", "deleted", "seconds", "error")}
    fields |= {"undo": row["id"], "query": row["undo"]}
    if row["state"] != SUCCESSFUL:
        event = "undo preview failed" if row["dry_run"] else "undo failed"
        return event, f"{event}: {row['name']}: {row['error']}", fields
    if row["dry_run"]:
        return "undo planned", f"undo planned: {row['name']}", fields
    done = ", ".join(f"{row[count]} {count}" for count in ("changed", "inserted", "deleted"))
    return "undo successful", f"undo successful: {row['name']}: rows {done} in {row['seconds']} s", fields
