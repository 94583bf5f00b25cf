"""The types that rules, reads, profiles and index advice share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from rewinddb.model.catalog import Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.index_function import Fields
from rewinddb.model.key_splits import Range
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.reql.planner.conditions import Subject
from rewinddb.reql.planner.key_sets import KeySets
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.table_indexes import TableIndexes


class RowFilter(Protocol):
    """A predicate that all rows of a scan must pass."""

    @property
    def is_repeatable(self) -> bool:
        """Whether a row may be tested twice, with the same outcome."""

    @property
    def is_lookup(self) -> bool:
        """Whether it has no comparisons but required equalities. Evaluates nothing."""

    def mentions(self, known: TableIndexes) -> bool:
        """Whether it may restrict something that is indexed. Evaluates nothing."""

    def is_implied_by(self, subjects: Sequence[Subject]) -> bool:
        """Whether a row surely passes if these subjects have the keys that `key_sets` allows."""

    def key_sets(self) -> KeySets: ...

    def alternatives(self) -> Sequence[Sequence[KeySets]]:
        """For each required `or` of different subjects, the keys of each alternative."""

    def reads(self) -> Fields | None: ...
    def keep(self, rows: list[Any]) -> list[Any]: ...


class ScannedTable(Protocol):
    """What a plan needs of a `stored_tables.StoredTable`."""

    table: CatalogTable
    db_name: str
    traffic: TableCounters

    def indexes(self) -> TableIndexes: ...
    def count_chunk(self, env: Env, rows: list[bytes]) -> None: ...
    def prefetch(
        self, env: Env, index_id: int, keys: Range, limit: int, reverse: bool = False, with_rows: bool = False
    ) -> None: ...


class Order(NamedTuple):
    """Only the first `limit` rows by a subject are needed.

    Attributes:
        has_more_keys: Ties are broken by further sort keys, and not by the order of the scan.
        skips_missing: Rows without the subject do not count, as in `min`.
    """

    subject: Subject
    is_descending: bool
    limit: int
    has_more_keys: bool = False
    skips_missing: bool = False


@dataclass(slots=True)
class IndexPath:
    """A source of rows and its bounds: ranges of a secondary index, or of the primary key if `index` is None.

    Attributes:
        omitted: The OMITTED keys whose rows are candidates too, in ascending order.
        is_one_key: The ranges are one key, whose entries are in primary key order, and nothing is omitted.
        prefix: In a plan with an order, what precedes the sort key in each entry.
        fixed: The subjects whose values are in the prefix.
        has_suffix: In a plan with an order, other values follow the sort key.
    """

    index: Index | None
    ranges: list[Range]
    omitted: Sequence[bytes] = ()
    is_one_key: bool = False
    prefix: bytes = b""
    fixed: Sequence[Subject] = ()
    has_suffix: bool = False


@dataclass(slots=True)
class Plan:
    """The union of `paths`, or with an `order` the first rows of one path. The `filters` remain to be applied."""

    rules: Sequence[Rule]
    paths: Sequence[IndexPath] = ()
    filters: Sequence[RowFilter] = ()
    order: Order | None = None

    def report(self, env: Env, source: ScannedTable) -> None:
        """Records that a query uses this plan, for the statistics, the log and its profile."""
        if self.paths:
            index = self.paths[0].index
            env.index_used = source.table.primary_key if index is None else index.name
        if env.profile is not None:
            env.profile.note(self._describe(source))

    def _describe(self, source: ScannedTable) -> str:
        table = source.table
        names = dict.fromkeys(table.primary_key if path.index is None else path.index.name for path in self.paths)
        parts = [f"Plan for {source.db_name}.{table.name}", *(f"index `{name}`" for name in names)]
        if self.order is not None:
            parts.append(f"first {self.order.limit} {'descending' if self.order.is_descending else 'ascending'}")
        if self.filters:
            parts.append("filtered")
        return f"{', '.join(parts)}: {', '.join(dict.fromkeys(self.rules))}."
