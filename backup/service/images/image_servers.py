"""The leader's interface to the server that takes a base backup: itself, or another member.

A member that cannot take it or stops responding raises ImageServerLost, and the next server starts over. A failure on
the leader itself fails the backup.
"""

import logging
import secrets
from collections.abc import Callable
from typing import Final, Protocol

from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, LocalCapture, ServerData
from rewinddb.backup.service.images.messages import (
    DONE,
    FAILED,
    READY,
    ImageOutcome,
    ImageProgress,
    ImageRequest,
    ImageSpec,
)
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.sleeper import Sleeper

log = logging.getLogger("rewinddb.backup")

RESEND_INTERVAL_S: Final = 1.0
MEMBER_TIMEOUT_S: Final = 12.0
"""Longer than `remote_requests.LEADER_TIMEOUT_S`, so that a partitioned member gives up before another starts."""

CaptureProgress = Callable[[int, int, int], None]
"""Called with the total rows over all vaults, and the rows and bytes of the vault that is furthest ahead."""


class ImageServerLost(RewindError):
    """A member cannot take the backup. Another one may be able to."""


class ImageServer(Protocol):
    """Takes one base backup. `end` must always be called."""

    name: str

    async def prepare(self, spec: ImageSpec) -> int:
        """Takes a checkpoint and returns its log index. Raises ImageServerLost, or RewindError to fail the backup."""

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        """Writes the backup and returns the outcome for each vault. Raises ImageServerLost."""

    def cancel(self, reason: str) -> None:
        """Aborts the work in progress."""

    async def end(self) -> None: ...


class LocalImageServer:
    def __init__(self, name: str, context: BackupContext, source: ServerData) -> None:
        self.name = name
        self._context = context
        self._source = source
        self._capture: LocalCapture | None = None

    @property
    def labels(self) -> list[Label | None]:
        """The label of each vault, or None if it was not opened."""
        return [] if self._capture is None else [vault.label for vault in self._capture.vaults]

    async def prepare(self, spec: ImageSpec) -> int:
        self._capture = LocalCapture(self._context, self._source, spec)
        return await self._capture.checkpoint()

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        capture = self._capture
        assert capture is not None
        return await capture.capture(image, time_ms, lambda: progress(*capture.progress))

    def cancel(self, reason: str) -> None:
        if self._capture is not None:
            self._capture.cancel(reason)

    async def end(self) -> None:
        if self._capture is not None:
            await self._capture.end()


class RemoteImageServer:
    """Has another member take the backup. `send` may lose requests; pass each report to `on_progress`."""

    def __init__(
        self, name: str, send: Callable[[ImageRequest], object], sleeper: Sleeper, seconds: MonotonicClock
    ) -> None:
        self.name = name
        self.attempt = secrets.token_hex(8)
        self._send = send
        self._sleeper = sleeper
        self._seconds = seconds
        self._reported_s = 0.0
        self._report: ImageProgress | None = None
        self._cancelled = ""

    def on_progress(self, report: ImageProgress) -> None:
        if report.attempt == self.attempt:
            self._report = report
            self._reported_s = self._seconds()

    async def prepare(self, spec: ImageSpec) -> int:
        self._reported_s = self._seconds()  # restart the timeout: other members may have been tried first
        report = await self._request_until(ImageRequest(self.attempt, spec), (READY,), lambda report: None)
        return report.log_index

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        def on_report(report: ImageProgress) -> None:
            progress(report.total_rows, report.rows, report.bytes)

        report = await self._request_until(ImageRequest(self.attempt, image=image, time_ms=time_ms), (DONE,), on_report)
        return list(report.outcomes)

    def cancel(self, reason: str) -> None:
        self._cancelled = reason
        self._send(ImageRequest(self.attempt, is_over=True))

    async def end(self) -> None:
        self._send(ImageRequest(self.attempt, is_over=True))

    async def _request_until(
        self, request: ImageRequest, states: tuple[str, ...], on_report: Callable[[ImageProgress], None]
    ) -> ImageProgress:
        sent_s = float("-inf")
        while True:
            if self._cancelled:
                raise RewindError(self._cancelled)
            report, now_s = self._report, self._seconds()
            if report is not None:
                if report.state == FAILED:
                    raise ImageServerLost(report.error)
                if report.state in states:
                    return report
                on_report(report)
            if now_s - self._reported_s > MEMBER_TIMEOUT_S:
                raise ImageServerLost(f"it did not respond for {MEMBER_TIMEOUT_S:.0f} seconds")
            if now_s - sent_s >= RESEND_INTERVAL_S:
                sent_s = now_s
                self._send(request)
            await self._sleeper.sleep(POLL_INTERVAL_S)
