"""The worker process job that reads the catalog at a recovery target, as the first step of a time-travel query."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from rewinddb.backup.recovery.gap_report import format_gap, resolve_target_time
from rewinddb.backup.recovery.restore_jobs import plan_source
from rewinddb.backup.recovery.restore_plan import suggesting_workarounds
from rewinddb.backup.recovery.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.vaults.replication_gaps import ReplicationGap
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.server.jobs.pipe import ServerPipe
from rewinddb.storage.catalog_documents import creation_effects

_TABLE_KINDS: Final = (Kind.CREATE_TABLE, Kind.SET_WRITE_HOOK, Kind.CREATE_INDEX)


def survey_moment(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: returns the catalog at a target. Fields: to, now_ms, vault or log.

    Returns:
        log_index, time_ms: of the last entry.
        effects: create the databases, tables and indexes. A replicated table that was out of sync gets the option
            `not_in_step`, which `info` shows.
        unchanged_since: pairs of a table ID and a log index since which its rows have not changed.
        has_copies: whether any table is replicated from another server.
    """
    planned, source = plan_source({**job, "names": []})
    with suggesting_workarounds(planned):
        found = scan_to_target(source)
        time_ms = resolve_target_time(planned, found.state, source.read)
    effects = _visible_effects(found)
    tables = [effect[1] for effect in effects if effect[0] == Kind.CREATE_TABLE]
    gaps = [
        (table_id, gap)
        for table_id in tables
        for gap in found.state.replication_gaps.between(table_id, time_ms, time_ms)
    ]
    return {
        "log_index": found.state.log_index,
        "time_ms": found.state.time_ms,
        "effects": [*effects, *(_gap_effect(table_id, gap) for table_id, gap in gaps)],
        "unchanged_since": [(key, found.last_written.get(key, planned.plan.image.log_index)) for key in tables],
        "has_copies": bool(found.state.replication_gaps.tables),
    }


def _gap_effect(table_id: int, gap: ReplicationGap) -> Effect:
    return (int(Kind.ALTER_TABLE), table_id, {"not_in_step": format_gap(gap)})


def _visible_effects(found: TargetScan) -> list[Effect]:
    """Returns the catalog's effects without system documents and unfinished restores."""
    catalog = found.state.catalog
    tables = {table.table_id for table in select_tables(found, ())}
    hidden = {database.uuid for database in catalog.databases.values() if is_scratch(database)}
    return [
        effect
        for effect in creation_effects(catalog)
        if (effect[0] == Kind.CREATE_DATABASE and effect[1] not in hidden)
        or (effect[0] in _TABLE_KINDS and effect[1] in tables)
    ]
