"""Shows a `LargeWriteDetector` only those records of query summaries that can change its result.

These are the queries that are large or may become so, and for each loop that may, its first query, its last, and the
one that makes it large. The queries between them are added to the loop directly.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator
from operator import itemgetter

import numpy as np

from rewinddb.backup.recovery.queries.large_writes import (
    IDLE_ENTRIES,
    MAX_LOOP_MS,
    MAX_LOOP_PAUSE_MS,
    MIN_LOOP_ROWS,
    MIN_ROWS,
    LargeWriteDetector,
    LargeWrites,
)
from rewinddb.backup.recovery.reading.query_columns import Column, QueryColumns, QueryRecord, differs
from rewinddb.backup.recovery.reading.query_scan import CHANGED, DELETED
from rewinddb.backup.vaults.planning.recovery_target import table_name
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import PUT_ROW
from rewinddb.model.scratch_databases import is_scratch


def detect_large_writes(state: LargeWrites, columns: QueryColumns, catalog: Catalog) -> None:
    """Updates the state with the next records of the log."""
    rows, new = columns.by_pattern(lambda pattern: pattern.rows()), columns.by_pattern(lambda pattern: pattern.new)
    is_single = (rows == 1) & (columns.first_entry == columns.log_index)
    may_continue = np.isin(columns.query, columns.query[columns.is_continued])
    may_continue |= columns.log_index >= columns.log_index[-1] - 2 * IDLE_ENTRIES
    is_sampled = ~is_single & (may_continue | (rows - new >= MIN_ROWS))

    # By origin, a run of single-row queries ends with a pause or with a larger query. Inserts do not matter.
    order = columns.origin_order()
    order = order[(~is_single | (new == 0))[order]]
    loops = []
    if len(order):
        times, is_looping, is_first = columns.time_ms[order], is_single[order], differs(columns.origin[order])
        starts = np.flatnonzero(is_first | differs(is_looping) | (np.diff(times, prepend=0) > MAX_LOOP_PAUSE_MS))
        ends = np.append(starts[1:], len(order))
        matters = ends - starts >= MIN_LOOP_ROWS
        matters |= times[starts] <= columns.time_ms[0] + MAX_LOOP_PAUSE_MS  # it may continue an earlier loop
        matters |= times[ends - 1] >= columns.time_ms[-1] - MAX_LOOP_PAUSE_MS
        is_sampled[order[starts[~is_looping[starts] & (matters | np.append(False, matters[:-1]))]]] = True
        matters &= is_looping[starts]
        for start, end in zip(starts[matters].tolist(), ends[matters].tolist(), strict=True):
            if end - start < MIN_LOOP_ROWS // 10:
                is_sampled[order[start:end]] = True
            else:
                loops.append(_sample_loops(state, columns, order[start:end], catalog))

    detector = LargeWriteDetector(state)
    cleanups = ((at, None) for at in np.flatnonzero(columns.log_index % IDLE_ENTRIES == 0).tolist())
    sampled = zip(np.flatnonzero(is_sampled).tolist(), columns[is_sampled].records(), strict=True)
    for at, record in heapq.merge(sampled, *loops, cleanups, key=itemgetter(0)):
        parts = [columns.part(record)] if record else []
        detector.read(int(columns.log_index[at]), int(columns.time_ms[at]), parts, catalog)


def _sample_loops(
    state: LargeWrites, columns: QueryColumns, positions: Column, catalog: Catalog
) -> Iterator[tuple[int, QueryRecord]]:
    """Yields records of a run of single-row queries, with their positions. The detector must read each at once."""
    run, at = columns[positions], 0
    while at < len(run):
        [record] = run[at : at + 1].records()
        yield int(positions[at]), record
        loop = state.open_loops[record.origin]
        most = MIN_LOOP_ROWS - loop.rows if loop.rows < MIN_LOOP_ROWS else len(run)
        is_over = np.append(run.time_ms[at + 1 : at + 1 + most] > loop.time_ms + MAX_LOOP_MS, True)
        following = at + max(int(is_over.argmax()), 1)
        loop.queries += following - at - 1
        loop.last_ms = int(run.time_ms[following - 1])
        for pattern, times in Counter(run.pattern[at + 1 : following].tolist()).items():
            [(kind, table_id, _)] = run.patterns[pattern].runs
            if (table := catalog.tables.get(table_id)) and not is_scratch(catalog.databases_by_uuid[table.database]):
                counts = loop.tables.setdefault(str(table_name(catalog, table)), [0, 0, 0])
                counts[CHANGED if kind == PUT_ROW else DELETED] += times
        at = following
