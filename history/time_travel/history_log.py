"""Lets a changefeed resume from anywhere in the local history, by reading the checkpoints' WAL segments in place.

One thread at a time reads them, and skips other tables by their key filters. As in the WAL, the entries still have
erased rows, which the feeds omit.
"""

import errno
from collections.abc import Callable, Collection, Generator
from dataclasses import KW_ONLY, dataclass
from typing import Final

from twisted.internet.defer import DeferredLock
from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo, LogSegmentReleased
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.plan import LogGap
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import decode_stored, encode
from rewinddb.model.log.effect_types import CreateTable
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.data import RetainedLog
from rewinddb.reql.feeds.positions import refusal

BATCH_BYTES: Final = 1 << 20
BATCH_ENTRIES: Final = 256
MAX_OPEN_SCANS: Final = 8  # each holds a file, a batch and one segment's filters

_Scan = Generator[list[tuple[int, bytes]]]


@dataclass(eq=False, repr=False)
class HistoryLog:
    """Implements `RetainedLog`, with the local history before the entries of `wal`.

    `first_index` returns where that history begins. From `recent_index` on, skipping would save too little.
    """

    wal: RetainedLog
    fibers: FiberPool
    _: KW_ONLY
    describe: Callable[[], LocalLogInfo]
    first_index: Callable[[], int]
    recent_index: Callable[[], int | None]

    def __post_init__(self) -> None:
        self.replaced, self.prepare_replay = self.wal.replaced, self.wal.prepare_replay
        self.log_first_index, self.read_log = self.wal.log_first_index, self.wal.read_log
        self._lock = DeferredLock()
        self._scans: dict[tuple[int, int, frozenset[int] | None], _Scan] = {}  # by the call that continues each

    def replay_first_index(self) -> int:
        return min(self.first_index(), self.log_first_index())

    def replay_log(
        self, low: int, high: int, max_entries: int, max_bytes: int, table_ids: Collection[int] | None
    ) -> list[tuple[int, bytes]]:
        if low >= self.log_first_index() and (table_ids is None or not self._may_skip_from(low)):
            return self.wal.replay_log(low, high, max_entries, max_bytes, table_ids)
        info, tables = self.describe(), None if table_ids is None else frozenset(table_ids)
        high = max(low, min(high, info.last_index))
        scan = self._scans.pop((low, high, tables), None) or _scan(info, low, high, tables)
        try:
            entries: list[tuple[int, bytes]] = self.fibers.wait(self._lock.run(deferToThread, next, scan))
        except (LogSegmentReleased, LogGap, OSError) as error:
            if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
                raise ReqlOpFailedError(f"Cannot read log entry {low}: {error.strerror}.  Try again.") from error
            raise refusal(f"this server's log from entry {low} on has been deleted, or is unreadable") from error
        if entries[-1][0] < high and len(self._scans) < MAX_OPEN_SCANS:
            self._scans[entries[-1][0] + 1, high, tables] = scan
        return entries

    def close_scans(self) -> None:
        """Call each second, so that a stalled feed keeps no deleted segment on the disk."""
        while self._scans:
            self._scans.popitem()[1].close()

    def _may_skip_from(self, log_index: int) -> bool:
        return log_index < (self.recent_index() or 0) and log_index >= self.first_index()


def _scan(info: LocalLogInfo, low: int, high: int, table_ids: frozenset[int] | None) -> _Scan:
    """Yields batches of entries, up to `high`. A run that creates a table is read, since its rows may be needed."""

    def is_needed(run: KeyFilter) -> bool:
        effects = (effect for entry in run.outline if entry.payload for effect in decode_stored(entry.payload).effects)
        return table_ids is None or not table_ids.isdisjoint(run.tables) or any(map(CreateTable.of, effects))

    batch, size = [], 0
    for log_index, _, time_ms, payload in LocalLog(info).read(low, high, only=RowFilter(is_needed)):
        batch.append((log_index, payload or (encode([], time_ms) if time_ms else b"")))
        size += len(payload)
        if size >= BATCH_BYTES or len(batch) == BATCH_ENTRIES or log_index == high:
            yield batch
            batch, size = [], 0
