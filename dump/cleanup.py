"""Drops the databases and tables that a failed restore or import created.

A partly loaded table looks complete, and its name blocks the next attempt. Only objects that this load created are
dropped, identified by the IDs that the server returned. Anything that remains is reported.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any

from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.dump.loader import LoadedTable
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import TableName


@dataclass
class CreatedObjects:
    """What a load has changed.

    Attributes:
        databases, tables: those that it created, with their IDs.
        loaded: all tables that receive rows, including existing ones.
    """

    databases: dict[str, str] = field(default_factory=dict)
    tables: dict[TableName, str] = field(default_factory=dict)
    loaded: list[LoadedTable] = field(default_factory=list)
    all_rows_loaded: bool = False

    def record_databases(self, result: Any) -> None:
        """Records the IDs in a result of `db_create`."""
        for change in _new_configs(result):
            self.databases[change["name"]] = change["id"]

    def record_table(self, name: TableName, result: Any) -> None:
        """Records the ID in a result of `table_create`. If that was lost, the table has no ID and is never dropped."""
        self.tables[name] = next((change["id"] for change in _new_configs(result)), "")

    def drop(self, target: ConnectionParams) -> None:
        """Drops the created objects that still have their IDs, and forgets the dropped tables. Raises ToolFailed."""
        with closing(DriverSession(target)) as session:
            for name, id in list(self.tables.items()):
                database = r.db(name.database)
                exists = r.db_list().contains(name.database) & database.table_list().contains(name.table)
                is_ours = exists & (database.table(name.table).info()["id"] == id)
                session.run(f"drop table: {name}", r.branch(is_ours, database.table_drop(name.table), None))
                if id:
                    del self.tables[name]
            for text, id in self.databases.items():
                database = r.db(text)
                is_ours = r.db_list().contains(text) & (database.info()["id"] == id) & database.table_list().is_empty()
                session.run(f"drop db: {text}", r.branch(is_ours, r.db_drop(text), None))

    def force_hint(self, what: str) -> str:
        """Returns a hint about --force, or "" if that would duplicate rows."""
        return (
            ""
            if any(table.has_generated_keys for table in self.loaded)
            else f" Or run it again with --force, which {what}."
        )


@contextmanager
def drop_on_failure(
    target: ConnectionParams, created: CreatedObjects, keep: bool, warn: Callable[[str], None]
) -> Iterator[None]:
    """Drops the created objects if the block fails, unless `keep` is set."""
    try:
        yield
    except BaseException:
        if created.all_rows_loaded:
            hint = created.force_hint("completes it")
            warn(f"All rows were loaded, but a later step failed, such as creating indexes.{hint}")
            raise
        if not keep:
            try:
                created.drop(target)
            except ToolFailed as error:
                warn(f"The partly loaded tables could not be dropped: {error}")
        if created.tables:
            warn(
                f"These tables are incomplete: {', '.join(map(str, sorted(created.tables)))}. "
                f"Drop them before you try again.{created.force_hint('replaces their rows')}"
            )
        loaded = [table for table in created.loaded if not table.is_new and table.rows_written]
        if loaded:
            listed = ", ".join(f"{table.name} ({table.rows_written})" for table in loaded)
            warn(f"Existing tables hold some of the new rows: {listed}.")
        raise


def _new_configs(result: Any) -> list[dict[str, Any]]:
    changes = result.get("config_changes") or [] if isinstance(result, dict) else []
    return [change["new_val"] for change in changes if change.get("new_val")]
