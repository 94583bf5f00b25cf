"""Reports which replicated tables were out of sync with their source at a recovery target, or between two.

The log after the target is read too, because a dead connection or a server's downtime is recorded only afterwards.
"""

import logging
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Final

from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan
from rewinddb.backup.recovery.restore.rebuild import RebuildResult
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.planning.proved_states import ReachedTarget, Verdict, judge_target
from rewinddb.backup.vaults.planning.recovery_target import LogWalk
from rewinddb.backup.vaults.planning.replication_gaps import (
    COPY_STATES,
    LOOKAHEAD_MS,
    GapReport,
    ReplicationGap,
    ReplicationGaps,
)
from rewinddb.model.catalog import Table
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.table_definition import GapPeriod
from rewinddb.model.text.formatting import format_time

log = logging.getLogger("rewinddb.backup")

_STATES_KEY: Final = COPY_STATES.encode()


def scan_ahead_for_gaps(gaps: ReplicationGaps, later: Log, log_index: int, time_ms: int) -> None:
    """Adds to `gaps` what the log records shortly after the entry `log_index`."""
    if not gaps.tables:
        return
    until_ms = 0
    try:
        with closing(later.read(log_index + 1, later.ranges.reach(log_index))) as entries:
            for _, _, entry_ms, payload in entries:
                until_ms = until_ms or (max(entry_ms, time_ms) + LOOKAHEAD_MS if entry_ms else 0)
                if entry_ms > until_ms:
                    return
                if _STATES_KEY in payload:
                    gaps.note(entry_ms, decode_stored(payload).effects)
    except RewindError as error:  # the target itself was read and can be restored
        log.warning("replication gaps are known only up to log entry %s: %s", log_index, error)


def resolve_target_time(source: RestoreSource, reached: LogWalk) -> int:
    """Completes the gaps of a reached target from the later log, and returns the target's time."""
    scan_ahead_for_gaps(reached.replication_gaps, source.log, reached.log_index, reached.time_ms)
    return reached.time_ms if source.plan.until_ms is None else source.plan.until_ms


def judge_tables(source: RestoreSource, scan: TargetScan, tables: Iterable[Table]) -> dict[int, Verdict]:
    """Returns the verdicts on the replicas among these tables, at the target that a scan has reached."""
    state, until_ms = scan.state, source.plan.until_ms
    time_ms = state.time_ms if until_ms is None else until_ms
    target = ReachedTarget(state.catalog, state.log_index, time_ms, until_ms is not None, scan.last_written)
    names = {table.table_id: str(scan.table_name(table)) for table in tables}
    return judge_target(target, source.log, names, source.follow)


def gaps_at_restore(rebuilt: RebuildResult, source: RestoreSource) -> list[GapReport]:
    """Returns the replication gaps at the target of a full restore."""
    catalog, plan = rebuilt.catalog, source.plan
    gaps = ReplicationGaps(catalog)
    scan_ahead_for_gaps(gaps, source.log, rebuilt.log_index, rebuilt.time_ms)
    databases = catalog.databases_by_uuid
    names = {key: f"{databases[table.database].name}.{table.name}" for key, table in catalog.tables.items()}
    return format_gaps(gaps, names, rebuilt.time_ms if plan.until_ms is None else plan.until_ms)


def format_gaps(
    gaps: ReplicationGaps, names: Mapping[int, str], first_ms: int, last_ms: int | None = None
) -> list[GapReport]:
    """Formats the gaps at or between the given times for the tables in `names` (ID -> name)."""
    last_ms = first_ms if last_ms is None else last_ms
    return [
        {"table": name, **format_gap(gap)}
        for table_id, name in sorted(names.items(), key=lambda item: item[1])
        for gap in gaps.between(table_id, first_ms, last_ms)
    ]


def format_gap(gap: ReplicationGap) -> GapPeriod:
    return {
        "since": format_time(gap.since_ms) if gap.since_ms else None,
        "until": None if gap.until_ms is None else format_time(gap.until_ms),
    }
