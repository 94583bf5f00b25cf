"""Finds for `writes --where` the written rows that have met a condition, since a write alone may not show that."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.condition_check import TableNames, check_conditions
from rewinddb.backup.recovery.reading.restore_plan import reporting_damaged_images
from rewinddb.backup.recovery.reading.row_versions import RowVersions, VersionReader
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.model.errors import BadSetting
from rewinddb.model.row_conditions import Condition, RowMatcher, SimilarValue

MAX_WRITES: Final = 1_000_000


@dataclass
class MatchingRows:
    """The rows as (table ID, key), the entries that wrote them, and the tables that no condition covers."""

    uncovered: list[str]
    similar: set[SimilarValue] = field(default_factory=set)
    rows: set[tuple[int, bytes]] = field(default_factory=set)
    log_indexes: set[int] = field(default_factory=set)

    def has_row(self, table_id: int, key: bytes) -> bool:
        return (table_id, key) in self.rows

    def add(self, row: RowVersions, matcher: RowMatcher) -> None:
        """Raises BadSetting beyond the limit."""
        is_match, entries = bool(matcher.matches(row.before)), set()
        for write in row.writes:
            is_match = is_match or bool(matcher.matches(write.row))
            entries.add(write.log_index)
        if is_match:
            self.rows.add(row[:2])
            self.log_indexes |= entries
        if max(len(self.rows), len(self.log_indexes)) > MAX_WRITES:
            raise BadSetting(f"`where` selects more than {MAX_WRITES:,} writes.", "Give a later `since`.")


def matching_rows(
    conditions: Sequence[Condition],
    spans: Sequence[HistorySpan],
    tables: TableNames,
    first_index: int,
    readable: Mapping[int, int],
    scratch: Path | None,
    progress: Progress,
) -> MatchingRows:
    """Searches the writes from an entry on, or for a table in `readable` from that one. Raises BadSetting."""

    def start(span: HistorySpan) -> int:
        return min(max(first_index, span.base.log_index + 1), span.last_index + 1)

    with reporting_damaged_images():
        checked = check_conditions(conditions, spans[-1], tables, start(spans[-1]), scratch, progress, readable)
        found = MatchingRows(checked.require_all().uncovered)
        matchers = checked.matchers(tables, found.similar)
        covered = [table_id for table_id, matcher in matchers.items() if matcher.conditions]
        for span in spans:
            for row in VersionReader(span, covered, start(span), scratch=scratch, progress=progress):
                found.add(row.since(readable.get(row.family, 0)), matchers[row.family])
    return found
