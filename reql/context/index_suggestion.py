"""An advised index, as the statistics, the slow query log and the console receive it."""

import json
from itertools import count
from typing import Any

import msgspec

from rewinddb.model.catalog import Catalog, Table


class Bound(msgspec.Struct, frozen=True):
    """One end of a range. `value` is a raw term."""

    value: Any
    is_closed: bool


class IndexSuggestion(msgspec.Struct, frozen=True):
    """An index on a field, and its use: `get_all(equals)`, or else `between(low, high)`. Values are raw terms.

    A web route returns it as JSON, so its fields are a public interface.

    Attributes:
        field: The names of `path`, joined by dots.
        more_paths: The further fields of a compound index.
    """

    db: str
    table: str
    field: str
    path: tuple[str, ...]
    equals: Any = None
    low: Bound | None = None
    high: Bound | None = None
    more_paths: tuple[tuple[str, ...], ...] | msgspec.UnsetType = msgspec.UNSET

    @classmethod
    def of(cls, db: str, table: str, paths: tuple[tuple[str, ...], ...]) -> IndexSuggestion:
        return cls(db, table, ".".join(paths[0]), paths[0], more_paths=paths[1:] or msgspec.UNSET)

    @property
    def paths(self) -> tuple[tuple[str, ...], ...]:
        return self.path, *(self.more_paths or ())

    @property
    def table_text(self) -> str:
        """The table, in the Python driver's syntax."""
        return f"r.db({python_string(self.db)}).table({python_string(self.table)})"

    def creation_text(self, index: str) -> str:
        """The query that creates the index under this name, in the Python driver's syntax."""
        fields = ", ".join("r.row" + "".join(f"[{python_string(name)}]" for name in path) for path in self.paths)
        function = f", [{fields}]" if self.more_paths else "" if (index,) == self.path else f", {fields}"
        return f"{self.table_text}.index_create({python_string(index)}{function})"

    def find_table(self, catalog: Catalog) -> Table | None:
        database = catalog.databases.get(self.db)
        return None if database is None else database.tables.get(self.table)

    def unused_name(self, table: Table) -> str:
        """A name under which the index can be created."""
        name = "_".join(name for path in self.paths for name in path)
        names = (name if number == 1 else f"{name}_{number}" for number in count(1))
        return next(one for one in names if one != table.primary_key and one not in table.indexes)


def python_string(text: str) -> str:
    """A Python literal of printable ASCII. JSON would split a character beyond 16 bits into two."""
    return json.dumps(text) if text.isascii() else ascii(text)
