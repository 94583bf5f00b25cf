"""Describes in the row of an erasure what it covers, what it found there, and what it leaves alone. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import UNSET

from rewinddb.history.erasure.related_tables import Coverage, Relation, TableGraph
from rewinddb.history.erasure.request import ErasedTable, ErasureJob
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ErasureList
from rewinddb.model.text.formatting import format_positions, plural

REASONS: Final = {
    Relation.COPY: "is a copy of {}",
    Relation.SOURCE: "is where rows of {} came from",
    Relation.NAMESAKE: "was once named {}",
    Relation.RELATIVE: "may have rows of the same origin as {}",
    Relation.UNDECIDED: "may be a copy or the source of {}, which an earlier release did not record",
}
ALWAYS_NAMED: Final = (Relation.COPY, Relation.SOURCE, Relation.NAMESAKE)  # if live; others only if they have a key

RowId = tuple[int, bytes]
"""(table ID, key)"""


class Findings:
    """The versions of the requested keys in the tables of an erasure.

    Args:
        past: the number of versions in the history. It may lack the newest.
        current: the rows that exist.
    """

    def __init__(
        self,
        graph: TableGraph,
        planned: Sequence[Coverage],
        keys: Sequence[bytes],
        past: Mapping[RowId, int],
        current: Collection[RowId],
    ) -> None:
        self._graph = graph
        self._keys = keys
        self._current = current
        self._versions = dict.fromkeys(current, 1) | dict(past)
        self._coverage = {key: coverage for coverage in planned for key in keys if key in coverage.keys}
        self._planned = planned

    def spared(self) -> dict[int, Relation]:
        """Returns the spared tables that a user should know about."""
        live = self._graph.live
        named: dict[int, Relation] = {
            table_id: relation
            for coverage in self._planned
            for table_id, relation in coverage.spared.items()
            if table_id in live and relation in ALWAYS_NAMED
        }
        for table_id, key in self._versions:
            if (relation := self._coverage[key].spared.get(table_id)) is not None:
                named.setdefault(table_id, relation)
        return named

    def describe(self, job: ErasureJob, earlier: ErasureList, selected: Collection[str] = ()) -> ErasureJob:
        """`selected` names the tables in which the same job erases rows of their own."""
        by_key: Counter[bytes] = Counter()
        by_table: Counter[int] = Counter()
        for (table_id, key), count in self._versions.items():
            if table_id in self._coverage[key].covered:
                by_key[key] += count
                by_table[table_id] += count
        current = [(table_id, key) for table_id, key in self._current if table_id in self._coverage[key].covered]
        existing = {key for _, key in current}
        erased_before = [
            at
            for at, key in enumerate(self._keys)
            if any(earlier.hides(table_id, key, 0) for table_id in self._coverage[key].covered)
        ]
        unknown = [at for at, key in enumerate(self._keys) if not by_key[key] and at not in erased_before]
        return replace(
            job,
            rows=len(current),
            tables=self._tables(Counter(table_id for table_id, _ in current), by_table),
            versions=[by_key[key] for key in self._keys],
            not_there=[at for at, key in enumerate(self._keys) if key not in existing],
            erased_before=erased_before,
            warnings=sorted(set(self._spared_warnings(job, selected))),
            incomplete=list(_describe_unknown(job, unknown)) or UNSET,
        )

    def _tables(self, rows: Mapping[int, int], versions: Mapping[int, int]) -> list[ErasedTable]:
        """Joins the IDs that a table has had under one name."""
        covered = {table_id: relation for one in self._planned for table_id, relation in one.covered.items()}
        joined: dict[tuple[bool, bool, str], list[int]] = {}
        for table_id, relation in covered.items():
            name = self._graph.records[table_id].name
            if relation is Relation.OWN and self._graph.live_named(name) - covered.keys():
                name = self._graph.latest(table_id).name
            joined.setdefault((relation is Relation.COPY, relation is Relation.SOURCE, name), []).append(table_id)
        return [
            ErasedTable(
                table=name,
                is_copy=is_copy,
                is_source=is_source,
                is_dropped=self._graph.live.isdisjoint(table_ids),
                rows=sum(rows[table_id] for table_id in table_ids),
                versions=sum(versions[table_id] for table_id in table_ids),
            )
            for (is_copy, is_source, name), table_ids in sorted(joined.items())
        ]

    def _spared_warnings(self, job: ErasureJob, selected: Collection[str]) -> Iterator[str]:
        spared = self.spared()
        for table_id, relation in spared.items():
            latest, why = self._graph.latest(table_id), REASONS[relation].format(job.table)
            if latest.table_id not in self._graph.live:
                yield f"The dropped table {latest.name} {why}, and keeps the past of its rows."
            elif table_id == latest.table_id:
                if latest.name not in selected:
                    yield f"{latest.name} {why}, and keeps its rows and their past."
            elif latest.table_id not in spared:
                yield f"{latest.name} before it was restored {why}, and keeps the past of its rows."


def joined_reports(job: ErasureJob, reports: Sequence[ErasureJob]) -> ErasureJob:
    """Adds up the descriptions of several tables and parts, without what they say about each key.

    A copy in the same database is reported both by itself and with its original, and counts once.
    """
    totals: dict[tuple[str, str], ErasedTable] = {}
    for report in reports:
        for table in report.tables:
            old = totals.get((report.table, table.table))
            rows, versions = (old.rows, old.versions) if old else (0, 0)
            totals[report.table, table.table] = replace(
                table, rows=rows + table.rows, versions=versions + table.versions
            )
    tables = {one.table: one for one in sorted(totals.values(), key=lambda one: (one.rows, one.versions))}
    rows = sum(one.rows for one in tables.values())
    warnings = sorted({warning for report in reports for warning in report.warnings})
    return replace(job, rows=rows, tables=[tables[name] for name in sorted(tables)], warnings=warnings)


def _describe_unknown(job: ErasureJob, positions: Sequence[int]) -> Iterator[str]:
    if positions:
        yield (
            f"{job.table} has no version of {plural(len(positions), 'key')} in the available history "
            f"({format_positions(positions)}). Check the spelling and the type, and erase again."
        )
