"""Takes a checkpoint of this server's rows now and then, and lets the old ones go.

One rule: the log leads from each checkpoint to the present without a gap. One from which it does not is deleted: it is
of another history, as after a snapshot came from another server, or the log behind it had to go.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.python.failure import Failure

from rewinddb.backup.past.checkpoints import BEGINNING, Checkpoint
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.errors import Overloaded
from rewinddb.server.backups.checkpoints.folder import CheckpointFolder
from rewinddb.server.backups.checkpoints.policy import MOST_APART_S, Held, Kept, Position, is_due, remaining
from rewinddb.server.data.disk_space import reserved_bytes
from rewinddb.storage.machine import Machine

log = logging.getLogger("rewinddb.backup")

DAY_MS: Final = 86_400_000
LOOK_S: Final = 30.0  # how often what they take is measured
RETRY_S: Final = 300.0  # after a failure
FREE_SHARE: Final = 20  # one byte in so many of the disk is left free for others,
MOST_FREE_BYTES: Final = 4 << 30  # but not more than that,
RESERVES_FREE: Final = 2  # and at least this multiple of the free space below which writes are refused
RECOVERY_S: Final = 15.0  # after space was freed, the log and the storage engine may need this long to write again


@dataclass(frozen=True, slots=True)
class Limits:
    """disk_percent: how much of the disk checkpoints may take; 0: there are none. keep_ms: how far back they lead."""

    disk_percent: int
    keep_ms: int


@dataclass(frozen=True, slots=True)
class Clocks:
    """seconds: a monotonic clock. aged_ms: the time by which something is old enough to go. written_ms: when the
    newest entry up to a log index was written; 0 if the log does not tell. began_ms: when the data began."""

    seconds: Callable[[], float]
    aged_ms: Callable[[], int]
    written_ms: Callable[[int], int]
    began_ms: int = 0


class Checkpoints:
    """The checkpoints of one server. `tick` is to be called each second, on the reactor's thread.

    disk: (free bytes, all bytes). in_thread: runs what blocks.
    """

    def __init__(
        self,
        folder: CheckpointFolder,
        rows: Machine,
        store: LogStore,
        clocks: Clocks,
        limits: Limits,
        disk: Callable[[], tuple[int, int]],
        in_thread: Callable[..., Deferred[Any]],
    ) -> None:
        self._folder = folder
        self._rows = rows
        self._store = store
        self._clocks = clocks
        self._limits = limits
        self._disk = disk
        self._in_thread = in_thread
        self._is_taking = self._is_deleting = self._is_stopped = self._has_delete_failed = False
        self._row_bytes = 0  # of files that only checkpoints have, as last measured
        self._freed_s = float("-inf")
        self._replaced = 0  # how often another server's snapshot took the place of the rows
        self._since = 1  # entries before it are of another history, though files of the log still have them
        if store.segments and store.first_index() > store.segments[0].first_index:
            self._begin_anew(store.first_index())
        self.kept: tuple[Checkpoint, ...] = ()  # the oldest first; `BEGINNING`, where the log begins with the data
        self._see()
        self._looked_s = clocks.seconds()
        self._taken_s = self._looked_s if self.kept else self._looked_s - MOST_APART_S
        self._failed_s = self._looked_s - RETRY_S

    # -- for others

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Makes `folder`, which must not exist, hold all rows and indexes of now, in the form of a server's own.

        They are hard links. Fails with Overloaded while the storage engine is behind: try again."""

        async def link() -> Checkpoint:
            def checkpoint() -> int:
                self._folder.check_links(folder.parent)
                return self._rows.checkpoint(folder)

            return self._named(await self._in_thread(checkpoint))

        return ensureDeferred(link())

    @property
    def oldest(self) -> Checkpoint | None:
        """From which on every moment can be brought back; None if there is none, or none are to be kept."""
        return self.kept[0] if self.kept and self._limits.disk_percent else None

    @property
    def since_ms(self) -> int | None:
        """Since when every moment can be brought back."""
        oldest = self.oldest
        return None if oldest is None else oldest.time_ms or self._clocks.began_ms

    @property
    def wanted_ms(self) -> int | None:
        """Since when it should be so, by the settings and the data; None if there are to be no checkpoints."""
        if not self._limits.disk_percent:
            return None
        return max(self._clocks.began_ms, self._clocks.aged_ms() - min(self._limits.keep_ms, DAY_MS))

    def as_plain(self) -> dict[str, Any]:
        """What child processes need to read checkpoints and the log behind them: see `own_log.LogPlace.parse`."""
        self._note_terms()
        names = [checkpoint.name for checkpoint in self.kept if checkpoint != BEGINNING]
        return {
            "first_index": self._first_index(),
            "terms": self._folder.terms,
            "checkpoints": {"folder": str(self._folder.path), "names": names},
        }

    def replaced(self) -> None:
        """Another server's snapshot has taken the place of the rows, and the log goes on from there."""
        self._replaced += 1
        self._begin_anew(self._rows.applied_index + 1)
        self._see()
        self._looked_s -= LOOK_S
        self._taken_s -= MOST_APART_S

    def reclaim(self) -> bool:
        """Deletes all history, because writes would otherwise be refused. Returns whether space is being freed."""
        self._folder.wants_log = False
        if not self._is_deleting and not self._has_delete_failed and self._has_files():
            self._begin_deleting(everything=True)
            return True
        return self._is_deleting

    @property
    def has_just_freed_space(self) -> bool:
        """Whether history was deleted within `RECOVERY_S`."""
        return self._clocks.seconds() - self._freed_s < RECOVERY_S

    def stop(self) -> None:
        """The server stops: what is under way may fail."""
        self._is_stopped = True

    # -- now and then

    def tick(self) -> None:
        now_s = self._clocks.seconds()
        if self._is_deleting:
            return
        if self._is_over_limit():  # does not wait for a new checkpoint, whose flush may itself be waiting for space
            self._begin_deleting()
        elif self._is_taking:
            return
        elif self._is_due(now_s):
            self._taken_s, self._is_taking = now_s, True
            ensureDeferred(self._take()).addBoth(self._taken)
        elif now_s - self._looked_s >= LOOK_S:
            self._begin_deleting()

    def _is_over_limit(self) -> bool:
        """Whether history exceeds its share of the disk, or leaves too little free. Lists no directory."""
        if self._spare_bytes() < 0:
            return self._has_files() or self._folder.wants_log
        log_bytes = sum(file.size for file in self._folder.log_files())
        return self._has_files() and self._row_bytes + log_bytes > self._most_bytes()

    def _has_files(self) -> bool:
        return bool(self._folder.checkpoints() or self._folder.log_files())

    def _most_bytes(self) -> int:
        return self._disk()[1] * self._limits.disk_percent // 100

    def _begin_deleting(self, everything: bool = False) -> None:
        self._looked_s, self._is_deleting = self._clocks.seconds(), True
        ensureDeferred(self._let_go(everything)).addBoth(self._deleted)

    def _taken(self, failure: Failure | None) -> None:
        self._is_taking = False
        self._log_failure(failure)

    def _deleted(self, failure: Failure | None) -> None:
        self._is_deleting, self._has_delete_failed = False, failure is not None
        self._log_failure(failure)

    def _log_failure(self, failure: Failure | None) -> None:
        if failure is not None and not self._is_stopped:
            self._failed_s = self._clocks.seconds()
            log.error("checkpoints cannot be kept: %s", failure.value)

    def _is_due(self, now_s: float) -> bool:
        if not self._limits.disk_percent or self._spare_bytes() < 0 or now_s - self._failed_s < RETRY_S:
            return False
        applied = self._rows.applied_index
        if applied > self._store.last_index():
            return False  # the rows are those of a snapshot, and the log is not yet
        newest = self._placed(self.kept[-1]) if self.kept else None
        return is_due(newest, self._position(applied), now_s - self._taken_s)

    async def _take(self) -> None:
        """Takes a checkpoint; none while the engine is behind."""
        replaced = self._replaced

        def checkpoint() -> int:
            return self._rows.checkpoint(self._folder.begin())

        try:
            made = self._named(await self._in_thread(checkpoint))
        except Overloaded as error:
            log.info("no checkpoint was taken: %s", error.message)
            return
        if replaced == self._replaced:
            await self._in_thread(self._folder.add, made)
            self._see()

    async def _let_go(self, everything: bool) -> None:
        """Deletes what is too old, too much, or of another history; or everything, even what is being read."""
        existing = self._folder.checkpoints()  # not one that is completed meanwhile
        self._see()
        placed = [] if everything else [self._placed(checkpoint) for checkpoint in self.kept]
        now_ms, keep_ms, spare_bytes = self._clocks.aged_ms(), self._limits.keep_ms, self._spare_bytes()
        most_bytes = self._most_bytes()

        def measure(some: Sequence[Kept]) -> Held:
            return self._folder.measure([one.checkpoint for one in some])

        def let_go() -> bool:
            """Returns whether anything was deleted."""
            room = min(most_bytes, measure(placed).size + spare_bytes)
            stay = {one.checkpoint for one in remaining(placed, now_ms, keep_ms, room, measure)}
            for checkpoint in existing:
                if checkpoint not in stay and not self._folder.remove(checkpoint, force=everything):
                    stay.add(checkpoint)  # somebody reads it
            has_released = self._folder.release_log(min(stay).log_index if stay else None)
            self._row_bytes = self._folder.measure(stay).row_bytes
            return has_released or not stay.issuperset(existing)

        if await self._in_thread(let_go):
            self._freed_s = self._clocks.seconds()
            if everything:
                log.warning("all checkpoints were deleted, because the disk is full")
        self._see()

    # -- what there is

    def _note_terms(self) -> None:
        first = self._store.first_index()
        self._folder.note_terms(self._store.term_runs(first - 1, self._store.last_index()))

    def _see(self) -> None:
        """Notes those from which the log leads to the present."""
        self._note_terms()
        first = self._first_index()
        self._folder.forget_terms(first - 1)
        found = [one for one in self._folder.checkpoints() if one.log_index >= first - 1 and self._is_of_log(one)]
        self.kept = (BEGINNING, *found) if first == 1 else tuple(found)
        self._folder.wants_log = bool(self.kept and self._limits.disk_percent and self._spare_bytes() > 0)

    def _begin_anew(self, log_index: int) -> None:
        """The log begins anew with this entry, somewhere in the files that it has now."""
        self._since = log_index
        self._folder.refused_number = self._store.segments[-1].number

    def _first_index(self) -> int:
        """The first entry from which on the log has all, with the files that are kept for checkpoints."""
        if not self._store.segments:
            return self._store.first_index()
        first, number = self._store.segments[0].first_index, self._store.segments[0].number
        if first < self._since:
            return self._since
        for file in reversed(self._folder.log_files()):
            if file.number == number - 1 and self._folder.terms[0][0] <= file.first_index:
                first, number = file.first_index, file.number
        return first

    def _is_of_log(self, checkpoint: Checkpoint) -> bool:
        index = checkpoint.log_index
        if index > self._store.last_index():
            return False
        return index < self._store.first_index() - 1 or self._store.term(index) == checkpoint.raft_term

    def _named(self, log_index: int) -> Checkpoint:
        time_ms = self._clocks.written_ms(log_index) or self._clocks.aged_ms()
        return Checkpoint(log_index, self._store.term(log_index), time_ms)

    def _placed(self, checkpoint: Checkpoint) -> Kept:
        return Kept(checkpoint, self._position(checkpoint.log_index))

    def _position(self, log_index: int) -> Position:
        """Where an entry is in the log. Within a file, entries count as equally large."""
        files = [(file.first_index, file.size) for file in self._folder.log_files()]
        files += [(segment.first_index, segment.end) for segment in self._store.segments]
        files.append((self._store.last_index() + 1, 0))
        size = 0.0
        for (first, bytes_in), (end, _) in pairwise(files):
            if log_index >= end - 1:
                size += bytes_in
            elif log_index >= first:
                size += bytes_in * (log_index + 1 - first) / max(end - first, 1)
        return Position(log_index, int(size))

    def _spare_bytes(self) -> int:
        """How much more they may take; negative if others need space."""
        free, disk_bytes = self._disk()
        return free - max(min(disk_bytes // FREE_SHARE, MOST_FREE_BYTES), RESERVES_FREE * reserved_bytes(disk_bytes))
