"""Translates the comparisons of a filter to the rows from which earlier steps and joins have made its input."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from rewinddb.model.index_function import Fields
from rewinddb.reql.planner.conditions import ROW, Subject, field_path, field_subject
from rewinddb.reql.planner.key_sets import KeySets
from rewinddb.reql.planner.plan import RowFilter
from rewinddb.reql.planner.row_tests import KeyTest
from rewinddb.reql.planner.table_indexes import TableIndexes

Origin = Callable[[str], Subject | None]
"""Maps a field of an operation's output to the subject of its input that has the same value, if there is one."""

_NO_SUBJECT: Final = object()


def left_origin(name: str) -> Subject | None:
    """The `Origin` of a join."""
    return ROW if name == "left" else None


def kept_origin(keeps: Callable[[str], bool]) -> Origin:
    return lambda name: field_subject(name) if keeps(name) else None


class ImpliedFilter:
    """A `RowFilter` that every row passes from which a row that passes a later filter is made. It never fails."""

    __slots__ = ("_test",)
    is_repeatable = True

    def __init__(self, test: KeyTest) -> None:
        self._test = test

    @classmethod
    def of(cls, later: RowFilter, origins: Sequence[Origin], known: TableIndexes) -> ImpliedFilter | None:
        """`origins` are those of the operations in between, the last one first."""

        def translated(restricted: KeySets) -> KeySets:
            for origin in origins:
                found = ((_source(subject, origin), keys) for subject, keys in restricted.items())
                restricted = {subject: keys for subject, keys in found if subject and subject is not _NO_SUBJECT}
            return restricted

        alternatives = [list(map(translated, cases)) for cases in later.alternatives()]
        test = KeyTest.of_plans(known, translated(later.key_sets()), alternatives, keeps_others=True)
        return cls(test) if test.restricted or test.alternatives else None

    @property
    def is_lookup(self) -> bool:
        return not self._test.alternatives and all(keys.only_key for keys in self._test.restricted.values())

    def mentions(self, known: TableIndexes) -> bool:
        return not all(map(known.subjects.isdisjoint, self._test.cases()))

    def is_implied_by(self, subjects: Sequence[Subject]) -> bool:
        return False

    def key_sets(self) -> KeySets:
        return dict(self._test.restricted)

    def alternatives(self) -> Sequence[Sequence[KeySets]]:
        return self._test.alternatives

    def reads(self) -> Fields | None:
        return self._test.reads()

    def keep(self, rows: list[Any]) -> list[Any]:
        return self._test.admitted(rows)


def _source(subject: Any, origin: Origin) -> Any:
    """The same value as a subject of the input, or _NO_SUBJECT."""
    if subject.__class__ is not tuple:
        return subject
    if len(path := field_path(subject) or ()) == 1:
        return _NO_SUBJECT if (found := origin(path[0])) is None else found
    parts = [_source(part, origin) for part in subject]
    return tuple(parts) if parts and _NO_SUBJECT not in parts else _NO_SUBJECT
