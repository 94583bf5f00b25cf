"""Reads a table through the driver as one side of a comparison, either now or with the run option `at`.

The server computes the digests, so only rows that differ are sent over the network.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rewinddb.dump.driver_client import CONNECTION_ERRORS, MAX_ATTEMPTS, RAW_FORMATS, DriverSession, r, read_rows
from rewinddb.migration.digest_queries import digest_query, rows_between, rows_with_keys
from rewinddb.model.errors import ToolFailed
from rewinddb.model.row_digests import KeyDigests, parse_key_digest
from rewinddb.model.selection import TableName


class RemoteTable:
    """A table on a server. The session's run options select the point in time."""

    def __init__(self, session: DriverSession, name: TableName, primary_key: str) -> None:
        self._session = session
        self._name = name
        self._primary_key = primary_key
        self._table = r.db(name.database).table(name.table)

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> KeyDigests:
        return self._versions(rows_between(self._table, after, upto).order_by(index=self._primary_key).limit(limit))

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        return self._versions(rows_with_keys(self._table, keys)) if keys else []

    def _versions(self, rows: Any) -> KeyDigests:
        query = digest_query(rows, self._primary_key)
        return list(map(parse_key_digest, self._session.run(f"compare {self._name}", query, **RAW_FORMATS)))

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        for attempt in range(MAX_ATTEMPTS):
            try:
                batches = read_rows(self._session.connection, rows_with_keys(self._table, keys), self._session.options)
                return [row for batch in batches for row in batch]
            except CONNECTION_ERRORS as error:
                self._session.close()
                if attempt == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"The connection was lost while {self._name} was read: {error.message}") from error
        raise AssertionError("unreachable")

    def delete(self, keys: Sequence[bytes], ignores_hook: bool) -> int:
        """Deletes rows and returns how many existed."""
        options = {"ignore_write_hook": True} if ignores_hook else {}
        result = self._session.run(
            f"delete from {self._name}",
            rows_with_keys(self._table, keys).delete(durability="soft", **options),
            **RAW_FORMATS,
        )
        if result["errors"]:
            raise ToolFailed(f"Rows of {self._name} could not be deleted: {result['first_error']}")
        return int(result["deleted"])
