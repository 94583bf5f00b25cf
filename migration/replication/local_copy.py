"""Reads and writes the local rows of replicated tables.

A log entry contains a key at most once, so that every replicated version is visible to point-in-time recovery.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from rewinddb.backup.service.restore.writing import MAX_IN_FLIGHT, PipelinedData
from rewinddb.migration.replication.worker.merge import RowWrites, is_between
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, packed_contents, with_rows
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.origin import Origin, WritingQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.responses import Fibers

BATCH_ROWS: Final = 250  # a larger entry would block other queries for more than 2 ms
BATCH_BYTES: Final = 256 << 10
SCAN_ROWS: Final = 1000
OVERLOAD_RETRY_S: Final = 0.02

Scan = Callable[[int, bytes | None, bytes | None, int], tuple[list[bytes], list[bytes]]]
"""(table_id, low, high, limit) -> (keys, rows) of the applied state."""


class RowWriter:
    """Proposes rows to the log, with several entries in flight. Use it in a fiber."""

    def __init__(self, data: PipelinedData, fibers: FiberPool, origin: Origin) -> None:
        self._data = data
        self._origin = origin
        self._fibers = fibers
        self._pending: deque[tuple[Callable[[], None], list[Effect]]] = deque()
        self.ended: str | None = None  # once set, writes fail with this message: the tables may have a new owner

    def write(self, table_id: int, writes: RowWrites) -> None:
        """Proposes the rows. `drain` waits for them."""
        effects: list[Effect] = []
        keys: set[bytes] = set()
        size = 0
        for key, row in writes:
            if effects and (key in keys or len(effects) >= BATCH_ROWS or size >= BATCH_BYTES):
                self._commit(effects)
                effects, keys, size = [], set(), 0
            effects.append((DELETE_ROW, table_id, key) if row is None else (PUT_ROW, table_id, key, row))
            keys.add(key)
            size += 0 if row is None else len(row)
        if effects:
            self._commit(effects)

    def write_packed(self, table_id: int, packed: bytes, keys: list[bytes], rows: list[bytes]) -> None:
        """Proposes an already packed block of rows as one entry."""
        effect = (PUT_ROWS, table_id, packed)
        self._commit([effect], [with_rows(effect, keys, rows)])

    def drain(self) -> None:
        """Waits until all proposals are durable and applied. Raises the error of a failed one."""
        while self.wait_oldest():
            pass

    def wait_oldest(self) -> bool:
        """Waits for the oldest proposal. Returns False if there is none."""
        if not self._pending:
            return False
        self._pending[0][0]()
        self._pending.popleft()
        return True

    def pending_keys(self, table_id: int) -> dict[bytes, bool]:
        """Maps each key that may not be applied yet to whether it will exist."""
        found: dict[bytes, bool] = {}
        for _, effects in self._pending:
            for effect in effects:
                if effect[1] != table_id:
                    continue
                if effect[0] == PUT_ROWS:
                    found |= dict.fromkeys(packed_contents(effect)[0], True)
                else:
                    found[effect[2]] = effect[0] == PUT_ROW
        return found

    def _commit(self, effects: list[Effect], unpacked_effects: list[Effect] | None = None) -> None:
        while len(self._pending) >= MAX_IN_FLIGHT:
            self.wait_oldest()
        while True:
            if self.ended is not None:
                raise RewindError(self.ended)
            try:
                query = WritingQuery(*self._origin)
                self._pending.append(
                    (self._data.commit_later(effects, query, unpacked_effects), unpacked_effects or effects)
                )
                return
            except Overloaded:
                self._fibers.sleep(OVERLOAD_RETRY_S)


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
