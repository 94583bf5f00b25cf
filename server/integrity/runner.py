"""Checks a server's files for damage: in a worker process, or on the event loop if starting one would cost more."""

import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

from msgspec.structs import replace
from twisted.internet.threads import deferToThread

from rewinddb.operating_system.paths import entries
from rewinddb.server.integrity.check import Check, CheckResult, CheckStorage, Position
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.sleeper import Sleeper

MAX_INLINE_BYTES: Final = 16 << 20


class CheckRunner:
    """Runs a check of the storage without blocking the server's queries."""

    def __init__(self, launcher: WorkerLauncher, sleeper: Sleeper, is_disk_slow: Callable[[], bool]) -> None:
        self._launcher = launcher
        self._is_disk_slow = is_disk_slow
        self.sleep = sleeper.sleep

    async def run(
        self, request: CheckStorage, on_position: Callable[[Position], object] = lambda position: None
    ) -> CheckResult:
        """Runs a check. Raises RewindError or OSError if it cannot be completed. It may be cancelled."""
        if self._is_disk_slow() or not _is_small(request):
            scratch = Path(mkdtemp(prefix="made-check-", dir=request.scratch))
            try:
                return await self._launcher.start(replace(request, scratch=scratch), on_position).done
            finally:  # a killed worker leaves hard links to the files behind
                deferToThread(shutil.rmtree, scratch, ignore_errors=True)
        with closing(Check(request)) as check:
            while (pause_s := check.step()) is not None:
                await self.sleep(pause_s)
            return check.result


def _is_small(request: CheckStorage) -> bool:
    directories = (request.rows, *(path for path, _ in request.checkpoints))
    total, seen = 0, set()
    for path, end in request.segments:
        with suppress(FileNotFoundError):
            total += end or path.stat().st_size
    for file in (file for directory in directories for file in entries(directory, "*.sst")):
        if total > MAX_INLINE_BYTES:
            break
        if file.name not in seen:
            seen.add(file.name)
            with suppress(FileNotFoundError):
                total += file.stat().st_size
    return total <= MAX_INLINE_BYTES
