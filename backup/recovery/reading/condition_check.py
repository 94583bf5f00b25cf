"""Checks the conditions of `--where` against the past, before a job selects rows by them."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.recovery.reading.row_writes import row_writes
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.errors import BadSetting
from rewinddb.model.row_conditions import Condition, RowMatcher, choose_readings

SAMPLED_ROWS: Final = 1000  # of a table's base rows, and as many of its writes
QUICK_WRITES: Final = 20_000  # that are searched for a value before the base rows are scanned

Versions = Generator[tuple[int, bytes | None]]
"""Rows, each with the ID of its table."""

TableNames = Mapping[int, Sequence[str]]
"""By table ID, the names by which a condition may refer to a table. The last one is shown."""


class CheckedConditions(NamedTuple):
    """`conditions` have one reading each. `uncovered` names the tables whose rows have none of their fields."""

    conditions: list[Condition]
    uncovered: list[str]

    def matchers(self, tables: TableNames) -> dict[int, RowMatcher]:
        return {table_id: RowMatcher(self.conditions, *names) for table_id, names in tables.items()}


def check_conditions(
    conditions: Sequence[Condition],
    span: HistorySpan,
    tables: TableNames,
    first_index: int,
    scratch: Path | None,
    progress: Progress,
) -> CheckedConditions:
    """Searches for each value in the rows just before the entry `first_index`, and in the writes from there on.

    Raises BadSetting if a value does not occur, or occurs in both its readings.
    """
    refuse_other_tables(conditions, tables)
    seen: set[tuple[Condition, str]] = set()

    def pending() -> dict[int, RowMatcher]:
        left = [one for one in conditions if any((one, reading) not in seen for reading in one.readings)]
        matchers = {table_id: RowMatcher(left, *names) for table_id, names in tables.items()}
        return {table_id: matcher for table_id, matcher in matchers.items() if matcher.conditions}

    def search(matchers: dict[int, RowMatcher], versions: Versions) -> None:
        with closing(versions), rejecting_malformed_effects():
            for table_id, row in versions:
                if table_id in matchers and (found := matchers[table_id].matches(row)):
                    seen.update(found)
                    if not (matchers := pending()):
                        return

    search(pending(), _writes(span, list(tables), first_index, QUICK_WRITES))
    if matchers := pending():
        any_table = RowMatcher(
            Condition(one.field, one.readings) for each in matchers.values() for one in each.conditions
        )
        rows = VersionReader(
            span, list(matchers), first_index, unwritten=any_table.may_match, scratch=scratch, progress=progress
        )
        search(matchers, _versions(rows))
    chosen = choose_readings(conditions, seen, "of the selected tables and period")
    return CheckedConditions(chosen, uncovered_tables(chosen, span, tables))


def refuse_other_tables(conditions: Sequence[Condition], tables: TableNames) -> None:
    """Raises BadSetting if a condition names a table that is not selected."""
    names = {name for each in tables.values() for name in each}
    if other := next((one.table for one in conditions if one.table and one.table not in names), None):
        raise BadSetting(f"A condition of `where` names {other}, which is not among the selected tables.")


def uncovered_tables(conditions: Sequence[Condition], span: HistorySpan, tables: TableNames) -> list[str]:
    """Judges by a sample, since a table without the field would otherwise be read to its end."""
    images, has_field = {image.table_id: image for image in span.base.tables}, dict[str, bool]()
    for table_id, names in tables.items():
        matcher = RowMatcher(conditions, *names)
        stored = islice(span.rows.scan(images[table_id]), SAMPLED_ROWS) if table_id in images else ()
        with rejecting_malformed_effects():
            for sample in (stored, _writes(span, [table_id], span.base.log_index + 1, SAMPLED_ROWS)):
                for _, row in sample:
                    if has_field.get(names[-1]):
                        break
                    if row is not None:
                        has_field[names[-1]] = matcher.has_field(row)
    return sorted(name for name, is_covered in has_field.items() if not is_covered)


def _writes(span: HistorySpan, table_ids: list[int], first: int, limit: int) -> Versions:
    if first <= span.last_index:
        with closing(span.log.read(first, span.last_index, only=rows_of(table_ids))) as entries:
            yield from ((one.table_id, one.row) for one in islice(row_writes(entries, frozenset(table_ids)), limit))


def _versions(rows: VersionReader) -> Versions:
    for row in rows:
        yield row.family, row.before
        yield from ((row.family, write.row) for write in row.writes)
