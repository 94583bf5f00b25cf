"""Combines a vault's archived log with the server's local log, which has the newest entries and any that were lost.

Invariant: the local log is used only after an entry that is identical in both. A vault that another server wrote to, or
that is newer than the server, is read alone.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import groupby

from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo, LocalSegment, LogSegmentReleased
from rewinddb.backup.recovery.reading.sources import AvailableHistory
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, ReadEntries, ReplayPlan, ReplayStep
from rewinddb.backup.vaults.format.vault import NotInVault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import HistoryListing
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.model.errors import UnfitArchive

log = logging.getLogger("rewinddb.backup")


class DivergedHistory(UnfitArchive):
    """A vault's entries differ from this server's log."""


def extend_with_local_log(history: AvailableHistory, info: LocalLogInfo, *targets: RecoveryTarget) -> AvailableHistory:
    """Returns a vault's history extended with the local log.

    The local log is read only if the vault does not reach the targets or a part of it is unreadable.
    """
    contents = history.contents
    if not any(image.cluster_id == info.cluster_id for image in contents.images):
        return history
    local = LocalLog(info)
    reader = _CombinedReader(history.read, local)
    ends = [_last_needed_index(target, info.last_index, contents.segments) for target in targets]
    bases = [_base_index(contents, target, end) for target, end in zip(targets, ends, strict=True) if end]
    missing = _missing_ranges(contents, min(bases, default=0), max(ends))
    if not missing:
        return replace(
            history, contents=replace(contents, clock_steps=info.clock_steps), read=reader.read, archived=history
        )
    ranges = [(max(first, local.first_index), min(last, local.last_index)) for first, last in missing]
    parts = [local.segment(first, last) for first, last in ranges if first <= last]
    together = replace(
        contents,
        segments=(*contents.segments, *parts),
        marks=(*contents.marks, IdleMark(local.last_index, info.now_ms)),
        clock_steps=info.clock_steps,
    )
    return replace(history, contents=together, read=reader.read, archived=history)


def with_local_fallback(vault: AvailableHistory | None, info: LocalLogInfo | None) -> AvailableHistory | None:
    """Returns a vault's history, falling back to the local log for unreadable entries."""
    if vault is None or info is None:
        return vault
    contents = replace(vault.contents, clock_steps=info.clock_steps)
    return replace(vault, contents=contents, read=_CombinedReader(vault.read, LocalLog(info)).read, archived=vault)


def prefer_local_log(vault: AvailableHistory, local: AvailableHistory) -> AvailableHistory:
    """Returns a vault's history that reads the segments locally which the server has whole. Check both first."""
    segments = local.contents.segments
    first, last = (segments[0].first_index, segments[-1].last_index) if segments else (1, 0)

    def read(plan: ReplayPlan) -> Iterator[LogEntry]:
        for is_local, run in groupby(plan.replays, lambda step: first <= step.first_index and step.last_index <= last):
            steps = tuple(run)
            reached = 0
            for history in (local, vault) if is_local else (vault,):
                try:
                    for entry in history.read(replace(plan, replays=tuple(_replays_after(steps, reached)))):
                        reached = entry[0]
                        yield entry
                    break
                except LogSegmentReleased:
                    if history is vault:
                        raise
            if reached < steps[-1].last_index:
                return  # reached the target

    return replace(vault, read=read)


def check_same_history(vault: AvailableHistory, local: AvailableHistory, last_index: int = sys.maxsize) -> None:
    """Raises DivergedHistory if the last entry that both have, up to `last_index`, differs.

    If that entry is damaged or deleted, an earlier one decides. Raises VaultUnavailable if the store fails, because the
    entry might then be readable, and different, when it is needed.
    """
    vault = vault.archived or vault  # the local log must not stand in for the vault here
    if not vault.contents.images or not local.contents.segments:
        return
    first = min(segment.first_index for segment in local.contents.segments)
    last = min(last_index, max(segment.last_index for segment in local.contents.segments))
    ends = {min(segment.last_index, last) for segment in vault.contents.segments if segment.first_index <= last}
    for index in sorted((index for index in ends if index >= first), reverse=True):
        if (own := _intact_entry(local, index)) is not None and (archived := _intact_entry(vault, index)) is not None:
            if archived != own:
                raise _diverged_error(index)
            return


def _intact_entry(history: AvailableHistory, index: int) -> LogEntry | None:
    for segment in history.contents.segments:
        if segment.first_index <= index <= segment.last_index:
            plan = ReplayPlan(history.contents.images[0], (ReplayStep(segment, index, index),), None)
            with suppress(UnfitArchive, NotInVault):
                return next(iter(list(history.read(plan))), None)
    return None


def _last_needed_index(target: RecoveryTarget, last_index: int, segments: Iterable[SliceName]) -> int:
    """Returns the last log index needed to reach a recovery target."""
    if target.image is not None:
        return 0
    if target.time_ms is not None:
        later = [segment.first_index for segment in segments if segment.first_ms > target.time_ms]
        return min(later) - 1 if later else last_index  # a gap may precede that segment
    return last_index if target.index is None else min(target.index, last_index)


def _base_index(contents: HistoryListing, target: RecoveryTarget, needed: int) -> int:
    """Returns the log index of the newest whole-server backup that precedes a target, or else of the oldest backup."""
    earlier = [
        image.log_index
        for image in contents.images
        if image.is_whole_server and image.log_index <= needed
        if target.time_ms is None or image.time_ms <= target.time_ms
    ]
    return max(earlier, default=0) or min(image.log_index for image in contents.images)


def _missing_ranges(contents: HistoryListing, end: int, needed: int) -> list[tuple[int, int]]:
    """Returns the ranges after `end` and up to `needed` that the vault lacks."""
    found = []
    for segment in sorted(contents.segments, key=lambda segment: segment.first_index):
        if end >= needed:
            break
        if segment.first_index > end + 1:
            found.append((end + 1, min(segment.first_index - 1, needed)))
        end = max(end, segment.last_index)
    return [*found, (end + 1, needed)] if end < needed else found


class _CombinedReader:
    def __init__(self, read: ReadEntries, local: LocalLog) -> None:
        self._read = read
        self._local = local

    def read(self, plan: ReplayPlan) -> Iterator[LogEntry]:
        """Yields the entries of a plan's replays in order, from the vault or the local log."""
        before = LogEntry(plan.image.log_index, plan.image.raft_term, 0, b"")
        is_entry = False
        for is_local, run in groupby(plan.replays, lambda step: isinstance(step.segment, LocalSegment)):
            steps: Sequence[ReplayStep] = tuple(run)
            last_index = steps[-1].last_index
            if not is_local:
                try:
                    for entry in self._read(replace(plan, replays=tuple(steps))):
                        yield entry
                        before, is_entry = entry, True
                    steps = ()
                except (UnfitArchive, VaultUnavailable) as error:
                    steps = _replays_after(steps, before[0])
                    if self._local.first_index > steps[0].first_index:
                        raise
                    log.warning(
                        "reading the log from entry %s locally instead of from the vault: %s", before[0] + 1, error
                    )
            if steps:
                _check_same_entry(self._local, before, is_entry and plan.only is None)
                for entry in self._local.read(replace(plan, replays=tuple(steps))):
                    yield entry
                    before, is_entry = entry, True
            if before[0] < last_index:
                return  # reached the target


def _replays_after(steps: Iterable[ReplayStep], index: int) -> Sequence[ReplayStep]:
    return [replace(step, first_index=max(step.first_index, index + 1)) for step in steps if step.last_index > index]


def _check_same_entry(local: LocalLog, before: LogEntry, has_payload: bool) -> None:
    """Raises DivergedHistory if the local log still has the entry `before` and it differs."""
    index, raft_term, time_ms, payload = before
    known = local.entry(index)
    differs = known is not None and (known[3] != payload if has_payload else time_ms not in (0, known[2]))
    if differs or local.term(index) not in (None, raft_term):
        raise _diverged_error(index, f"Restore up to that entry with `--to index:{index}`.")


def _diverged_error(index: int, hint: str = "") -> DivergedHistory:
    return DivergedHistory(
        f"Log entry {index} differs between the vault and this server: another server wrote to the vault.", hint
    )
