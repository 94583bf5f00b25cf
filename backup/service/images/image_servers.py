"""The leader's interface to the server that takes a base backup: itself, or another member.

A member that cannot take it or stops responding raises ImageServerLost, and the next server starts over. A failure on
the leader itself fails the backup.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from typing import Final, Protocol

from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, CaptureContext, LocalCapture
from rewinddb.backup.service.images.messages import (
    DONE,
    FAILED,
    READY,
    ImageOutcome,
    ImageProgress,
    ImageRequest,
    ImageSpec,
)
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.sleeper import Sleeper

log = logging.getLogger("rewinddb.backup")

RESEND_INTERVAL_S: Final = 1.0
MEMBER_TIMEOUT_S: Final = 12.0
"""Longer than `remote_requests.PATIENCE_S`, so that a partitioned member gives up before another starts."""

CaptureProgress = Callable[[int, int, int], None]
"""Called with the total rows over all vaults, and the rows and bytes of the vault that is furthest ahead."""


class ImageServerLost(RewindError):
    """A member cannot take the backup. Another one may be able to."""


class ImageServer(Protocol):
    """Takes one base backup. `end` must always be called."""

    name: str

    async def prepare(self, asked: ImageSpec) -> int:
        """Takes a checkpoint and returns its log index. Raises ImageServerLost, or RewindError to fail the backup."""

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        """Writes the backup and returns the outcome for each vault. Raises ImageServerLost."""

    def cancel(self, reason: str) -> None:
        """Aborts the work in progress."""

    async def end(self) -> None: ...


class LocalImageServer:
    """Takes the backup on this server."""

    def __init__(self, name: str, taker: CaptureContext, on_label: Callable[[str, dict[str, object]], None]) -> None:
        """`on_label(vault name, vault.json)` is called for each vault that was opened."""
        self.name = name
        self._taker = taker
        self._on_label = on_label
        self._asked: ImageSpec | None = None
        self._taking: LocalCapture | None = None

    async def prepare(self, asked: ImageSpec) -> int:
        self._asked = asked
        self._taking = self._taker.begin(asked)
        return await self._taking.checkpoint()

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        taking, asked = self._taking, self._asked
        assert taking is not None and asked is not None
        outcomes = await taking.capture(
            image, time_ms, lambda taking: progress(sum(taking.rows), max(taking.rows), max(taking.bytes))
        )
        for vault, label in zip(asked.vaults, taking.labels, strict=True):
            if label is not None:
                self._on_label(vault.access["name"], label)
        return outcomes

    def cancel(self, reason: str) -> None:
        if self._taking is not None:
            self._taking.cancel(reason)

    async def end(self) -> None:
        if self._taking is not None:
            await self._taking.end()


class RemoteImageServer:
    """Has another member take the backup. `send` may lose requests; pass each report to `on_progress`."""

    def __init__(
        self, name: str, send: Callable[[ImageRequest], object], sleeper: Sleeper, seconds: Callable[[], float]
    ) -> None:
        self.name = name
        self.attempt = secrets.token_hex(8)
        self._send = send
        self._sleeper = sleeper
        self._seconds = seconds
        self._order = ImageRequest(self.attempt)
        self._sent_s = float("-inf")
        self._heard_s = 0.0
        self._report: ImageProgress | None = None
        self._cancelled = ""

    def on_progress(self, report: ImageProgress) -> None:
        """Records a progress report."""
        if report.attempt == self.attempt:
            self._report = report
            self._heard_s = self._seconds()

    async def prepare(self, asked: ImageSpec) -> int:
        self._heard_s = self._seconds()  # restart the timeout: other members may have been tried first
        report = await self._until(ImageRequest(self.attempt, asked), (READY,), lambda report: None)
        return report.log_index

    async def take_image(self, image: str, time_ms: int, progress: CaptureProgress) -> list[ImageOutcome]:
        def tell(report: ImageProgress) -> None:
            progress(report.rows_in_all, report.rows, report.bytes)

        report = await self._until(ImageRequest(self.attempt, image=image, time_ms=time_ms), (DONE,), tell)
        return list(report.outcomes)

    def cancel(self, reason: str) -> None:
        self._cancelled = reason
        self._send(ImageRequest(self.attempt, is_over=True))

    async def end(self) -> None:
        self._send(ImageRequest(self.attempt, is_over=True))

    async def _until(
        self, order: ImageRequest, states: tuple[str, ...], tell: Callable[[ImageProgress], None]
    ) -> ImageProgress:
        """Repeats a request until the member reports one of `states`."""
        self._sent_s = float("-inf")
        while True:
            if self._cancelled:
                raise RewindError(self._cancelled)
            report, now_s = self._report, self._seconds()
            if report is not None:
                if report.state == FAILED:
                    raise ImageServerLost(report.error)
                if report.state in states:
                    return report
                tell(report)
            if now_s - self._heard_s > MEMBER_TIMEOUT_S:
                raise ImageServerLost(f"nothing was heard of it for {MEMBER_TIMEOUT_S:.0f} seconds")
            if now_s - self._sent_s >= RESEND_INTERVAL_S:
                self._sent_s = now_s
                self._send(order)
            await self._sleeper.sleep(POLL_INTERVAL_S)
