"""Reads a table through the driver as one side of a comparison, either now or with the run option `at`.

The server computes the digests, so only rows that differ are sent over the network.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    MAX_ATTEMPTS,
    RAW_FORMATS,
    read_rows,
)
from rewinddb.dump.unique_keys import TargetTable
from rewinddb.migration.digest_queries import digest_query, rows_between, rows_with_keys
from rewinddb.migration.restore_into.table_diff import RANGE_ROWS
from rewinddb.migration.row_digests import KeyDigests, parse_key_digest
from rewinddb.model.errors import ToolFailed
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes


class RemoteTable(TargetTable):
    """A table on a server. The session's run options select the point in time."""

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> KeyDigests:
        return self._versions(rows_between(self._table, after, upto).order_by(index=self.primary_key).limit(limit))

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        return self._versions(rows_with_keys(self._table, keys)) if keys else []

    def _versions(self, rows: Any) -> KeyDigests:
        query = digest_query(rows, self.primary_key)
        return list(map(parse_key_digest, self._session.run(f"compare {self.name}", query, **RAW_FORMATS)))

    def batches(self) -> Iterator[list[bytes]]:
        after = None
        while True:
            first = rows_between(self._table, after, None).order_by(index=self.primary_key).limit(RANGE_ROWS)
            if not (rows := self._read(first)):
                return
            yield rows
            after = primary_key_bytes(d.parse_json(rows[-1])[self.primary_key])

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        return self._read(rows_with_keys(self._table, keys))

    def _read(self, query: Any) -> list[bytes]:
        for attempt in range(MAX_ATTEMPTS):
            try:
                batches = read_rows(self._session.connection, query, self._session.options)
                return [row for batch in batches for row in batch]
            except CONNECTION_ERRORS as error:
                self._session.close()
                if attempt == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"The connection was lost while {self.name} was read: {error.message}") from error
            except ReqlError as error:
                raise ToolFailed(f"read {self.name}: {error.message}") from error
        raise AssertionError("unreachable")
