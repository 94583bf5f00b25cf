"""What the filters of one scan require of its rows, derived once for its plans, its errors and its dependencies."""

from collections.abc import Sequence
from typing import Any

from rewinddb.model.errors import ReqlError
from rewinddb.reql.planner.key_sets import Equalities, KeySets, restrict, scalar_fields
from rewinddb.reql.planner.plan import RowFilter
from rewinddb.reql.planner.row_tests import KeyTest, decoded_for, passing_or_failing
from rewinddb.reql.planner.table_indexes import TableIndexes


class Restrictions:
    """The `keys` and `alternatives` (see `RowFilter`) of the filters that mention something indexed."""

    __slots__ = ("_is_eager", "_test", "alternatives", "filters", "keys", "known")

    def __init__(self, known: TableIndexes, filters: Sequence[RowFilter]) -> None:
        self.known = known
        self.filters = filters
        self.keys: KeySets = {}
        self.alternatives: list[Sequence[KeySets]] = []
        self._test: KeyTest | None = None
        self._is_eager = False
        for one in filters:
            if one.mentions(known):
                self.keys = restrict(self.keys, one.key_sets()) if self.keys else one.key_sets()
                self.alternatives += one.alternatives()
        if known.primary in self.keys and self.keys[known.primary].is_unbounded:
            del self.keys[known.primary]

    @property
    def names_index(self) -> bool:
        """Whether a plan may skip rows for them. That depends only on the query and the table's definition."""
        subjects = self.known.subjects
        return not subjects.isdisjoint(self.keys) or any(
            not any(map(subjects.isdisjoint, cases)) for cases in self.alternatives
        )

    @property
    def test(self) -> KeyTest:
        """Admits the rows whose errors count."""
        if self._test is None:
            keys: KeySets = {}
            for one in self.filters:
                restrict(keys, one.key_sets())
            self._test = KeyTest.of_plans(self.known, keys, self.alternatives)
        return self._test

    def equalities(self) -> Equalities:
        """The values of fields without which a row neither passes nor causes an error."""
        return scalar_fields(self.test.restricted)

    def keep(self, filters: Sequence[RowFilter], rows: list[Any]) -> tuple[list[Any], bool]:
        """Like `passing_or_failing` for some of the filters, but drops the rows whose errors do not count."""
        if not self._is_eager:
            try:
                kept = rows
                for one in filters:
                    kept = one.keep(kept)
                return kept, False
            except ReqlError:
                self._is_eager = True  # more rows will fail
        return passing_or_failing(filters, self.test.admitted(rows))

    def keep_texts(self, filters: Sequence[RowFilter], texts: list[bytes]) -> tuple[list[bytes], bool]:
        """`keep` for stored rows."""
        rows = decoded_for(self.filters, texts)
        kept, has_failed = self.keep(filters, rows)
        if len(kept) == len(rows):
            return texts, has_failed
        ids = set(map(id, kept))
        return [text for text, row in zip(texts, rows, strict=True) if id(row) in ids], has_failed
