"""Runs the history jobs in the test's process.

Tests describe a request as one flat dict, so that they can vary single fields, and get the result in its JSON form.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from rewinddb.backup.recovery.reading.checkpoints import parse_checkpoint_name
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.vaults.format.access import VaultRef, parse_access
from rewinddb.history.queries import activity, restore_jobs, row_histories, write_search
from rewinddb.history.queries.diff import DiffPage
from rewinddb.history.queries.undo_targets import UndoFilter
from rewinddb.history.time_travel import rebuild_jobs
from rewinddb.model.log.clock_steps import parse_steps
from rewinddb.model.log.origin import QueryId
from rewinddb.model.selection import parse_name
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.pipe import NullPipe
from rewinddb.wal.inspection import scan

Fields = Mapping[str, Any]


def log_info(fields: Fields) -> LocalLogInfo:
    """Describes a local log. Without `terms`, the WAL is scanned for its extent."""
    folder, last, checkpoints = Path(fields["folder"]), fields["last_index"], fields.get("checkpoints")
    if "terms" in fields:
        first, terms = fields["first_index"], fields["terms"]
    else:
        state = scan(folder).log_state
        first, last = state.first_index, min(last, state.last_index)
        terms = state.terms.runs(first - 1, last)
    return LocalLogInfo(
        folder=folder,
        first_index=first,
        last_index=last,
        terms=tuple(map(tuple, terms)),
        now_ms=fields["now_ms"],
        erasures=(),
        databases=tuple(map(tuple, fields["databases"])),
        cluster_id=fields.get("cluster_id", ""),
        clock_steps=tuple(parse_steps(fields.get("clock_steps", ()))),
        checkpoints_folder=checkpoints and Path(checkpoints["folder"]),
        checkpoints=tuple(sorted(map(parse_checkpoint_name, checkpoints["names"]))) if checkpoints else (),
    )


def source_of(job: Fields) -> HistorySource:
    vault, log = job.get("vault"), job.get("log")
    return HistorySource(
        vault=vault and VaultRef(parse_access(vault), job.get("is_known", False), job.get("cluster_id")),
        log=log and log_info(log),
        now_ms=job.get("now_ms", 0),
        own_images=job.get("own_images", {}),
        is_chosen=job.get("is_chosen", False),
        without=tuple(job.get("without", ())),
    )


def plan_of(job: Fields) -> RestorePlan:
    return source_of(job).plan(job["to"], job.get("names", ()), job.get("image"), job.get("history"))


def as_json(value: object) -> Any:
    return msgspec.json.decode(msgspec.json.encode(value, enc_hook=str))


def _run(handler: Callable[..., object], request_type: type, job: Fields, pipe: Any, **typed: Any) -> Any:
    fields = {name: job[name] for name in request_type.__struct_fields__ if name in job}
    fields |= {name: Path(fields[name]) for name in ("scratch", "folder") if fields.get(name)}
    return as_json(handler(request_type(**(fields | typed), source=source_of(job)), pipe or NullPipe()))


def read_tables(job: Fields, pipe: Any = None) -> Any:
    scratch = {"scratch": None} if job.get("dry_run") else {}
    return _run(restore_jobs.read_tables, restore_jobs.ReadTables, job, pipe, **scratch)


def find_versions(job: Fields, pipe: Any = None) -> Any:
    return _run(restore_jobs.find_versions, restore_jobs.FindVersions, job, pipe)


def diff_targets(job: Fields, pipe: Any = None) -> Any:
    page = DiffPage(job.get("skip", 0), job.get("most_keys"), job.get("rows", False))
    typed = {"first": job["from"], "second": job["to"], "page": page}
    return _run(restore_jobs.diff_targets, restore_jobs.DiffTargets, job, pipe, **typed)


def find_activity(job: Fields, pipe: Any = None) -> Any:
    return _run(activity.find_activity, activity.FindActivity, job, pipe)


def find_writes(job: Fields, pipe: Any = None) -> Any:
    writes_filter = write_search.WritesFilter(
        job["from_ms"],
        job["to_ms"],
        tuple(map(parse_name, job["tables"])),
        frozenset(job.get("table_uuids", ())),
        None if job.get("readable") is None else frozenset(job["readable"]),
        job["user"],
        job["address"],
        None if job["key"] is None else primary_key_bytes(job["key"][0]),
        job["each"],
        job["largest"],
        job["limit"],
        job.get("drops", False),
        folds=job.get("fold", False),
    )
    kept = frozenset(job.get("kept", ()))
    return _run(write_search.find_writes, write_search.FindWrites, job, pipe, filter=writes_filter, kept=kept)


def read_row_histories(job: Fields, pipe: Any = None) -> Any:
    undo_filter = UndoFilter(
        names=tuple(map(QueryId.parse, job["queries"])),
        user=job["user"],
        address=job["address"],
        from_ms=job["from_ms"],
        to_ms=job["to_ms"],
        tables=frozenset(map(parse_name, job.get("tables", ()))),
        table_uuids=frozenset(job.get("table_uuids", ())),
        keys=frozenset(map(bytes.fromhex, job.get("keys", ()))),
        owner=job.get("owner"),
    )
    done = job.get("done") and (job["done"][0], bytes.fromhex(job["done"][1]))
    typed = {"filter": undo_filter, "done": done, "scratch": Path(job.get("scratch", ""))}
    return _run(row_histories.read_row_histories, row_histories.ReadRowHistories, job, pipe, **typed)


def read_catalog(job: Fields, pipe: Any = None) -> Any:
    """Leaves out the estimates, which depend on the key filters."""
    found = _run(rebuild_jobs.read_catalog, rebuild_jobs.ReadCatalog, job, pipe)
    del found["rebuild_costs"]
    return found


def rebuild_table(job: Fields, pipe: Any = None) -> Any:
    return _run(rebuild_jobs.rebuild_table, rebuild_jobs.RebuildTable, job, pipe)


def rebuild_all(job: Fields, pipe: Any = None) -> Any:
    return _run(rebuild_jobs.rebuild_all, rebuild_jobs.RebuildAll, job, pipe)
