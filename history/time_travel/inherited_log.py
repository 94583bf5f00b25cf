"""Lets a changefeed resume after a switchover, from a position in the previous cluster's log.

The new cluster's own log begins where it took over, so the earlier entries come from a vault. One worker at a time
copies them into a scratch file that all subscribers share. Erased rows are left out, and a later erasure deletes the
file.
"""

import itertools
from bisect import bisect_right
from collections.abc import Collection
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path
from typing import Final

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.history.time_travel.log_jobs import CopyLog, LogBlock
from rewinddb.history.time_travel.rows import SharedResult
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.origin import SERVER_USER
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.data import RetainedLog
from rewinddb.reql.feeds.positions import refusal

IDLE_TICKS: Final = 600  # seconds without a read after which the file is deleted


@dataclass(slots=True)
class _Copy:
    """The entries in `file`, which end before `end_index`."""

    file: Path
    end_index: int
    blocks: list[LogBlock] = field(default_factory=list)
    is_exhausted: bool = False
    job: SharedResult | None = None

    @property
    def first_index(self) -> int:
        return self.blocks[0].first_index if self.blocks else self.end_index


class InheritedEntries:
    """Implements `RetainedLog`, with up to `max_bytes` of entries before those of `local`."""

    def __init__(self, local: RetainedLog, history: HistoryReader, fibers: FiberPool, max_bytes: int) -> None:
        self.replaced = local.replaced
        self.log_first_index, self.read_log = local.log_first_index, local.read_log
        self._local = local
        self._history = history
        self._fibers = fibers
        self._max_bytes = max_bytes
        self._numbers = itertools.count(1)
        self._copy: _Copy | None = None
        self._idle_ticks = 0

    def prepare_replay(self, log_index: int, is_inherited: bool) -> None:
        """Blocks the calling fiber until the entries from `log_index` on are copied, or no more are available."""
        while is_inherited and log_index < self.replay_first_index():
            if self._copy is None:
                file = self._history.scratch_dir / f"inherited-log-{next(self._numbers)}"
                self._copy = _Copy(file, self._local.replay_first_index())
            copy, self._idle_ticks = self._copy, 0
            if copy.is_exhausted:
                return
            if copy.job is None or copy.job.is_done:
                copy.job = SharedResult(Deferred.fromCoroutine(self._extend(copy, log_index)))
            try:
                copy.job.wait(self._fibers)
            except ReqlOpFailedError as error:
                reason = f"it needs log entry {log_index} from a vault ({error.message.rstrip('.')})"
                raise refusal(reason) from error
            self._fibers.yield_now()  # thousands of subscribers may have waited

    def replay_first_index(self) -> int:
        first = self._local.replay_first_index()
        if self._copy is not None and self._copy.end_index != first:  # the local log has been trimmed
            self.discard()
        return first if self._copy is None else self._copy.first_index

    def replay_log(
        self, low: int, high: int, max_entries: int, max_bytes: int, table_ids: Collection[int] | None
    ) -> list[tuple[int, bytes]]:
        copy = self._copy
        if copy is None or low >= copy.end_index:
            return self._local.replay_log(low, high, max_entries, max_bytes, table_ids)
        self._idle_ticks = 0
        block = copy.blocks[bisect_right(copy.blocks, low, key=attrgetter("first_index")) - 1]
        with copy.file.open("rb") as file:
            file.seek(block.offset)
            payloads = msgspec.msgpack.decode(file.read(block.size), type=list[bytes])
        return list(enumerate(payloads[low - block.first_index : high + 1 - block.first_index], low))

    def tick(self) -> None:
        self._idle_ticks += 1
        if self._idle_ticks == IDLE_TICKS:
            self.discard()

    def discard(self) -> None:
        """Deletes the file. Replays that still read from it are refused."""
        copy, self._copy = self._copy, None
        if copy is not None:
            copy.file.unlink(missing_ok=True)

    async def _extend(self, copy: _Copy, log_index: int) -> None:
        last = copy.first_index - 1
        request = CopyLog(first_index=log_index, last_index=last, file=copy.file, max_bytes=self._max_bytes)
        try:
            copied = await self._history.run(request, user=SERVER_USER)  # for all subscribers
            copy.blocks, copy.is_exhausted = copied.blocks + copy.blocks, copied.is_exhausted
        finally:
            if copy is not self._copy:
                copy.file.unlink(missing_ok=True)
