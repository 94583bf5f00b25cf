"""Reads all rows of a table to find out what is lost, and from which replicas the fewest are."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from rewinddb.migration.directories.block_file import BlockFile
from rewinddb.migration.directories.findings import Finding, KeySpan
from rewinddb.migration.directories.hash_shard import MAX_LISTED_KEYS, HashShard, Row, ShardReport
from rewinddb.migration.directories.replicas import choose_sources
from rewinddb.migration.directories.source import SourceTable
from rewinddb.migration.directories.tree_keys import format_tree_key
from rewinddb.migration.directories.trees import HASH_SHARDS, KeyRange
from rewinddb.model.rethinkdb.surrogates import ChangedRows
from rewinddb.model.selection import TableName
from rewinddb.model.text.formatting import plural

MAX_KEY_RANGES: Final = 1000  # per hash shard; the last one then includes all further losses
PROGRESS_ROWS: Final = 1000

Sources = dict[Path, list[KeyRange]]


@dataclass
class InspectedTable:
    """`sources` has the ranges to read from each file, by hash shard. `notices` are no reason to refuse."""

    table: SourceTable
    rows: int = 0
    sources: list[Sources] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)

    def read_rows(self) -> Iterator[Row]:
        """Yields the rows that were counted."""
        with _open_files(self.table) as files:
            for number, sources in enumerate(self.sources):
                for path, ranges in sources.items():
                    yield from HashShard(files[path], number).all_rows(ranges, self.table.primary_key, ShardReport())


@dataclass
class _Attempt:
    """A pass over one hash shard."""

    sources: Sources
    reports: list[ShardReport] = field(default_factory=list)
    findings: dict[Path, Finding] = field(default_factory=dict)

    @property
    def rows(self) -> int:
        return sum(report.rows for report in self.reports)


def inspect_table(table: SourceTable, on_rows: Callable[[int], None] = lambda rows: None) -> InspectedTable:
    """`on_rows` receives the number of rows that were read since its last call."""
    inspected, reports = InspectedTable(table), []
    with _open_files(table) as files:
        for number in range(HASH_SHARDS):
            attempts: list[_Attempt] = []
            damaged: set[Path] = set()
            while True:
                sources = choose_sources(table.state, table.copies, number, damaged).ranges
                if any(sources == attempt.sources for attempt in attempts):
                    break
                attempts.append(_read_shard(table, files, number, sources, on_rows))
                damaged.update(attempts[-1].findings)
            best = max(attempts, key=lambda attempt: (not attempt.findings, attempt.rows))
            inspected.rows += best.rows
            inspected.sources.append(best.sources)
            inspected.findings += best.findings.values()
            reports += best.reports
            for path in damaged - best.findings.keys():
                notice = f"{table.name}: {path} is damaged, so an equally new replica is read instead."
                inspected.notices += [] if notice in inspected.notices else [notice]
    inspected.notices += row_notices(table.name, reports)
    return inspected


def row_notices(table: TableName, reports: Sequence[ShardReport]) -> list[str]:
    """Names the rows that were changed, and those that are in doubt."""
    changed = ChangedRows()
    for report in reports:
        changed.merge(report.changed)
    return [*changed.notices(str(table)), *_zero_sector_notices(table, reports)]


def _zero_sector_notices(table: TableName, reports: Iterable[ShardReport]) -> list[str]:
    affected = [report for report in reports if report.with_zeros]
    if not affected:
        return []
    count = sum(report.with_zeros for report in affected)
    keys = sorted(key for report in affected for key in report.zero_keys)[:MAX_LISTED_KEYS]
    listed = ", ".join(map(format_tree_key, keys)) + (", ..." if count > len(keys) else "")
    return [
        f"{table}: a disk sector of zeros, which may be either data or damage, is in {plural(count, 'row')}. "
        f"Check {'the key' if count == 1 else 'the keys'} {listed}."
    ]


@contextmanager
def _open_files(table: SourceTable) -> Iterator[dict[Path, BlockFile]]:
    with ExitStack() as stack:
        yield {copy.path: stack.enter_context(BlockFile(copy.path)) for copy in table.copies}


def _read_shard(
    table: SourceTable, files: dict[Path, BlockFile], number: int, sources: Sources, on_rows: Callable[[int], None]
) -> _Attempt:
    attempt = _Attempt(sources)
    for path, ranges in sources.items():
        shard, report = HashShard(files[path], number), ShardReport()
        for _ in shard.all_rows(ranges, table.primary_key, report):
            if report.rows % PROGRESS_ROWS == 0:
                on_rows(PROGRESS_ROWS)
        on_rows(report.rows % PROGRESS_ROWS)
        attempt.reports.append(report)
        where = f"hash shard {number}" + (f" in {path.parent}" if len(files) > 1 else "")
        if (finding := _finding(table.name, where, shard.counted_rows, report)) is not None:
            attempt.findings[path] = finding
    return attempt


def _finding(table: TableName, where: str, counted_rows: int | None, report: ShardReport) -> Finding | None:
    """The row counter gives the number of rows that a gap held."""
    causes, found = list(report.causes), report.rows + report.skipped
    lost: int | None = None if report.gaps else len(report.lost_keys)
    if counted_rows is None:
        causes = causes or ["its row counter is destroyed"]
    elif counted_rows == found + len(report.lost_keys) or (report.gaps and counted_rows >= found):
        lost = counted_rows - found
    else:
        causes.append(f"it counts {counted_rows} rows, but lists {found + len(report.lost_keys)}")
        lost = None
    if not causes:
        return None
    problem = f"{where} is damaged ({'; '.join(causes)})"
    if report.rescued:
        problem += f"; {plural(report.rescued, 'row')} can be read from other blocks"
    if lost == 0:
        return Finding(str(table), f"{problem}; no row is lost")
    spans = sorted([*report.gaps, *((key, key) for key in report.lost_keys if not report.is_in_gap(key))])
    if len(spans) > MAX_KEY_RANGES:
        spans[MAX_KEY_RANGES - 1 :] = [(spans[MAX_KEY_RANGES - 1][0], spans[-1][1])]
    return Finding(str(table), problem, lost, tuple(KeySpan.of(*span) for span in spans))
