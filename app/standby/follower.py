"""Keeps a standby's rows at the vault's newest state, or a delay behind it, and brings them to a recovery target.

To the restore planner, the standby is a base state at its position.
"""

import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import replace

from rewinddb.app.standby.files import Position
from rewinddb.app.standby.replayed_rows import ReplayedRows
from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.images.integrity import damaged_ancestor
from rewinddb.backup.recovery.reading.erased_rows import logged_documents
from rewinddb.backup.recovery.reading.history import History, vault_history
from rewinddb.backup.recovery.reading.restore_plan import RetryPolicy, image_error
from rewinddb.backup.vaults.format.manifest import BareState, BaseState
from rewinddb.backup.vaults.format.plan import LogGap, NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import HistoryListing
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, resolve_stop
from rewinddb.history.erasure.member import PURGES
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.text.formatting import format_size, format_time

ROUND_BYTES: Final = 64 << 20  # of segments that are replayed between two polls
DELAY_STEPS: Final = 100  # a delayed standby advances in steps, because each one reads its current segment again
MAX_STEP_S: Final = 20.0


@dataclass(eq=False, repr=False)
class Follower:
    """The methods raise RewindError or OSError, and may then be called again.

    Attributes:
        is_restoring: a base backup is being loaded.
    """

    watch: VaultWatch
    rows: ReplayedRows
    delay_ms: int
    say: Callable[[str], None]
    seconds: MonotonicClock
    now_s: WallClock

    def __post_init__(self) -> None:
        self._step_due_s = -inf
        self._sightings: deque[tuple[float, int]] = deque()  # (when, the last entry in the vault)
        self._overdue_index = self._searched_index = 0
        self._idle: tuple[Position | None, int] = (None, 0)  # no entry follows this position up to this time
        self.is_restoring = False

    @property
    def current_ms(self) -> int:
        """The time up to which the rows are known to equal the cluster's."""
        position = self.rows.position
        if position is None:
            return 0
        idle_ms = [mark.time_ms for mark in self.watch.marks if mark.index == position.log_index]
        time_ms = max([position.time_ms, *idle_ms, self._idle[1] if self._idle[0] == position else 0])
        return min(time_ms, int(1000 * (self.now_s() - self.watch.quiet_s)))  # the cluster's clock may be ahead

    def advance(self, until: int | None = None) -> bool:
        """Polls the vault and does a round of work. Returns whether more is due.

        With `until`, it ignores the delay and works toward that entry.
        """
        watch, position = self.watch, self.rows.position
        watch.poll(position, is_routine=until is None)
        if position is None or (part := watch.part) is None:
            self._restore(until)
            return True
        if position.purge_index > position.clean_index:
            self.say("The cluster has purged erased rows, so the standby replaces its files")
            self._restore(until, is_purge=True)
            return True
        if self.rows.damage is not None:
            self._repair(position, until)
            return True
        goal = min(part.last_index or sys.maxsize, until or watch.last_index or 0)
        last = min(watch.log.ranges.reach(position.log_index), max(goal, position.log_index))
        is_delayed = until is None and self.delay_ms > 0
        if last == position.log_index < goal:
            self._apply_erasures(position.log_index)
            self._bridge_gap(position, until)
            return True
        self._apply_erasures(position.log_index if is_delayed else last)
        has_more = self._replay_delayed(last) if is_delayed else self._replay(last, until)
        self.rows.save_if_due()
        is_at_fork = self._position.log_index == part.last_index != until
        return has_more or is_at_fork or self._position.purge_index > self._position.clean_index

    def resolve(self, target: RecoveryTarget) -> int | None:
        """Returns the log index of a target, or None if the standby has passed it."""
        position, history = self.rows.position, self._history(target)
        contents, log = history.contents, history.log
        stop, images = resolve_stop(contents, target, log), _usable(contents)
        if position is not None and self.watch.part is not None:
            if stop.index is not None and stop.index < position.log_index:
                return None
            if stop.time_ms is not None and stop.time_ms < position.time_ms:
                return None
            images.append(_as_base(position))
        plan = plan_restore(images, contents.segments, stop, contents.marks)
        if plan.until_ms is None:
            return plan.last_index
        for step in plan.replays:
            if step.segment.last_ms > plan.until_ms:
                entries = log.read(step.first_index, step.last_index, until_ms=plan.until_ms)
                return max((entry.log_index for entry in entries), default=step.first_index - 1)
        return plan.last_index

    @property
    def _position(self) -> Position:
        assert self.rows.position is not None
        return self.rows.position

    @property
    def _enters_successor(self) -> bool:
        part = self.watch.part
        return part is not None and part.archive.cluster_id != self._position.cluster_id

    def _apply_erasures(self, reached_index: int) -> None:
        """Those up to `reached_index` are left to their own entries, which need no scan of the tables."""
        erased, position = self.watch.erased, self._position
        if self._enters_successor:  # a predecessor's later erasures are not in its successor's list
            position = replace(position, erased_index=min(position.erased_index, position.log_index))
        if position.erased_index > max(erased.last_index, position.log_index):
            raise UnfitArchive(f"The erasure list in {self.watch.vault.url} is incomplete.", "Its server repairs it.")
        if erased.last_index > max(position.erased_index, reached_index):
            self.rows.erase(erased, self.watch.current.cluster_id)

    def _replay_delayed(self, last: int) -> bool:
        """An entry is due by its timestamp, or once it has been in the vault for the delay: its clock may be wrong."""
        now_s, delay_s, due_ms = self.seconds(), self.delay_ms / 1000, self._due_ms()
        if now_s < self._step_due_s:
            return False
        self._sightings.append((now_s, last))
        while self._sightings[0][0] <= now_s - delay_s:
            self._overdue_index = self._sightings.popleft()[1]
        steps = self.watch.log.steps(self._position.log_index + 1, last)
        last_due = max((step.last_index for step in steps if step.segment.first_ms <= due_ms), default=0)
        if self._replay(last_due, until_ms=due_ms) or self._replay(min(self._overdue_index, last)):
            return True
        if self._position.log_index < last:
            self._idle = (self._position, due_ms)
        self._step_due_s = now_s + min(delay_s / DELAY_STEPS, MAX_STEP_S)
        return False

    def _replay(self, last: int, until: int | None = None, until_ms: int | None = None) -> bool:
        """Replays a round of the entries up to `last`. Returns whether more is due."""
        log, first, end, size = self.watch.log, self._position.log_index + 1, 0, 0
        for step in log.steps(first, last):
            end, size = step.last_index, size + step.segment.stored_bytes
            if size >= ROUND_BYTES:
                break
        if not end or (part := self.watch.part) is None:
            return False
        try:
            self.rows.replay(log.read(first, end, until_ms=until_ms), last, part.archive.cluster_id)
        except (UnfitArchive, NotInVault) as error:
            if isinstance(error, UnknownKey):
                raise
            self._apply_erasures(self._position.log_index)
            self._restore(until, error)
            return True
        return end == self._position.log_index < (until or last)

    def _bridge_gap(self, position: Position, until: int | None) -> None:
        self.watch.invalidate()
        self.watch.poll(position)  # a listing can miss both a merged segment and its parts
        if self.watch.part is not None and position.log_index + 1 not in self.watch.log.ranges:
            gap = LogGap(
                f"The vault lacks the log after entry {position.log_index}.",
                "The standby continues from the next base backup. Take one with `rewinddb backup`.",
            )
            self._restore(until, gap)

    def _repair(self, position: Position, until: int | None) -> None:
        """Replaces damaged rows, but only by a base backup from which the log leads at least as far."""
        history = self._history()
        reach = history.log.ranges.reach
        short = tuple(one.image for one in history.contents.images if reach(one.log_index) < position.log_index)

        def attempt(retry: RetryPolicy) -> bool:
            return self._try_restore(until, None, is_purge=False, retry=retry, skipped=short)

        if not RetryPolicy().run(attempt, lambda reason: self.say(f"Warning: {reason}")):
            raise NoBaseImage(
                f"The standby's storage is damaged ({self.rows.damage}), and no intact base backup in "
                f"{self.watch.vault.url} leads to its entry {position.log_index}.",
                "Take one with `rewinddb backup`. A promotion with --without-vault serves the rows that are readable.",
            )

    def _restore(self, until: int | None, obstacle: RewindError | None = None, is_purge: bool = False) -> None:
        """Restores the newest base backup that is due, or else the oldest. It must lie beyond any `obstacle`.

        The rows of a delayed standby may be the last good copy, so only a purge replaces them by younger ones.
        """
        attempt = partial(self._try_restore, until, obstacle, is_purge)
        if not RetryPolicy().run(attempt, lambda reason: self.say(f"Warning: {reason}")):
            raise obstacle or NoBaseImage(
                f"{self.watch.vault.url} holds no intact base backup of the whole server.",
                "Take one with `rewinddb backup`.",
            )

    def _try_restore(
        self,
        until: int | None,
        obstacle: RewindError | None,
        is_purge: bool,
        retry: RetryPolicy,
        *,
        skipped: tuple[str, ...] = (),
    ) -> bool:
        """Returns False if no base backup qualifies."""
        history, after = self._history(), -1 if obstacle is None else self._position.log_index
        usable = [one for one in _usable(history.contents.without(retry.without)) if one.image not in skipped]
        if not (images := [one for one in usable if after < one.log_index <= (until or inf)]):
            return False
        due = [one for one in images if until or not self.delay_ms or one.time_ms <= self._due_ms()]
        image = due[-1] if due else images[0]
        is_younger = (position := self.rows.position) is not None and image.time_ms > position.time_ms
        if not due and not is_purge and is_younger and not self._finds_purge(history):
            cause = "Its storage is damaged." if self.rows.damage else "Another history is now the current one."
            raise RewindError(
                f"{obstacle.message if obstacle else cause} The standby keeps "
                f"its rows until the base backup of {format_time(image.time_ms)} is as old as its delay.",
                "Until then it can be promoted where it is.",
            )
        self.say(
            f"{f'{obstacle.message} ' if obstacle else ''}Restoring the base backup {image.image} of "
            f"{format_time(image.time_ms)} from {self.watch.vault.url}: {format_size(image.restore_bytes)}"
        )
        try:
            self._load(history, image)
        except (UnfitArchive, NotInVault) as error:  # a standby can wait for a key, or for the vault to answer
            damaged = None if isinstance(error, UnknownKey) else damaged_ancestor(image, error)
            if damaged is None or all(one.needs([damaged]) for one in images):
                raise
            raise image_error(error, error.hint, damaged) from error
        return True

    def _finds_purge(self, history: History) -> bool:
        """Whether a purge lies ahead, which has deleted the log that leads to it. Each entry is examined once."""
        log = history.log
        for first, last in log.ranges.between(max(self._searched_index, self._position.log_index) + 1, sys.maxsize):
            for entry in log.read(first, last):
                if logged_documents(entry.payload, PURGES.name):
                    return True
                self._searched_index = entry.log_index
        return False

    def _load(self, history: History, image: BaseState) -> None:
        plan = plan_restore([image], (), StopPoint(index=image.log_index))
        source = history.source(plan)
        self._sightings.clear()
        self._searched_index = 0
        self._overdue_index, self._step_due_s, self.is_restoring = 0, -inf, True
        try:
            watch = self.watch
            erased_index, cluster_id = watch.erased.last_index, watch.current.cluster_id
            self.rows.restore(source, erased_index, cluster_id, self.say, keeps_purge=watch.part is not None)
        finally:
            self.is_restoring = False

    def _history(self, target: RecoveryTarget | None = None) -> History:
        """Opens the followed history without the erasures of successors: a failover test must not remove rows here."""
        vault = self.watch.vault.at(self.watch.vault.url)
        vault.is_patient = target is None  # a restore waits for a busy store, but a promotion reports it
        return vault_history(
            vault, back_to=target, if_diverged=select_history, with_wrong_rows=True, with_later_erasures=False
        )

    def _due_ms(self) -> int:
        return int(1000 * self.now_s()) - self.delay_ms


def _usable(contents: HistoryListing) -> list[BaseState]:
    """Returns the intact backups of the whole server, or else those that a restore request may have made readable."""
    whole = [one for one in contents.images if one.is_whole_server]
    intact = [one for one in whole if one.image not in contents.damage]
    return intact or [one for one in whole if one.image in contents.archived_images]


def _as_base(at: Position) -> BaseState:
    return BareState("standby", at.cluster_id, at.log_index, at.raft_term, at.time_ms)
