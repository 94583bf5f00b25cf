"""Checks, before anything is written, that restored rows will satisfy the unique indexes of an existing table.

A restored row can be written once no other row has its key. Rows that are deleted give theirs up first. That leaves the
*blockers*: rows that are replaced, and have a key that another row needs. Only blockers can block each other, so all
other rows can follow in any order once these are written together.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

from rethinkdb.errors import ReqlError, ReqlResourceLimitError

from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, r, run_with_rows
from rewinddb.model import errors
from rewinddb.model.catalog import Index, Table
from rewinddb.model.errors import ToolFailed
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.rethinkdb.function_blob import decode_index_function
from rewinddb.model.selection import TableName
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.model.values.pseudo_binary import binary_bytes

LOOKUP_KEYS: Final = 500  # in one query
MAX_ATOMIC_BYTES: Final = 16 << 20  # the default of `limits.atomic_bytes`


class TargetTable:
    """A table on the server that receives rows."""

    def __init__(self, session: DriverSession, name: TableName, primary_key: str) -> None:
        self._session = session
        self.name = name
        self.primary_key = primary_key
        self._table = r.db(name.database).table(name.table)

    def unique_indexes(self) -> dict[str, IndexFunction]:
        """Returns their functions by name."""
        from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms, which most loads do not need)
        from rewinddb.reql.compilation.index_functions import index_function

        functions = {}
        for status in self._session.run(f"indexes of {self.name}", self._table.index_status(), **RAW_FORMATS):
            if status.get("unique"):
                stored = decode_index_function(binary_bytes(status["function"]))
                index = Index(0, status["index"], {"function": stored.func_term(), "multi": stored.multi})
                functions[index.name] = index_function(Table(0, "", "", "", self.primary_key, {}), index)
        return functions

    def holders(self, index: str, keys: Sequence[bytes]) -> list[list[bytes]]:
        """Returns for each key of a unique index the primary keys of the rows that have it."""
        query = r.expr(list(map(key_from_bytes, keys))).map(
            lambda key: self._table.get_all(key, index=index)[self.primary_key].coerce_to("array")
        )
        found = self._session.run(f"read index {self.name}:{index}", query, **RAW_FORMATS)
        return [list(map(primary_key_bytes, holders)) for holders in found]

    def replace_atomically(self, batches: Iterable[list[bytes]], ignores_hook: bool) -> bool:
        """Writes rows in one atomic query. Returns False, without writing, if they exceed its limits."""
        rows, size = [], 0
        for batch in batches:
            rows += batch
            if (size := size + sum(map(len, batch))) > MAX_ATOMIC_BYTES:
                return False
        options = {"conflict": "replace", "durability": "hard"} | ({"ignore_write_hook": True} if ignores_hook else {})
        try:
            run_with_rows(self._session.connection, lambda new: self._table.insert(new, **options), rows, atomic=True)
        except ReqlResourceLimitError:
            return False
        except ReqlError as error:
            raise ToolFailed(f"Rows of {self.name} could not be written: {error.message}") from error
        return True

    def delete(self, keys: Sequence[bytes], ignores_hook: bool) -> int:
        """Deletes rows and returns how many existed."""
        options = {"ignore_write_hook": True} if ignores_hook else {}
        result = self._session.run(
            f"delete from {self.name}",
            self._table.get_all(*map(r.expr, map(key_from_bytes, keys))).delete(durability="hard", **options),
            **RAW_FORMATS,
        )
        if result["errors"]:
            raise ToolFailed(f"Rows of {self.name} could not be deleted: {result['first_error']}")
        return int(result["deleted"])

    def free_keys(
        self,
        blockers: Sequence[bytes],
        rows_of: Callable[[Sequence[bytes]], list[bytes]],
        ignores_hook: bool,
        notify: Callable[[str], None],
    ) -> bool:
        """Replaces the blockers. Returns False if it had to delete them instead, and the caller must write them."""
        batches = [blockers[at : at + LOOKUP_KEYS] for at in range(0, len(blockers), LOOKUP_KEYS)]
        if not batches or self.replace_atomically(map(rows_of, batches), ignores_hook):
            return True
        notify(
            f"{len(blockers):,} rows of {self.name} exchange unique keys, which is too much for one atomic query. "
            "They are deleted and inserted again."
        )
        for batch in batches:
            self.delete(batch, ignores_hook)
        return False


class UniqueKeyCheck:
    """Collects the changes to one table in a temporary file, since all of its rows may change. Must be closed."""

    def __init__(self, target: TargetTable, indexes: Mapping[str, IndexFunction]) -> None:
        self._target = target
        self._indexes = indexes
        self._unkeyed = count(1)
        self._scratch = sqlite3.connect("")
        self._scratch.execute("CREATE TABLE needed (name, key, row, PRIMARY KEY (name, key)) WITHOUT ROWID")
        self._scratch.execute("CREATE TABLE replaced (row PRIMARY KEY, is_deleted) WITHOUT ROWID")

    def close(self) -> None:
        self._scratch.close()

    def delete(self, keys: Iterable[bytes]) -> None:
        self._scratch.executemany("INSERT OR REPLACE INTO replaced VALUES (?, 1)", ((key,) for key in keys))

    def put(self, texts: Sequence[bytes]) -> None:
        """Adds rows that are to be written. Raises ToolFailed if two of them have the same key."""
        rows, row_ids = [], []
        for row, key in keyed_rows(self._target, texts):
            rows.append(row)
            row_ids.append(next(self._unkeyed) if key is None else key)
        self._scratch.executemany("INSERT OR REPLACE INTO replaced VALUES (?, 0)", ((one,) for one in row_ids))
        for name, function in self._indexes.items():
            for row_id, keys in zip(row_ids, function.keys_of(rows), strict=True):
                for key in set(keys):
                    self._need(name, key, row_id)

    def blockers(self) -> list[bytes]:
        """Returns their primary keys. Raises ToolFailed if a row that stays has a key that another row needs."""
        return sorted({blocker for name in self._indexes for blocker in self._blockers_in(name)})

    def _need(self, name: str, key: bytes, row: bytes | int) -> None:
        if not self._scratch.execute("INSERT OR IGNORE INTO needed VALUES (?, ?, ?)", (name, key, row)).rowcount:
            [other] = self._scratch.execute("SELECT row FROM needed WHERE name = ? AND key = ?", (name, key)).fetchone()
            if other != row:
                raise self._duplicate(name, row, other)

    def _blockers_in(self, name: str) -> Iterator[bytes]:
        needed = self._scratch.execute("SELECT key, row FROM needed WHERE name = ?", (name,))
        while batch := needed.fetchmany(LOOKUP_KEYS):
            for (_, row), holders in zip(batch, self._target.holders(name, [key for key, _ in batch]), strict=True):
                for holder in set(holders) - {row}:
                    found = self._scratch.execute("SELECT is_deleted FROM replaced WHERE row = ?", (holder,)).fetchone()
                    if found is None:
                        raise self._duplicate(name, row, holder)
                    if not found[0]:
                        yield holder

    def _duplicate(self, index: str, *rows: bytes | int) -> ToolFailed:
        first, second = (
            "(no primary key)" if isinstance(row, int) else d.dumps(key_from_bytes(row)).decode() for row in rows
        )
        return ToolFailed(
            f"The rows {first} and {second} of {self._target.name} would have the same key in the unique index "
            f"`{index}`. Nothing was written.",
            "Resolve that there first, or restore the table under another name with --as.",
        )


def keyed_rows(target: TargetTable, texts: Iterable[bytes]) -> Iterator[tuple[Any, bytes | None]]:
    """Yields each row with its primary key, if it has one. Raises ToolFailed for a row that no server accepts."""
    for text in texts:
        try:
            row = d.loads(text)
            key = primary_key_bytes(row[target.primary_key]) if target.primary_key in row else None
        except (errors.ReqlError, ValueError) as error:
            raise ToolFailed(f"A row for {target.name} is invalid: {error}") from error
        yield row, key
