"""What a restore, an undo, an erasure, `writes` or `diff` applies to.

Every interface ends in the fields of a job's row or of a request, which only `RepairSelection.parse` reads.

Invariant: a selector that is absent selects everything, so one that is empty is refused. A script that computes what to
repair, and finds nothing, sends `tables: []` or `key: null`.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from rewinddb.model.documents import Document, replace
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.origin import QueryId
from rewinddb.model.row_conditions import Condition, RowMatcher, SimilarValue, parse_conditions
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.tags import Tags, checked_tags
from rewinddb.model.values.keys import primary_key_bytes

MAX_QUERIES: Final = 1000
LISTS: Final = {"databases": "database", "tables": "table", "keys": "key", "queries": "query"}
"""The selectors that take several values, each with the field for a single one."""

SELECTORS: Final = (*LISTS, *LISTS.values(), "user", "address", "where", "tags")


class RepairSelection(Struct, frozen=True, kw_only=True):
    """The selectors of one request. One that was not given is None, and none is empty.

    Attributes:
        names: tables and databases.
        keys: primary keys.
        where: the conditions, of which a row must meet one.
        queries, user, address, tags: select writes. A write must have all of the tags.
    """

    names: tuple[TableName, ...] | None = None
    keys: tuple[Any, ...] | None = None
    where: tuple[Condition, ...] | None = None
    queries: tuple[QueryId, ...] | None = None
    user: str | None = None
    address: str | None = None
    tags: Tags | None = None

    @classmethod
    def parse(cls, fields: Mapping[str, Any], max_keys: int = 1) -> RepairSelection:
        """Reads the SELECTORS among `fields`. Raises BadSetting, or ReqlError for an invalid key."""
        for name in SELECTORS:
            if name in fields and _is_empty(name, fields[name]):
                raise BadSetting(f"`{name}` is empty, so it selects nothing.", "Give it a value, or leave it out.")
        databases, tables = (list(map(parse_name, _texts(fields, name))) for name in ("databases", "tables"))
        if table := next((name for name in databases if name.table is not None), None):
            raise BadSetting(f"`{table}` is not of the form DATABASE.")
        keys = _values(fields, "keys")
        if keys and "where" in fields:
            raise BadSetting("`keys` cannot be combined with `where`.")
        if len(keys) > max_keys:
            raise BadSetting(f"`keys` must be 1 to {max_keys} primary keys.")
        for key in keys:
            primary_key_bytes(key)
        queries = [str(name) if name.__class__ is int else name for name in _values(fields, "queries")]
        if len(queries) > MAX_QUERIES or not all(isinstance(name, str) for name in queries):
            raise BadSetting(f"`queries` must be up to {MAX_QUERIES} query IDs, such as '48210'.")
        return cls(
            names=tuple(dict.fromkeys([*databases, *tables])) or None,
            keys=tuple(keys) or None,
            where=parse_conditions(_values(fields, "where")) or None,
            queries=tuple(dict.fromkeys(map(QueryId.parse, queries))) or None,
            user=_text(fields, "user"),
            address=_text(fields, "address"),
            tags=_tags(fields["tags"]) if "tags" in fields else None,
        )

    @classmethod
    def from_arguments(cls, **given: Sequence[Any] | Tags | str | None) -> RepairSelection:
        """Like `parse`, for the command line, where an option that was not given is None or ()."""
        fields = {name: list(value) if isinstance(value, tuple) else value for name, value in given.items()}
        present = {name: value for name, value in fields.items() if value not in (None, [])}
        return cls.parse(present, max_keys=len(given.get("keys") or ()))

    @property
    def databases(self) -> list[str]:
        return [str(name) for name in self.names or () if name.table is None]

    @property
    def tables(self) -> list[str]:
        return [str(name) for name in self.names or () if name.table is not None]

    @property
    def only_table(self) -> TableName | None:
        """The table, if exactly one is named, and no database."""
        return self.names[0] if self.names and len(self.names) == 1 and self.names[0].table else None

    def as_fields(self, *, has_databases: bool = False) -> dict[str, Any]:
        """The inverse of `parse`. Unless a request `has_databases`, its `tables` include those."""
        fields = {
            "databases": self.databases if has_databases else None,
            "tables": self.tables if has_databases else list(map(str, self.names or ())),
            "keys": list(self.keys or ()),
            "where": list(map(str, self.where or ())),
            "queries": list(map(str, self.queries or ())),
            "user": self.user,
            "address": self.address,
            "tags": self.tags,
        }
        return {name: value for name, value in fields.items() if value}


class SelectedTable(Document, frozen=True, kw_only=True, omit_defaults=True):
    """A table of the past, the names by which conditions refer to it, and the table that a restore writes for it."""

    table_id: int
    names: tuple[str, ...] = ()
    present_id: int = 0


class ResolvedSelection(Document, frozen=True, kw_only=True):
    """What the selectors of a job meant when it began. It is stored with the first write, and a job resumes from it.

    Working it out again would select more: rows that the application has written since, or another table of a name.

    Attributes:
        first_index, last_index: the log entries whose writes the job reverts.
        readings: for each condition, the position of its chosen reading, or None.
    """

    first_index: int
    last_index: int
    tables: list[SelectedTable]
    readings: list[int | None] = []

    @classmethod
    def of(
        cls, entries: range, tables: list[SelectedTable], given: Sequence[Condition], chosen: Sequence[Condition]
    ) -> ResolvedSelection:
        pairs = zip(given, chosen, strict=True)
        readings = [old.readings.index(new.readings[0]) if new.readings else None for old, new in pairs]
        return cls(first_index=entries.start, last_index=entries.stop - 1, tables=tables, readings=readings)

    @property
    def names(self) -> dict[int, tuple[str, ...]]:
        return {one.table_id: one.names for one in self.tables}

    def with_needed_names(self, given: Sequence[Condition]) -> ResolvedSelection:
        """Drops the names that no condition has, since each of an undo's log entries repeats its document."""
        named = {one.table for one in given}
        tables = [one if named.intersection(one.names) else replace(one, names=()) for one in self.tables]
        return replace(self, tables=tables)

    def conditions(self, given: Sequence[Condition]) -> list[Condition]:
        pairs = zip(given, self.readings, strict=True)
        return [one.with_readings() if at is None else one.with_readings(one.readings[at]) for one, at in pairs]

    def matchers(self, given: Sequence[Condition], similar: set[SimilarValue] | None = None) -> dict[int, RowMatcher]:
        conditions = self.conditions(given)
        return {one.table_id: RowMatcher(conditions, *one.names, similar=similar) for one in self.tables}


def with_singular_forms(selectors: Collection[str]) -> list[str]:
    return [*selectors, *(LISTS[name] for name in selectors if name in LISTS)]


def _is_empty(name: str, value: Any) -> bool:
    """A primary key may be "" or []."""
    return value is None or (name != "key" and (value == [] or (value == "" and name != "keys")))


def _values(fields: Mapping[str, Any], name: str) -> list[Any]:
    """Joins a list with its singular form. A single value may also stand in place of the list."""
    many, single = fields.get(name, []), LISTS.get(name, "")
    return [*(many if isinstance(many, list) else [many]), *([fields[single]] if single in fields else [])]


def _texts(fields: Mapping[str, Any], name: str) -> list[str]:
    values = _values(fields, name)
    if not all(isinstance(value, str) for value in values):
        raise BadSetting(f"`{name}` must be a list of names.")
    return values


def _tags(given: Any) -> Tags:
    if given == {} or "" in (tags := checked_tags(given)).values():
        raise BadSetting("`tags` or one of its values is empty.", "Give it a value, or leave it out.")
    return tags


def _text(fields: Mapping[str, Any], name: str) -> str | None:
    value = fields.get(name)
    if value is not None and not isinstance(value, str):
        raise BadSetting(f"`{name}` must be a string.")
    return value
