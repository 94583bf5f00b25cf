"""Worker jobs that rebuild one table, or all, at a recovery target, with indexes.

The directory gets its final name only after its indexes are built.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.recovery.rebuild import TableSubset, rebuild
from rewinddb.backup.recovery.restore_jobs import plan_source, progress_reporter
from rewinddb.backup.recovery.restore_plan import suggesting_workarounds
from rewinddb.backup.recovery.sources import RestoreSource
from rewinddb.backup.recovery.target_scan import NotFoundAtTarget, TargetScan, narrow_plan, scan_to_target
from rewinddb.model.catalog import Table
from rewinddb.model.errors import NoSpace
from rewinddb.model.formatting import format_size
from rewinddb.model.selection import TableName
from rewinddb.server.jobs.pipe import ServerPipe

COMPRESSION_RATIO: Final = 4  # assumed compression ratio of the archived log


def open_table(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: rebuilds one table with its indexes in `folder`, and returns {"rows"}.

    Fields: to, table_id, folder, now_ms, vault or log.
    """
    planned, source = plan_source({**job, "names": []})
    folder = Path(job["folder"])
    with suggesting_workarounds(planned):
        found = scan_to_target(source)
        table = found.state.catalog.tables.get(job["table_id"])
        if table is None:
            raise NotFoundAtTarget("The table did not exist at the recovery target.")
        check_free_space(folder.parent, found.table_name(table), estimate_table_bytes(source, found, table))
        building = folder.with_name(f"{folder.name}.building")
        chosen = TableSubset(found, [table])
        if table.indexes:
            from rewinddb.backup.service.time_travel.indexes import rebuild_with_indexes  # the import takes 0.3 s

            rebuilt = rebuild_with_indexes(source, building, progress_reporter(line), chosen)
        else:
            rebuilt = rebuild(source, building, progress_reporter(line), chosen)
    building.rename(folder)
    return {"rows": rebuilt.rows}


def rebuild_moment(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: creates the storage directory `folder` with all rows and indexes at a target.

    Files from a local checkpoint are hard-linked if it is on the data's disk. Start it with `Past.run_job({"job":
    "rebuild_moment", "to": ..., "folder": ...})`, which adds the other fields: now_ms, vault or log. Returns
    {"log_index", "raft_term", "time_ms", "rows"}.
    """
    from rewinddb.backup.service.time_travel.indexes import rebuild_with_indexes

    planned, source = plan_source({**job, "names": []})
    folder = Path(job["folder"])
    building = folder.with_name(f"{folder.name}.building")
    shutil.rmtree(building, ignore_errors=True)
    with suggesting_workarounds(planned):
        rebuilt = rebuild_with_indexes(source, building, progress_reporter(line))
    building.rename(folder)
    return {
        "log_index": rebuilt.log_index,
        "raft_term": rebuilt.raft_term,
        "time_ms": rebuilt.time_ms,
        "rows": rebuilt.rows,
    }


def estimate_table_bytes(source: RestoreSource, found: TargetScan, table: Table) -> int:
    """Estimates a table's size from its rows in the base backup and the log segments that change it."""
    in_image = sum(image.row_bytes for image in source.plan.image.tables if image.uuid == table.uuid)
    in_log = sum(step.segment.stored_bytes for step in narrow_plan(source, found, [table.table_id]).replays)
    return in_image + COMPRESSION_RATIO * in_log


def check_free_space(folder: Path, name: TableName, size: int) -> None:
    """Raises NoSpace if the copy would take more than half of the free space, which the server needs."""
    free = shutil.disk_usage(folder).free
    if size > free // 2:
        raise NoSpace(
            f"A past copy of {name} needs about {format_size(size)} of disk space, and {format_size(free)} are free.",
            "Half of that must stay free. Restore the table elsewhere, or serve it with `rewinddb at`.",
        )
