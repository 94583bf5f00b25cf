"""Runs the repairs and the compaction of a vault's log in rounds, beside the thread that archives it."""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from math import inf
from typing import Final

from rewinddb.backup.vault_requests import ArchiveEvent, LateSegmentDeleted, MaintenanceFailed, SegmentRewritten
from rewinddb.backup.vaults.archiving.compaction_plan import MERGED_BYTES
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.archiving.shipping import Shipper
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.model.clocks import MonotonicClock
from rewinddb.wal.log_tail import EntriesGone, Known

ROUND_INTERVAL_S: Final = 60.0
MAX_PAUSE_S: Final = 5.0  # a round that would wait longer for the archiver ends


class Maintenance:
    """Maintains the vault of one `Shipper`. The archiving thread calls `poll`, and `executor` has a single thread.

    A round begins each minute, or as soon as there is enough for a merge, while that is still in memory. It pauses
    while the archiver has a backlog, which needs the bandwidth.
    """

    def __init__(
        self, shipper: Shipper, executor: Executor, seconds: MonotonicClock, send: Callable[[ArchiveEvent], None]
    ) -> None:
        self._shipper = shipper
        self._executor = executor
        self._seconds = seconds
        self._send = send
        self._events: deque[ArchiveEvent] = deque()  # sent by `poll`: the server takes them as the archiver's progress
        self._round: Future[None] | None = None
        self._began_s = -inf
        self._has_failed = False
        self._is_stopped = False
        self._shipped_bytes = 0  # since the last round began
        self._caught_up = threading.Event()

    def note_segment(self, size: int, is_last: bool) -> None:
        """Called for each archived segment. Unless it `is_last`, others follow at once."""
        self._shipped_bytes += size
        if not is_last:
            self._caught_up.clear()

    def poll(self, known: Known) -> None:
        """Starts a round if one is due. Raises the errors that affect archiving too, such as VaultMissing."""
        self._caught_up.set()
        self._collect()
        is_due = self._seconds() - self._began_s >= ROUND_INTERVAL_S
        if self._round is None and (is_due or (self._shipped_bytes >= MERGED_BYTES and not self._has_failed)):
            self._began_s, self._shipped_bytes = self._seconds(), 0
            self._round = self._executor.submit(self._run, known)
            self._collect()

    def stop(self) -> None:
        """Ends a running round after its current merge or repair."""
        self._is_stopped = True

    def remove_late(self, known: Known) -> None:
        with suppress(EntriesGone):  # the entries to compare were just released
            for late in self._shipper.remove_late(known):
                self._events.append(LateSegmentDeleted(late.first_index, late.last_index))

    def _run(self, known: Known) -> None:
        self.remove_late(known)
        with suppress(EntriesGone):  # just released; the rest of the gap is handled next time
            while not self._is_stopped and (repaired := self._shipper.mend(known)):
                self._events.append(SegmentRewritten(repaired.first_index, repaired.last_index))
        if (merged := self._shipper.merge(self._should_yield)) is not None:
            self._events.append(SegmentRewritten(merged.first_index, merged.last_index))

    def _should_yield(self) -> bool:
        return not self._caught_up.wait(MAX_PAUSE_S) or self._is_stopped

    def _collect(self) -> None:
        done = self._round if self._round is not None and self._round.done() else None
        while self._events:
            self._send(self._events.popleft())
        if done is None:
            return
        self._round = None
        try:
            done.result()
        except LeaseHeld:
            return  # the archiver's own next check decides whether the lease is lost
        except VaultMissing:
            raise
        except (VaultUnavailable, OSError) as error:
            if not self._has_failed:
                self._send(MaintenanceFailed(str(error)))
            self._has_failed = True
        else:
            self._has_failed = False
