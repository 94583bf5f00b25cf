"""Worker jobs for restores into a running server, document history and diffs.

Past data is read and validated here. The server receives only rows that were either checked or written by this cluster.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.chunk_transfer import send_chunks
from rewinddb.backup.recovery.combined_log import check_same_history, extend_with_local_log, with_local_fallback
from rewinddb.backup.recovery.diff import DiffPage, compare
from rewinddb.backup.recovery.gap_report import format_gap, format_gaps, resolve_target_time
from rewinddb.backup.recovery.history import (
    OLDER_TABLES_UNKNOWN,
    OutsideHistory,
    combined_spans,
    document_versions,
    documents_at,
    is_placeholder,
)
from rewinddb.backup.recovery.local_log import LocalLogInfo, local_history
from rewinddb.backup.recovery.rebuild import check_rows
from rewinddb.backup.recovery.restore_plan import (
    RestorePlan,
    plan_from_history,
    plan_from_vault,
    reporting_damaged_images,
    reporting_damaged_manifests,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.row_chunks import table_chunks
from rewinddb.backup.recovery.sources import AvailableHistory, RestoreSource, job_vault_history
from rewinddb.backup.recovery.target_scan import NotFoundAtTarget, TargetScan, scan_to_target, select_tables
from rewinddb.backup.vaults.access import open_job_vault
from rewinddb.backup.vaults.manifest import ImageManifest
from rewinddb.backup.vaults.plan import NoBaseImage, ReadEntries, ReplayPlan
from rewinddb.backup.vaults.recovery_target import (
    MAX_TIME_MS,
    LogWalk,
    RecoveryTarget,
    parse_recovery_target,
    resolve_stop,
)
from rewinddb.backup.vaults.replication_gaps import ReplicationGap, extend_gaps, gaps_field
from rewinddb.backup.vaults.vault_contents import is_stored_as
from rewinddb.model.catalog import Table
from rewinddb.model.clock_steps import corrected_ms, skewed_ranges
from rewinddb.model.formatting import format_time
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import TableName, parse_name
from rewinddb.server.jobs.pipe import ServerPipe

HEARTBEAT_S: Final = 5.0


def bring_back(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: sends the selected tables' rows at a target through `scratch`, or looks up the documents under `keys`.

    Fields: to, image, names ("db" or "db.table"), keys (or None), dry_run.

    It first sends {"event": "surveyed", "plan", "tables"}, so that the server can abort, then {"event": "counted",
    "rows"} and the events of `handover`. It returns {"log_index", "time_ms"} with "tables" or, for keys, "documents":
    [{"key", "row" (JSON text or None)}]. For `not_in_step`, see `vaults.replication_gaps`.
    """
    planned, source = plan_source(job)
    source = replace(source, read=_with_heartbeats(source.read, line))
    with suggesting_workarounds(planned):
        return _read_tables(job, line, planned, source)


def _read_tables(
    job: Mapping[str, Any], line: ServerPipe, planned: RestorePlan, source: RestoreSource
) -> dict[str, Any]:
    scan = scan_to_target(source)
    with _explaining_placeholder(planned.plan.image):
        tables = select_tables(scan, [parse_name(name) for name in job["names"]])
    if not tables:
        raise NotFoundAtTarget("There were no tables at the recovery target.")
    plain = [_definition(scan.table_name(table), table) for table in tables]
    line.send_event("surveyed", plan=planned.as_plain(), lines=planned.describe(), tables=plain)
    reached = scan.state
    names = {table.table_id: str(scan.table_name(table)) for table in tables}
    result: dict[str, Any] = {"log_index": reached.log_index, "time_ms": reached.time_ms}
    result |= gaps_field(
        format_gaps(reached.replication_gaps, names, resolve_target_time(planned, reached, source.read))
    )
    if job.get("keys") is not None:
        return {**result, "documents": _documents(source, scan, tables, job["keys"])}
    if job.get("dry_run"):
        return result
    scratch = Path(job["scratch"])
    total, chunks = table_chunks(source, scan, tables, scratch / "rebuilt", progress_reporter(line))
    line.send_event("counted", rows=total)
    sums = send_chunks(line, scratch, chunks)
    return {
        **result,
        "tables": [{"table_id": table_id, "rows": rows, "bytes": size} for table_id, (rows, size) in sums.items()],
    }


@contextmanager
def _explaining_placeholder(image: ImageManifest) -> Iterator[None]:
    """Turns NotThen into NoBaseImage if the table may simply be older than the local log."""
    try:
        yield
    except NotFoundAtTarget as error:
        if not is_placeholder(image):
            raise
        raise NoBaseImage(f"{error.message} {OLDER_TABLES_UNKNOWN}", error.hint) from error


def progress_reporter(line: ServerPipe) -> Progress:
    """Returns a callback that sends a rebuild's progress to the server."""

    def tell(what: str, done: int, total: int) -> None:
        line.progress(f"{what} {done}/{total}", done, 0)

    return tell


def _with_heartbeats(read: ReadEntries, line: ServerPipe) -> ReadEntries:
    """Sends periodic events while reading, so that a long log is not mistaken for a stalled vault."""

    def reading(plan: ReplayPlan) -> Iterator[tuple[int, int, int, bytes]]:
        sent_s = time.monotonic()
        for entry in read(plan):
            if time.monotonic() - sent_s >= HEARTBEAT_S:
                line.send_event("reading", log_index=entry[0])
                sent_s = time.monotonic()
            yield entry

    return reading


def plan_source(job: Mapping[str, Any]) -> tuple[RestorePlan, RestoreSource]:
    """Plans the job's target `to` and returns the plan and its source.

    The job's `is_chosen` means that the user named the vault, which may then hold another history than the local log.
    """
    moment = parse_recovery_target(job["to"], int(job["now_ms"]))
    own = LocalLogInfo.parse(job["log"]) if job.get("log") else None
    without = job.get("without", ())
    if job.get("vault"):
        vault = open_job_vault(job)
        planned = plan_from_vault(vault, moment, job.get("image"), job["names"], job.get("history"), without, own)
        sha256 = job.get("own_images", {}).get(planned.plan.image.image)
        is_own = sha256 is not None and is_stored_as(vault, planned.plan.image, sha256)
        planned = replace(planned, is_own=is_own)
        if own is not None and not job.get("is_chosen"):
            check_same_history(planned.known, local_history(own), planned.plan.last_index)
    else:
        assert own is not None
        planned = _plan_locally(local_history(own, without), own, moment, [parse_name(name) for name in job["names"]])
    return planned, planned.source


def _plan_locally(
    known: AvailableHistory, info: LocalLogInfo, moment: RecoveryTarget, names: Sequence[TableName]
) -> RestorePlan:
    """Plans a target from the local history. Raises NoBaseImage, saying how far back that reaches.

    A log that starts after the data knows only the tables created since. That suffices for single tables, but a
    database or a full restore would be silently incomplete.
    """
    with suppress(NoBaseImage):
        planned = plan_from_history(known, moment)
        image = planned.plan.image
        if not is_placeholder(image) or (names and all(name.table for name in names)):
            return planned
    if info.checkpoints:
        oldest = info.checkpoints[0]
        raise NoBaseImage(
            f"This server's recovery window starts at {format_time(oldest.time_ms)} (log entry {oldest.log_index}).",
            "`rewinddb backups` lists the older backups in vaults.",
        )
    raise NoBaseImage(
        f"This server's log begins with entry {info.first_index} and does not include older tables.",
        "Restore from a vault, or name single tables (DB.TABLE) that were created since.",
    )


def _definition(name: TableName, table: Table) -> dict[str, Any]:
    return {
        "table_id": table.table_id,
        "uuid": table.uuid,
        "db": name.database,
        "db_uuid": table.database,
        "table": table.name,
        "primary_key": table.primary_key,
        "options": table.options,
        "write_hook": table.write_hook,
        "indexes": [{"name": index.name, "definition": index.definition} for index in table.indexes.values()],
    }


def _documents(
    source: RestoreSource, scan: TargetScan, tables: Sequence[Table], keys: Sequence[Any]
) -> list[dict[str, Any]]:
    [table] = tables
    encoded = [primary_key_bytes(key) for key in keys]
    rows = documents_at(source, scan, table, set(encoded))
    for key, row in rows.items():
        if row is not None:
            check_rows(scan.table_name(table), table.primary_key, (key,), (row,))
    texts = [rows[key] for key in encoded]
    return [{"key": key, "row": None if text is None else text.decode()} for key, text in zip(keys, texts, strict=True)]


def find_versions(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: lists the versions of a document. Fields: table ("db.table"), key, vault or None, log or None."""
    name, key = parse_name(job["table"]), primary_key_bytes(job["key"])
    info = LocalLogInfo.parse(job["log"]) if job.get("log") else None
    own = None if info is None else local_history(info)
    vault = with_local_fallback(job_vault_history(job), info)
    spans = combined_spans(vault, own)
    corrections = [] if own is None else skewed_ranges(own.contents.clock_steps)
    known = spans[0].plan if spans else None
    gaps: dict[int, list[ReplicationGap]] = {}

    def on_span_end(walk: LogWalk, table_ids: Collection[int]) -> None:
        for table_id in table_ids:
            extend_gaps(gaps.setdefault(table_id, []), walk.replication_gaps.between(table_id, 0, MAX_TIME_MS))

    with reporting_damaged_images(), reporting_damaged_manifests(vault, (NoBaseImage, OutsideHistory)):
        found = document_versions(spans, name, key, on_span_end)
    found = [replace(one, time_ms=corrected_ms(corrections, one.log_index, one.time_ms)) for one in found]
    return {
        "table": str(name),
        "key": job["key"],
        "known_since": None if known is None or not known.image.time_ms else format_time(known.image.time_ms),
        "known_since_log_index": None if known is None else known.image.log_index,
        "versions": [version.as_plain() for version in found],
        **gaps_field([{"table": str(name), **format_gap(gap)} for _, known in sorted(gaps.items()) for gap in known]),
    }


def compare_moments(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: compares two targets.

    Fields: from, to, names, now_ms, vault or log; most_keys (or None), skip and rows, as in `diff.DiffPage`.
    """
    first, second = (parse_recovery_target(job[end], int(job["now_ms"])) for end in ("from", "to"))
    known, own = job_vault_history(job), None
    if known is None:
        known = local_history(LocalLogInfo.parse(job["log"]), job.get("without", ()))
    elif job.get("log"):
        info = LocalLogInfo.parse(job["log"])
        known, own = extend_with_local_log(known, info, first, second), local_history(info)
    page = DiffPage(job.get("skip", 0), job.get("most_keys"), job.get("rows", False))
    with reporting_damaged_images(), reporting_damaged_manifests(known):
        stops = [resolve_stop(known.contents, moment, known.read) for moment in (first, second)]
        if own is not None:
            check_same_history(known, own, known.plan(stops[1]).last_index)
        with _explaining_placeholder(known.plan(stops[0]).image):
            found = compare(known, stops[0], stops[1], [parse_name(name) for name in job["names"]], page)
    return found.as_plain(page)
