"""The types that rules, reads, profiles and index advice share."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from rewinddb.model.catalog import Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.index_function import Fields
from rewinddb.model.values.key_splits import Range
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
    """Only the first `limit` rows by some subjects are needed.

    Attributes:
        keys: The leading sort keys, each with whether it is descending.
        has_more_keys: Their ties are broken by sort keys that are no subjects, and not by the order of the scan.
        skips_missing: Rows without the first subject do not count, as in `min`.
    """

    keys: Sequence[tuple[Subject, bool]]
    limit: int
    has_more_keys: bool = False
    skips_missing: bool = False

    @property
    def subject(self) -> Subject:
        return self.keys[0][0]

    @property
    def is_descending(self) -> bool:
        return self.keys[0][1]


class Segment(NamedTuple):
    """A stored list of entries, as a part of the one list in which all rows have keys or stand-ins.

    In that list it covers the range `keys`, and its entries begin with `prefix` instead of `stored_prefix`.
    """

    keys: Range
    prefix: bytes = b""
    stored_prefix: bytes = b""


@dataclass(slots=True)
class SortedPath:
    """How the entries of an index relate to an order.

    Attributes:
        prefix, fixed: What precedes the sort keys in each entry, and the subjects whose values that contains.
        parts: The other components, and `stand_ins` those that each may have.
        runs: The sort keys in stretches of one direction: the number of parts up to its end, and whether it descends.
        is_total: The last run ends with the primary key, so the entries alone decide the order.
        segments: The entries that have a place in the order. `unordered` has those with OTHER_KEY.
    """

    prefix: bytes
    fixed: Sequence[Subject]
    parts: Sequence[Subject]
    stand_ins: Sequence[Sequence[bytes]]
    runs: Sequence[tuple[int, bool]]
    is_total: bool
    segments: Sequence[Segment]
    unordered: Range | None


@dataclass(slots=True)
class IndexPath:
    """A source of rows and its bounds: ranges of a secondary index, or of the primary key if `index` is None.

    Attributes:
        omitted: The ranges of the omitted rows that are candidates too.
        is_one_key: The ranges are one key, whose entries are in primary key order, and nothing is omitted.
        sorting: Is set in a plan with an order. Its ascending ranges are then in the list of its segments.
    """

    index: Index | None
    ranges: list[Range]
    omitted: Sequence[Range] = ()
    is_one_key: bool = False
    sorting: SortedPath | None = None


@dataclass(slots=True)
class Plan:
    """The union of `paths`, or with an `order` the first rows of one path. The `filters` remain to be applied."""

    rules: Sequence[Rule]
    paths: Sequence[IndexPath] = ()
    filters: Sequence[RowFilter] = ()
    order: Order | None = None
    is_broad: bool = False  # it only leaves out some values, so any plan with few entries is preferred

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
