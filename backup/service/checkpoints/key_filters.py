"""Keeps the key filters of the local log up to date, in a short worker whenever enough has been written."""

import logging
from contextlib import closing
from typing import Final, NamedTuple

from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR
from rewinddb.backup.recovery.reading.local_filters import ENTRY_COST_BYTES, READ_BYTES, RUN_BYTES, LocalFilters
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe

log = logging.getLogger("rewinddb.backup")

RETRY_S: Final = 60.0
MIN_RUNS: Final = 2  # for each worker, whose start costs more than the filter of a run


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
        self._task = BackgroundTask(
            "the update of the log's key filters", log, level=logging.INFO, retry_s=RETRY_S, seconds=launcher.seconds
        )

    def is_due(self, extent: LogExtent) -> bool:
        """Whether enough was written for some filters, or the filters of released entries can be deleted."""
        seen = self._seen
        written = extent.offset - seen.offset + ENTRY_COST_BYTES * (extent.last_index - seen.last_index)
        has_moved = extent.segment != seen.segment or (
            self._checked_index > 0 and extent.first_index != seen.first_index
        )
        return (has_moved or written >= MIN_RUNS * RUN_BYTES) and self._task.is_due

    @property
    def is_running(self) -> bool:
        return self._task.is_running

    def start(self, extent: LogExtent, info: LocalLogInfo) -> None:
        self._task.start(self._update, extent, info)

    async def _update(self, extent: LogExtent, info: LocalLogInfo) -> None:
        request = UpdateFilters(log=info, checked_index=self._checked_index)
        self._checked_index = 0  # after a failure, all filters are checked again
        self._checked_index = await self._launcher.start(request).done
        self._seen = extent
