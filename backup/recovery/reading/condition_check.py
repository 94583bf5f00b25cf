"""Checks the conditions of `--where` against the past, before a job selects rows by them."""

from collections import Counter
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.recovery.reading.row_writes import Write, row_writes
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.model.errors import BadSetting
from rewinddb.model.row_conditions import (
    Condition,
    RowMatcher,
    SimilarValue,
    UnmatchedValue,
    choose_readings,
    describe_unmatched,
)

SAMPLED_ROWS: Final = 1000  # of a table's base rows, and as many of its writes
QUICK_WRITES: Final = 20_000  # that are searched for a value before the base rows are scanned
SCOPE: Final = "of the selected tables and period"

Versions = Generator[tuple[int, bytes | None]]
"""Rows, each with the ID of its table."""

TableNames = Mapping[int, Sequence[str]]
"""By table ID, the names by which a condition may refer to a table. The last one is shown."""


class CheckedConditions(NamedTuple):
    """`conditions` have at most one reading each, and `unmatched` describes those without.

    `uncovered` names the tables whose rows have none of their fields.
    """

    conditions: list[Condition]
    uncovered: list[str]
    unmatched: list[str]

    def matchers(self, tables: TableNames, similar: set[SimilarValue] | None = None) -> dict[int, RowMatcher]:
        return {table_id: RowMatcher(self.conditions, *names, similar=similar) for table_id, names in tables.items()}

    def require_all(self) -> CheckedConditions:
        """For a search, whose answer is complete or an error. Raises UnmatchedValue."""
        if self.unmatched:
            raise UnmatchedValue(self.unmatched[0])
        return self


def check_conditions(
    conditions: Sequence[Condition],
    span: HistorySpan,
    tables: TableNames,
    first_index: int,
    scratch: Path | None,
    progress: Progress,
    readable: Mapping[int, int] | None = None,
) -> CheckedConditions:
    """Searches for each value in the rows just before the entry `first_index`, and in the writes from there on.

    `readable` has a later start for the tables that the user could not read yet, so that no answer confirms a value
    from before a grant. Raises BadSetting if no value occurs, or if one occurs in both its readings.
    """
    refuse_other_tables(conditions, tables)
    seen, similar, starts = set[tuple[Condition, str]](), set[SimilarValue](), readable or {}

    def unseen() -> list[Condition]:
        return [one if any((one, at) not in seen for at in one.readings) else one.with_readings() for one in conditions]

    def pending() -> dict[int, RowMatcher]:
        left = unseen()
        matchers = {table_id: RowMatcher(left, *names, similar=similar) for table_id, names in tables.items()}
        return {table_id: each for table_id, each in matchers.items() if any(one.readings for one in each.conditions)}

    def search(matchers: dict[int, RowMatcher], versions: Versions) -> None:
        with closing(versions), rejecting_malformed_effects():
            for table_id, row in versions:
                if table_id in matchers and not seen.issuperset(found := matchers[table_id].matches(row)):
                    seen.update(found)
                    if not (matchers := pending()):
                        return

    first_writes = islice(_writes(span, set(tables), first_index), QUICK_WRITES)
    search(pending(), ((one.table_id, one.row) for one in first_writes if one.log_index >= starts.get(one.table_id, 0)))
    if matchers := pending():
        any_table = RowMatcher([Condition(one.field, one.readings) for one in unseen()])
        rows = VersionReader(
            span, list(matchers), first_index, unwritten=any_table.may_match, scratch=scratch, progress=progress
        )
        search(matchers, _versions(rows, starts))
    chosen = choose_readings(conditions, seen, SCOPE, similar)
    uncovered = uncovered_tables(chosen, span, tables)
    return CheckedConditions(chosen, uncovered, describe_unmatched(conditions, chosen, SCOPE))


def refuse_other_tables(conditions: Sequence[Condition], tables: TableNames) -> None:
    """Raises BadSetting if a condition names a table that is not selected."""
    names = {None, *(name for each in tables.values() for name in each)}
    if other := next((one.table for one in conditions if one.readings and one.table not in names), None):
        raise BadSetting(f"A condition of `where` names {other}, which is not among the selected tables.")


def uncovered_tables(conditions: Sequence[Condition], span: HistorySpan, tables: TableNames) -> list[str]:
    """Judges by a sample, since a table without the field would otherwise be read to its end."""
    matchers = {table_id: RowMatcher(conditions, *names) for table_id, names in tables.items()}
    undecided, sampled, covered = set(tables), set[int](), set[int]()

    def judge(table_id: int, row: bytes | None) -> bool:
        if row is not None:
            sampled.add(table_id)
            if matchers[table_id].covers(row):
                covered.add(table_id)
                undecided.discard(table_id)
        return table_id in covered

    with rejecting_malformed_effects():
        for image in (one for one in span.base.tables if one.table_id in tables):
            any(judge(image.table_id, row) for _, row in islice(span.rows.scan(image), SAMPLED_ROWS))
        counts = Counter[int]()
        with closing(_writes(span, undecided, span.base.log_index + 1)) as writes:
            while undecided and (write := next(writes, None)):
                counts[write.table_id] += 1
                if not judge(write.table_id, write.row) and counts[write.table_id] >= SAMPLED_ROWS:
                    undecided.discard(write.table_id)
    return sorted({tables[one][-1] for one in sampled} - {tables[one][-1] for one in covered})


def _writes(span: HistorySpan, table_ids: set[int], first: int) -> Generator[Write]:
    """The caller may remove tables meanwhile, whose writes are then skipped."""
    if first <= span.last_index:
        only = RowFilter(lambda run: not table_ids.isdisjoint(run.tables))
        with closing(span.log.read(first, span.last_index, only=only)) as entries:
            yield from row_writes(entries, table_ids)


def _versions(rows: VersionReader, starts: Mapping[int, int]) -> Versions:
    for whole in rows:
        row = whole.since(starts.get(whole.family, 0))
        yield row.family, row.before
        yield from ((row.family, write.row) for write in row.writes)
