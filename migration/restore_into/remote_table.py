"""Reads a table through the driver as one side of a comparison, either now or with the run option `at`.

The server computes the digests, so only rows that differ are sent over the network.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rewinddb.dump.driver_client import CONNECTION_ERRORS, MAX_ATTEMPTS, RAW_FORMATS, DriverSession, r, read_rows
from rewinddb.migration.digest_queries import digest_query, rows_between
from rewinddb.model.errors import ToolFailed
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.row_digests import KeyDigests, parse_key_digest
from rewinddb.model.selection import TableName


class RemoteTable:
    """A table on a server. The session's run options select the point in time."""

    def __init__(self, session: DriverSession, name: TableName, primary_key: str) -> None:
        self._session = session
        self._name = name
        self._primary_key = primary_key
        self._table = r.db(name.database).table(name.table)

    def versions(self, after: bytes | None, upto: bytes | None, most: int) -> KeyDigests:
        ends = (None if key is None else key_from_bytes(key) for key in (after, upto))
        part = rows_between(self._table, *ends)
        return self._versions(part.order_by(index=self._primary_key).limit(most))

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        return self._versions(self._rows(keys)) if keys else []

    def _versions(self, rows: Any) -> KeyDigests:
        query = digest_query(rows, self._primary_key)
        return list(map(parse_key_digest, self._session.run(f"compare {self._name}", query, **RAW_FORMATS)))

    def _rows(self, keys: Sequence[bytes]) -> Any:
        return self._table.get_all(*(r.expr(key_from_bytes(key)) for key in keys))

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        for turn in range(MAX_ATTEMPTS):
            try:
                batches = read_rows(self._session.connection, self._rows(keys), self._session.options)
                return [row for batch in batches for row in batch]
            except CONNECTION_ERRORS as error:
                self._session.close()
                if turn == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"The connection was lost while {self._name} was read: {error.message}") from error
        raise AssertionError("unreachable")

    def delete(self, keys: Sequence[bytes], ignores_hook: bool) -> int:
        """Deletes rows and returns how many existed."""
        options = {"ignore_write_hook": True} if ignores_hook else {}
        answer = self._session.run(
            f"delete from {self._name}", self._rows(keys).delete(durability="soft", **options), **RAW_FORMATS
        )
        if answer["errors"]:
            raise ToolFailed(f"Rows of {self._name} could not be deleted: {answer['first_error']}")
        return int(answer["deleted"])
