"""The key prefixes through which a `Store` reaches the rows of a table and the entries of an index.

Invariant: only a table that exists has a prefix. A dropped table's key range is empty, so a read that could still reach
it would mistake that for the end of the data.
"""

from collections import deque
from typing import Final

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.errors import ReqlOpFailedError, transient_failure
from rewinddb.storage.layout import table_prefix

MAX_DROPPED_NAMES: Final = 1000


class DroppedNames:
    """The names of the tables and indexes that were dropped last, for error messages. They share one range of IDs."""

    def __init__(self) -> None:
        # (ID, table name, index name or None). One time slice may drop thousands, so only `error` composes any text.
        self._names: deque[tuple[int, str, str | None]] = deque(maxlen=MAX_DROPPED_NAMES)

    def add_table(self, table: Table, name: str) -> None:
        """Records a table and its indexes. `name` is from `describe_table`."""
        for index in table.indexes.values():
            self._names.append((index.index_id, name, index.name))
        self._names.append((table.table_id, name, None))

    def add_index(self, index: Index, table_name: str) -> None:
        self._names.append((index.index_id, table_name, index.name))

    def error(self, object_id: int, kind: str) -> ReqlOpFailedError:
        """The error for a read of a table or index that is gone."""
        for dropped_id, table, index in reversed(self._names.copy()):  # a copy, in case a drop is applied meanwhile
            if dropped_id == object_id:
                return dropped_error(f"Table {table}" if index is None else f"Index `{index}` of table {table}")
        return transient_failure(f"The {kind} is no longer available on this server.")


def dropped_error(subject: str) -> ReqlOpFailedError:
    return ReqlOpFailedError(f"{subject} was dropped or replaced while the query was using it.")


def describe_table(catalog: Catalog, table_id: int) -> str:
    table = catalog.tables[table_id]
    return f"`{catalog.databases_by_uuid[table.database].name}.{table.name}`"


class TablePrefixes(dict[int, bytes]):
    """The prefixes of a catalog's tables, by ID. Looking up any other table raises ReqlOpFailedError.

    It must be cleared when a table leaves the catalog.
    """

    def __init__(self, catalog: Catalog, dropped: DroppedNames) -> None:
        self._catalog = catalog
        self._dropped = dropped

    def __missing__(self, table_id: int) -> bytes:
        if table_id not in self._catalog.tables:
            raise self._dropped.error(table_id, "table")
        prefix = self[table_id] = table_prefix(table_id)
        return prefix
