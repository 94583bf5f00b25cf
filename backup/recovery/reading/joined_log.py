"""Joins two copies of a log, such as a vault's and a server's, each of which may lack entries that the other has.

Invariant: entries of different histories are never mixed.
"""

import logging
from collections.abc import Iterator

from rewinddb.backup.recovery.reading.local_log import LogSegmentReleased
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Entries, Log
from rewinddb.backup.vaults.format.log_comparison import compare_logs
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.model.errors import RewindError, UnfitArchive

logger = logging.getLogger("rewinddb.backup")


class DivergedHistory(UnfitArchive):
    """A vault's entries differ from this server's log."""


class JoinedLog(Log):
    """Reads from `fallback` what `preferred` lacks or fails to read. Raises DivergedHistory.

    Args:
        may_differ: `preferred` is the history that the user chose, so it is valid for as long as it suffices.
    """

    def __init__(self, preferred: Log, fallback: Log, may_differ: bool = False) -> None:
        super().__init__([*preferred.segments, *fallback.segments])
        self._logs = (preferred, fallback)
        self._may_differ = may_differ
        self._compared_index = self._shared_index = 0

    def compare(self, last: int) -> int:
        """Checks that the logs are one history up to `last`. Returns an entry that proves it, or 0 if none can."""
        if last > self._compared_index:
            result, log_index = compare_logs(*self._logs, last)
            if result == "different":
                raise self._diverged(log_index)
            self._shared_index, self._compared_index = log_index, last
        return self._shared_index

    def check(self, last: int) -> None:
        """Raises the DivergedHistory that reading up to `last` would raise before its first entry."""
        if not self._may_differ:
            self.compare(last)

    def scan(self, requested: IndexRanges, only: RowFilter | None, until_ms: int | None) -> Entries:
        self.check(requested.last)
        preferred, done = self._logs[0], 0
        failed: dict[Log, tuple[int, RewindError]] = {}  # the entry at which each one last failed
        while (first := requested.after(done)) is not None:
            errors = {log: error for log, (index, error) in failed.items() if index == first}
            log = next((log for log in self._logs if first in log.ranges and log not in errors), None)
            if log is None:
                raise errors.get(preferred) or errors[self._logs[1]]
            for error in errors.values():
                logger.warning("reading the log from entry %s from its other copy: %s", first, error)
            last = log.ranges.reach(first)
            if log is not preferred:
                self.compare(requested.last)
                if preferred not in errors:  # only up to the end of its gap
                    last = min(last, (preferred.ranges.after(first) or last + 1) - 1)
            try:
                for entry in log.scan(requested.between(first, last), only, until_ms):
                    done = entry.log_index
                    yield entry
                done = last
            except (UnfitArchive, VaultUnavailable, LogSegmentReleased) as error:
                failed[log] = requested.after(done) or 0, error

    def summaries(self, first: int, last: int) -> Iterator[list[KeyFilter]]:
        preferred, fallback = self._logs
        self.check(last)
        for low, high in sorted([*preferred.ranges.between(first, last), *preferred.ranges.gaps(first, last)]):
            if low not in preferred.ranges:
                self.compare(last)
            yield from (preferred if low in preferred.ranges else fallback).summaries(low, high)

    def _diverged(self, index: int) -> DivergedHistory:
        return DivergedHistory(
            f"Log entry {index} differs between the vault and this server: another server wrote to the vault.",
            f"Restore up to that entry with `--to index:{index}`." if self._may_differ else "",
        )
