"""An advised index, as the statistics, the slow query log and the console receive it."""

from __future__ import annotations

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
    """

    db: str
    table: str
    field: str
    path: tuple[str, ...]
    equals: Any = None
    low: Bound | None = None
    high: Bound | None = None

    @property
    def table_text(self) -> str:
        """The table, in the Python driver's syntax."""
        return f"r.db({python_string(self.db)}).table({python_string(self.table)})"

    def creation_text(self, index: str) -> str:
        """The query that creates the index under this name, in the Python driver's syntax."""
        function = ", r.row" + "".join(f"[{python_string(name)}]" for name in self.path)
        return f"{self.table_text}.index_create({python_string(index)}{'' if (index,) == self.path else function})"

    def find_table(self, catalog: Catalog) -> Table | None:
        database = catalog.databases.get(self.db)
        return None if database is None else database.tables.get(self.table)

    def unused_name(self, table: Table) -> str:
        """A name under which the index can be created."""
        name = "_".join(self.path)
        names = (name if number == 1 else f"{name}_{number}" for number in count(1))
        return next(one for one in names if one != table.primary_key and one not in table.indexes)


def python_string(text: str) -> str:
    """A Python literal of printable ASCII. JSON would split a character beyond 16 bits into two."""
    return json.dumps(text) if text.isascii() else ascii(text)
