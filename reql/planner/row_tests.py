"""Tests rows as the plans do, so that whether a query fails does not depend on the plan that it gets.

Invariant: no plan skips a row that a `KeyTest` of the query's indexed subjects admits, other than for a limit. So the
error of a filter counts only for those rows, in a scan too.
"""

from collections.abc import Sequence
from functools import lru_cache
from itertools import compress
from typing import Any, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.model.index_function import NULL_KEY, OTHER_KEY, Fields
from rewinddb.model.values.keys import index_key_bytes, prefix_range
from rewinddb.reql.compilation.index_functions import compile_function, keys_or_stand_ins, row_decoder, values_in_index
from rewinddb.reql.planner.conditions import Subject, field_path, has_scalars_only, subject_term
from rewinddb.reql.planner.key_sets import KeySet, KeySets
from rewinddb.reql.planner.plan import RowFilter
from rewinddb.reql.planner.table_indexes import TableIndexes
from rewinddb.reql.runtime.partial_decoding import is_worth_partial_decoding
from rewinddb.reql.runtime.read_paths import NO_FIELDS, fields_read
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term


class KeyTest(NamedTuple):
    """Admits the rows whose subjects have the keys `restricted`, and those of a case of all `alternatives`."""

    restricted: KeySets
    alternatives: Sequence[Sequence[KeySets]] = ()

    @classmethod
    def of_plans(
        cls,
        known: TableIndexes,
        restricted: KeySets,
        alternatives: Sequence[Sequence[KeySets]],
        keeps_others: bool = False,
    ) -> KeyTest:
        """Tests the indexed subjects, and the equalities of fields, which cannot fail themselves.

        With `keeps_others` it tests the rest too, but admits the values without a key, on which a filter may fail.
        """

        def tested(found: KeySets) -> KeySets:
            result: KeySets = {}
            for subject, keys in found.items():
                if subject in known.subjects or (keys.only_key and len(field_path(subject) or ()) == 1):
                    result[subject] = keys
                elif keeps_others and subject[0] != Term.CONTAINS:
                    result[subject] = KeySet(keys.keys | {NULL_KEY}, (*keys.ranges, prefix_range(OTHER_KEY)))
            return result

        all_cases = [list(map(tested, cases)) for cases in alternatives]
        return cls(tested(restricted), [cases for cases in all_cases if all(cases)])

    def cases(self) -> list[KeySets]:
        return [self.restricted, *(case for cases in self.alternatives for case in cases)]

    def admitted(self, rows: list[Any]) -> list[Any]:
        """The rows must have all fields that the subjects read."""
        rows = _with_keys(rows, self.restricted)
        for cases in self.alternatives:
            ids = {id(row) for case in cases for row in _with_keys(rows, case)}
            rows = [row for row in rows if id(row) in ids]
        return rows

    def reads(self) -> Fields | None:
        subjects = {one[1] if one[0] == Term.CONTAINS else one for case in self.cases() for one in case}
        return _union([fields_read(_function(subject)) for subject in subjects if has_scalars_only(subject)])


@lru_cache(maxsize=512)
def _function(subject: Subject) -> Func:
    return compile_function(subject_term(subject))


def subject_keys(subject: Subject, rows: list[Any]) -> list[bytes]:
    """The key or stand-in of a subject for each row."""
    return keys_or_stand_ins(_function(subject), rows)


def _with_keys(rows: list[Any], restricted: KeySets) -> list[Any]:
    for subject, keys in restricted.items():
        if rows and has_scalars_only(subject):
            rows = list(compress(rows, _have_keys(rows, subject, keys)))
    return rows


def _have_keys(rows: list[Any], subject: Subject, keys: KeySet) -> list[bool]:
    stand_ins = keys.stand_ins()
    if subject[0] == Term.CONTAINS:
        if stand_ins:
            return [True] * len(rows)
        elements = values_in_index(_function(subject[1]), rows, multi=True)
        return [any(map(keys.has, map(index_key_bytes, values))) for values in elements]
    found = subject_keys(subject, rows)
    verdicts = {key: key in stand_ins if key == OTHER_KEY else keys.has(key) for key in set(found)}
    return list(map(verdicts.__getitem__, found))


def _union(reads: Sequence[Fields | None]) -> Fields | None:
    return None if None in reads else NO_FIELDS.union(*filter(None, reads))


def decoded_for(filters: Sequence[RowFilter], texts: list[bytes]) -> list[Any]:
    """Decodes at least the fields that the filters read."""
    is_partial = is_worth_partial_decoding(texts)
    return row_decoder(_union([one.reads() for one in filters]) if is_partial else None)(texts)


def passing_or_failing(filters: Sequence[RowFilter], rows: list[Any]) -> tuple[list[Any], bool]:
    """Returns the rows that no filter rejects, and whether a filter has failed on one."""
    failed: set[int] = set()
    for one in filters:
        try:
            rows = one.keep(rows)
        except ReqlError:
            rows = [row for row in rows if _passes_or_fails(one, row, failed)]
    return rows, not failed.isdisjoint(map(id, rows))


def _passes_or_fails(row_filter: RowFilter, row: Any, failed: set[int]) -> bool:
    try:
        return bool(row_filter.keep([row]))
    except ReqlError:
        failed.add(id(row))
        return True
