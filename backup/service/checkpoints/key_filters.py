"""Keeps the key filters of the local log up to date, in a short worker whenever enough has been written."""

from __future__ import annotations

import logging
from contextlib import closing
from typing import Final, NamedTuple

from twisted.python.failure import Failure

from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR
from rewinddb.backup.recovery.reading.local_filters import ENTRY_COST_BYTES, READ_BYTES, RUN_BYTES, LocalFilters
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe

log = logging.getLogger("rewinddb.backup")

RETRY_S: Final = 60.0


class UpdateFilters(SimpleRequest[int], tag="update_filters", frozen=True, kw_only=True):
    """See `LocalFilters.update`."""

    log: LocalLogInfo
    checked_index: int = 0


def update_filters(request: UpdateFilters, pipe: SimplePipe) -> int:
    assert request.log.checkpoints_folder is not None
    with closing(request.log.open_tail(READ_BYTES)) as tail:
        filters = LocalFilters(request.log.checkpoints_folder / FILTERS_DIR, tail)
        return filters.update(request.log.known, request.checked_index)


class LogExtent(NamedTuple):
    """How far the local history reaches: from its oldest checkpoint to an entry and a position in the WAL."""

    first_index: int
    last_index: int
    segment: int
    offset: int


class KeyFilterUpdater:
    """Starts one worker at a time."""

    def __init__(self, launcher: WorkerLauncher) -> None:
        self._launcher = launcher
        self._seen = LogExtent(0, 0, 1, 0)  # when the last worker started
        self._checked_index = 0
        self._next_s = float("-inf")

    def is_due(self, extent: LogExtent) -> bool:
        """Whether enough was written for a filter, or the filters of released entries can be deleted."""
        seen = self._seen
        written = extent.offset - seen.offset + ENTRY_COST_BYTES * (extent.last_index - seen.last_index)
        has_moved = extent.segment != seen.segment or (
            self._checked_index > 0 and extent.first_index != seen.first_index
        )
        return (has_moved or written >= RUN_BYTES) and self._launcher.seconds() >= self._next_s

    @property
    def is_running(self) -> bool:
        return self._next_s == float("inf")

    def start(self, extent: LogExtent, info: LocalLogInfo) -> None:
        def on_done(checked_index: int) -> None:
            self._seen, self._checked_index, self._next_s = extent, checked_index, float("-inf")

        def on_failure(failure: Failure) -> None:
            self._checked_index, self._next_s = 0, self._launcher.seconds() + RETRY_S
            log.info("the key filters of the log were not updated, so history reads more of it: %s", failure.value)

        self._next_s = float("inf")
        request = UpdateFilters(log=info, checked_index=self._checked_index)
        self._launcher.start(request).done.addCallbacks(on_done, on_failure)
