"""What the indexes of a table compute. The planner chooses an index by its function, never by its name."""

from collections.abc import Sequence

from rewinddb.model.catalog import Index, Table
from rewinddb.model.index_function import IndexFunction
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.planner.conditions import (
    FieldPath,
    Subject,
    array_subject,
    components,
    element_of,
    field_path,
    field_subject,
    index_subject,
)


class TableIndexes:
    """The subjects of a table's primary key and usable indexes, and the top-level `fields` that contain some.

    `by_subject` has the indexes that a restriction of each subject may narrow, with their own subjects, by ID.
    `by_part` likewise has those that may be sorted by it.
    """

    __slots__ = ("_functions", "_table", "by_part", "by_subject", "fields", "primary", "subjects")

    def __init__(self, table: Table) -> None:
        self._table = table
        self._functions: dict[int, IndexFunction] = {}
        self.primary = field_subject(table.primary_key)
        found = ((index, index_subject(index)) for index in table.indexes.values())
        subjects = {self.primary}
        self.by_subject: dict[Subject, dict[int, tuple[Index, Subject]]] = {}
        self.by_part: dict[Subject, dict[int, tuple[Index, Subject]]] = {}
        for index, subject in found:
            if not subject:
                continue
            for part in () if index.definition.get("multi") else (subject, *components(subject)):
                self.by_part.setdefault(part, {})[index.index_id] = index, subject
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


def fields_subject(paths: Sequence[FieldPath]) -> Subject:
    """The subject of an index on one field, or of a compound index on several."""
    parts = [field_subject(*path) for path in paths]
    return parts[0] if len(parts) == 1 else array_subject(parts)


def index_on_fields(table: Table, *paths: FieldPath) -> str | None:
    """The name of an index whose function selects just these fields."""
    if paths == ((table.primary_key,),):
        return table.primary_key
    subject = fields_subject(paths)
    plain = (index for index in table.indexes.values() if not index.definition.get("multi"))
    return next((index.name for index in plain if index_subject(index) == subject), None)
