"""Reads a table through the driver as one side of a comparison, either now or with the run option `at`.

The server computes the digests, so only rows that differ are sent over the network.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from rethinkdb.errors import ReqlError, ReqlResourceLimitError

from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    MAX_ATTEMPTS,
    RAW_FORMATS,
    DriverSession,
    r,
    read_rows,
    run_with_rows,
)
from rewinddb.migration.digest_queries import digest_query, rows_between, rows_with_keys
from rewinddb.model.catalog import Index, Table
from rewinddb.model.errors import ToolFailed
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.keys import key_from_bytes, primary_key_bytes
from rewinddb.model.pseudo_binary import binary_bytes
from rewinddb.model.rethinkdb.function_blob import decode_index_function
from rewinddb.model.row_digests import KeyDigests, parse_key_digest
from rewinddb.model.selection import TableName
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.index_functions import index_function

MAX_ATOMIC_BYTES: Final = 16 << 20  # the default of `limits.atomic_bytes`


class RemoteTable:
    """A table on a server. The session's run options select the point in time."""

    def __init__(self, session: DriverSession, name: TableName, primary_key: str) -> None:
        self._session = session
        self.name = name
        self.primary_key = primary_key
        self._table = r.db(name.database).table(name.table)

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> KeyDigests:
        return self._versions(rows_between(self._table, after, upto).order_by(index=self.primary_key).limit(limit))

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        return self._versions(rows_with_keys(self._table, keys)) if keys else []

    def _versions(self, rows: Any) -> KeyDigests:
        query = digest_query(rows, self.primary_key)
        return list(map(parse_key_digest, self._session.run(f"compare {self.name}", query, **RAW_FORMATS)))

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        for attempt in range(MAX_ATTEMPTS):
            try:
                batches = read_rows(self._session.connection, rows_with_keys(self._table, keys), self._session.options)
                return [row for batch in batches for row in batch]
            except CONNECTION_ERRORS as error:
                self._session.close()
                if attempt == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"The connection was lost while {self.name} was read: {error.message}") from error
        raise AssertionError("unreachable")

    def unique_indexes(self) -> dict[str, IndexFunction]:
        """Returns their functions by name."""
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
        options = {"conflict": "replace"} | ({"ignore_write_hook": True} if ignores_hook else {})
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
            rows_with_keys(self._table, keys).delete(durability="soft", **options),
            **RAW_FORMATS,
        )
        if result["errors"]:
            raise ToolFailed(f"Rows of {self.name} could not be deleted: {result['first_error']}")
        return int(result["deleted"])
