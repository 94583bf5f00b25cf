"""What the indexes of a table compute. The planner chooses an index by its function, never by its name."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rewinddb.model.catalog import Index, Table
from rewinddb.model.index_function import IndexFunction
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.planner.conditions import FieldPath, Subject, element_of, field_path, field_subject, index_subject
from rewinddb.reql.syntax.ids import Term

_MAKE_ARRAY: Final = int(Term.MAKE_ARRAY)


class TableIndexes:
    """The subjects of a table's primary key and usable indexes, and the top-level `fields` that contain some.

    `by_subject` has the indexes that a restriction of each subject may narrow, with their own subjects, by ID.
    """

    __slots__ = ("_functions", "_table", "by_subject", "fields", "indexes", "primary", "subjects")

    def __init__(self, table: Table) -> None:
        self._table = table
        self._functions: dict[int, IndexFunction] = {}
        self.primary = field_subject(table.primary_key)
        found = ((index, index_subject(index)) for index in table.indexes.values())
        self.indexes = [(index, subject) for index, subject in found if subject]
        subjects = {self.primary}
        self.by_subject: dict[Subject, dict[int, tuple[Index, Subject]]] = {}
        for index, subject in self.indexes:
            for leading in (subject, element_of(subject), *components(subject)[:1]):
                self.by_subject.setdefault(leading, {})[index.index_id] = index, subject
            subjects |= {subject, element_of(subject), *(one for one in components(subject) if one.__class__ is tuple)}
        self.subjects = frozenset(subjects)
        self.fields = frozenset(path[0] for subject in subjects if (path := field_path(subject)))

    def keys_of(self, index: Index, rows: list[bytes]) -> list[bytes]:
        """The key of each row in an index that `lists_omitted_rows`."""
        function = self._functions.get(index.index_id)
        if function is None:
            function = self._functions[index.index_id] = index_function(self._table, index)
        return [key for [key] in function.stored_keys_of(function.decoder(function.fields)(rows))]


def components(subject: Subject) -> Sequence[Subject]:
    """The elements of a compound index's subject; empty for any other."""
    return subject[1:] if subject[0] == _MAKE_ARRAY else ()


def index_on_field(table: Table, path: FieldPath) -> str | None:
    """The name of an index whose function selects just this field."""
    if path == (table.primary_key,):
        return table.primary_key
    subject = field_subject(*path)
    plain = (index for index in table.indexes.values() if not index.definition.get("multi"))
    return next((index.name for index in plain if index_subject(index) == subject), None)
