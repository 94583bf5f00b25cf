"""Reads and writes the local rows of replicated tables.

A log entry contains a key at most once, so that every replicated version is visible to point-in-time recovery.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from rewinddb.history.restore.writing import MAX_IN_FLIGHT, PipelinedData
from rewinddb.migration.replication.worker.merge import RowWrites, is_between
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.log.origin import Origin, WritingQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import Fibers
from rewinddb.server.data.commit import GatedBatch

BATCH_ROWS: Final = 250  # a larger entry would block other queries for more than 2 ms
BATCH_BYTES: Final = 256 << 10
SCAN_ROWS: Final = 1000
OVERLOAD_RETRY_S: Final = 0.02

Scan = Callable[[int, bytes | None, bytes | None, int], tuple[list[bytes], list[bytes]]]
"""(table_id, low, high, limit) -> (keys, rows) of the applied state."""


class _Proposal(NamedTuple):
    wait: Callable[[], None]
    table_id: int
    keys: Iterable[bytes]
    rows: Iterable[bytes | None]


class RowWriter:
    """Proposes rows to the log, with several entries in flight. Use it in a fiber."""

    def __init__(self, data: PipelinedData, fibers: FiberPool, origin: Origin) -> None:
        self._data = data
        self._origin = origin
        self._fibers = fibers
        self._pending: deque[_Proposal] = deque()
        self.ended: str | None = None  # once set, writes fail with this message: the tables may have a new owner

    def write(self, table_id: int, writes: RowWrites) -> None:
        """Proposes the rows. `drain` waits for them."""
        rows: dict[bytes, bytes | None] = {}
        size = 0
        for key, row in writes:
            if rows and (key in rows or len(rows) >= BATCH_ROWS or size >= BATCH_BYTES):
                self._write_rows(table_id, rows)
                rows, size = {}, 0
            rows[key] = row
            size += 0 if row is None else len(row)
        if rows:
            self._write_rows(table_id, rows)

    def _write_rows(self, table_id: int, rows: dict[bytes, bytes | None]) -> None:
        wait = self._commit(table_id, lambda batch: batch.put_all(rows))
        self._pending.append(_Proposal(wait, table_id, rows, rows.values()))

    def write_packed(self, table_id: int, packed: bytes, keys: list[bytes], rows: list[bytes]) -> None:
        """Proposes an already packed block of rows as one entry."""
        wait = self._commit(table_id, lambda batch: batch.put_packed(packed, keys, rows))
        self._pending.append(_Proposal(wait, table_id, keys, rows))

    def drain(self) -> None:
        """Waits until all proposals are durable and applied. Raises the error of a failed one."""
        while self.wait_oldest():
            pass

    def wait_oldest(self) -> bool:
        """Waits for the oldest proposal. Returns False if there is none."""
        if not self._pending:
            return False
        self._pending[0].wait()
        self._pending.popleft()
        return True

    def pending_keys(self, table_id: int) -> dict[bytes, bool]:
        """Maps each key that may not be applied yet to whether it will exist."""
        return {
            key: row is not None
            for proposal in self._pending
            if proposal.table_id == table_id
            for key, row in zip(proposal.keys, proposal.rows, strict=True)
        }

    def _commit(self, table_id: int, fill: Callable[[GatedBatch], None]) -> Callable[[], None]:
        while len(self._pending) >= MAX_IN_FLIGHT:
            self.wait_oldest()
        while True:
            batch = self._data.writing(table_id, WritingQuery(*self._origin), self._check_not_ended)
            fill(batch)
            try:
                return batch.commit_later()
            except Overloaded:
                self._fibers.sleep(OVERLOAD_RETRY_S)

    def _check_not_ended(self) -> None:
        if self.ended is not None:
            raise RewindError(self.ended)


class LocalCopy:
    """Implements `merge.LocalRows` for one table."""

    def __init__(self, table_id: int, data: PipelinedData, scan: Scan, writer: RowWriter, fibers: Fibers) -> None:
        self._table_id = table_id
        self._data = data
        self._scan = scan
        self._writer = writer
        self._fibers = fibers

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._data.get_pending_many(self._table_id, keys) if keys else []

    def keys(self, after: bytes | None, upto: bytes | None) -> list[bytes]:
        pending = self._writer.pending_keys(self._table_id)  # only the applied state can be scanned
        low = None if after is None else after + b"\0"
        high = None if upto is None else upto + b"\0"
        found: list[bytes] = []
        while True:
            keys, _ = self._scan(self._table_id, low, high, SCAN_ROWS)
            found += keys
            if len(keys) < SCAN_ROWS:
                break
            low = keys[-1] + b"\0"
            self._fibers.maybe_yield()
        if pending:
            inserted = {key for key, exists in pending.items() if exists and is_between(key, after, upto)}
            found = sorted(inserted.union(key for key in found if key not in pending))
        return found
