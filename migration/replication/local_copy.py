"""The rows of followed tables here: read with all that is being written, written in order.

One rule: an entry of the log holds a row once, so that every version that was told is one that history can show.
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

BATCH_ROWS: Final = 250  # more per entry would keep other queries waiting for longer than 2 ms
BATCH_BYTES: Final = 256 << 10
SCAN_ROWS: Final = 1000
OVERLOAD_RETRY_S: Final = 0.02

Scan = Callable[[int, bytes | None, bytes | None, int], tuple[list[bytes], list[bytes]]]
"""(table_id, low, high, limit) -> (keys, rows) of the applied state."""


class RowWriter:
    """Puts rows into the log, some entries ahead of the disk. To be used in a fiber. origin: as the log names them."""

    def __init__(self, data: PipelinedData, fibers: FiberPool, origin: Origin) -> None:
        self._data = data
        self._origin = origin
        self._fibers = fibers
        self._pending: deque[tuple[Callable[[], None], list[Effect]]] = deque()
        self.ended: str | None = None  # why nothing more may be written: the tables may be others' by now

    def write(self, table_id: int, writes: RowWrites) -> None:
        """Proposes the rows; `drain` waits for them."""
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
        """Proposes rows that are packed already, as they are: one entry, which the server applies in turns."""
        effect = (PUT_ROWS, table_id, packed)
        self._commit([effect], [with_rows(effect, keys, rows)])

    def drain(self) -> None:
        """Returns when all that was written is on disk and applied. Raises what went wrong."""
        while self.wait_oldest():
            """One entry after the other."""

    def wait_oldest(self) -> bool:
        """Waits for the oldest entry that is not on disk and applied; whether there was one."""
        if not self._pending:
            return False
        self._pending[0][0]()
        self._pending.popleft()
        return True

    def pending_keys(self, table_id: int) -> dict[bytes, bool]:
        """The keys that were written and may not be applied yet, and whether each is there then."""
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

    def _commit(self, effects: list[Effect], made: list[Effect] | None = None) -> None:
        while len(self._pending) >= MAX_IN_FLIGHT:
            self.wait_oldest()
        while True:
            if self.ended is not None:
                raise RewindError(self.ended)
            try:
                query = WritingQuery(*self._origin)
                self._pending.append((self._data.commit_later(effects, query, made), made or effects))
                return
            except Overloaded:
                self._fibers.sleep(OVERLOAD_RETRY_S)


class LocalCopy:
    """One table (the port `merge.Copy`)."""

    def __init__(self, table_id: int, data: PipelinedData, scan: Scan, writer: RowWriter, fibers: Fibers) -> None:
        self._table_id = table_id
        self._data = data
        self._scan = scan
        self._writer = writer
        self._fibers = fibers

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._data.get_pending_many(self._table_id, keys) if keys else []

    def keys(self, after: bytes | None, upto: bytes | None) -> list[bytes]:
        newer = self._writer.pending_keys(self._table_id)  # only the applied state can be read in order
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
        if newer:
            there = {key for key, is_there in newer.items() if is_there and is_between(key, after, upto)}
            found = sorted(there.union(key for key in found if key not in newer))
        return found
