"""Lets `restore --force` load rows that take unique keys from stored rows, as `unique_keys` describes.

The archive is read once to check its keys, and once more only if there are blockers, to collect their rows.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace

from rewinddb.dump.driver_client import DriverSession, table_configs
from rewinddb.dump.loader import LoadedTable, LoadOptions, RowLoader
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.unique_keys import TargetTable, UniqueKeyCheck, keyed_rows
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import UNIQUE

ReadRows = Callable[[Collection[TableName]], Iterable[tuple[TableName, list[bytes]]]]
"""Reads the archive from its start, and yields batches of the rows for these tables of the server."""


class KeyExchange:
    """The server's tables with unique indexes, and the rows that must be written to them first. Must be closed."""

    def __init__(self, session: DriverSession, options: LoadOptions) -> None:
        self._options = options
        self.tables: dict[TableName, TargetTable] = {}
        self._blockers: dict[TableName, list[bytes]] = {}
        if options.force:
            for name, config in table_configs(session, "primary_key", UNIQUE).items():
                if config.get(UNIQUE) is not None:
                    self.tables[name] = TargetTable(session, name, config["primary_key"])
        self._scratch = sqlite3.connect("")

    def close(self) -> None:
        self._scratch.close()

    def plan(self, read_rows: ReadRows) -> None:
        """Changes nothing. Raises ToolFailed if the load would leave two rows with the same key."""
        try:
            self._find_blockers(read_rows)
            if self._blockers:
                self._collect_blockers(read_rows)
        except sqlite3.OperationalError as error:
            raise ToolFailed(f"Cannot check the unique keys: {error}.", "TMPDIR must have room for them.") from error

    def free_keys(self, table: LoadedTable, notify: Callable[[str], None]) -> None:
        """Writes a table's blockers. Call it before any other row is written to the table."""
        blockers = self._blockers.get(table.name)

        def rows_of(keys: Sequence[bytes]) -> list[bytes]:
            select = "SELECT row FROM blockers WHERE name = ? AND key = ?"
            return [self._scratch.execute(select, (str(table.name), key)).fetchone()[0] for key in keys]

        if not blockers or self.tables[table.name].free_keys(blockers, rows_of, table.has_hook, notify):
            return
        # The load would insert them too, but it might fail before it reaches them.
        loader, uncounted = RowLoader(self._options, ProgressBar("", None, show=False), "restore"), replace(table)
        try:
            rows = self._scratch.execute("SELECT row FROM blockers WHERE name = ?", (str(table.name),))
            while batch := rows.fetchmany(self._options.batch_rows):
                loader.put(uncounted, [row for (row,) in batch])
            loader.finish()
        finally:
            loader.stop()

    def _find_blockers(self, read_rows: ReadRows) -> None:
        with ExitStack() as stack:
            checks: dict[TableName, UniqueKeyCheck] = {}
            for name, rows in read_rows(self.tables):
                if name not in checks:
                    table = self.tables[name]
                    checks[name] = stack.enter_context(closing(UniqueKeyCheck(table, table.unique_indexes())))
                checks[name].put(rows)
            self._blockers = {name: found for name, check in checks.items() if (found := check.blockers())}

    def _collect_blockers(self, read_rows: ReadRows) -> None:
        self._scratch.execute("CREATE TABLE blockers (name, key, row, PRIMARY KEY (name, key))")
        blockers = {name: set(keys) for name, keys in self._blockers.items()}
        for name, rows in read_rows(blockers):
            for row, (_, key) in zip(rows, keyed_rows(self.tables[name], rows), strict=True):
                if key in blockers[name]:
                    self._scratch.execute("INSERT OR REPLACE INTO blockers VALUES (?, ?, ?)", (str(name), key, row))
