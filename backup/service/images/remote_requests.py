"""Takes a base backup on a follower at the leader's request.

The work continues only while the current leader repeats its request. Otherwise the workers and the checkpoint are
removed.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import ensureDeferred
from twisted.python.failure import Failure

from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, LocalCapture, ServerData
from rewinddb.backup.service.images.messages import (
    CAPTURING,
    DONE,
    FAILED,
    PREPARING,
    READY,
    ImageOutcome,
    ImageProgress,
    ImageRequest,
    ImageSpec,
    decode_request,
    encode_progress,
)
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")

LEADER_TIMEOUT_S: Final = 8.0
UNKNOWN_ATTEMPT: Final = "it has restarted or abandoned the backup"


@dataclass(eq=False, repr=False)
class ImageRequestHandler:
    """The backup that this server is taking for the leader, if any. Runs on the reactor thread.

    Args:
        send: sends a message to a member, and may lose it.
        leader_id: returns the leader as known here.
    """

    context: BackupContext
    source: ServerData
    send: Callable[[int, bytes], object]
    leader_id: Callable[[], int | None]

    def __post_init__(self) -> None:
        self._attempt: _RemoteAttempt | None = None
        self._requested_s = 0.0

    def on_message(self, member: int, message: bytes) -> None:
        """Handles a request. Raises msgspec.DecodeError."""
        request = decode_request(message)
        if member != self.leader_id():
            return  # a deposed leader will notice, and a new one will repeat the request
        attempt = self._attempt if self._attempt and self._attempt.id == request.attempt else None
        if request.is_over:
            if attempt is not None:
                self._abandon("The leader cancelled the backup.")
            return
        if attempt is None:
            if request.spec is None:
                self.send(member, encode_progress(ImageProgress(request.attempt, FAILED, error=UNKNOWN_ATTEMPT)))
                return
            self._abandon("The leader requested another backup.")
            self._attempt = attempt = _RemoteAttempt(self.context, member, request.attempt, self._report)
            attempt.start(self.source, request.spec)
        self._requested_s = self.context.launcher.seconds()
        if request.image:
            attempt.image_request = request
        self._report(attempt)

    def tick(self) -> None:
        """Called once per second. Abandons a backup that the leader no longer requests."""
        if self._attempt is None:
            return
        is_silent = self.context.launcher.seconds() - self._requested_s > LEADER_TIMEOUT_S
        if is_silent or self.leader_id() not in (self._attempt.member, None):
            log.warning("abandoning a base backup for member %d, which no longer requests it", self._attempt.member)
            self._abandon("The leader stopped requesting the backup.")

    def stop(self) -> None:
        self._abandon("The server was stopped.")

    def _abandon(self, reason: str) -> None:
        attempt, self._attempt = self._attempt, None
        if attempt is not None:
            attempt.abandon(reason)

    def _report(self, attempt: _RemoteAttempt) -> None:
        if attempt is self._attempt:
            self.send(attempt.member, encode_progress(attempt.progress()))


class _RemoteAttempt:
    """One backup attempt for the leader `member`. `on_change` is called when its state changes."""

    def __init__(
        self, context: BackupContext, member: int, attempt_id: str, on_change: Callable[[_RemoteAttempt], None]
    ) -> None:
        self.id = attempt_id
        self.member = member
        self.image_request: ImageRequest | None = None  # the request that carries the backup's name
        self._context = context
        self._on_change = on_change
        self._state = PREPARING
        self._error = ""
        self._outcomes: list[ImageOutcome] = []
        self._abandoned = ""
        self._capture: LocalCapture | None = None

    def start(self, source: ServerData, spec: ImageSpec) -> None:
        ensureDeferred(self._run(source, spec)).addErrback(self._on_failure).addCallback(
            lambda _: self._on_change(self)
        )

    def abandon(self, reason: str) -> None:
        self._abandoned = reason
        if self._capture is not None:
            self._capture.cancel(reason)

    def progress(self) -> ImageProgress:
        capture = self._capture
        if capture is None:
            return ImageProgress(self.id, self._state, error=self._error)
        return ImageProgress(self.id, self._state, capture.log_index, *capture.progress, self._outcomes, self._error)

    async def _run(self, source: ServerData, spec: ImageSpec) -> None:
        self._capture = capture = LocalCapture(self._context, source, spec)
        try:
            await capture.wait_until_open()
            log_index = await capture.checkpoint()
            log.info("taking a base backup at log index %d for member %d", log_index, self.member)
            self._state = READY
            self._on_change(self)
            while self.image_request is None:
                self._check_abandoned()
                await self._context.sleeper.sleep(POLL_INTERVAL_S)
            self._check_abandoned()
            self._state = CAPTURING
            outcomes = await capture.capture(self.image_request.image, self.image_request.time_ms, lambda: None)
            self._check_abandoned()
            self._outcomes, self._state = outcomes, DONE
        finally:
            await capture.end()

    def _check_abandoned(self) -> None:
        if self._abandoned:
            raise RewindError(self._abandoned)

    def _on_failure(self, failure: Failure) -> None:
        if isinstance(failure.value, RewindError):
            log.warning("could not take a base backup for member %d: %s", self.member, failure.value)
        else:
            log.error("could not take a base backup for member %d: %s", self.member, failure.getTraceback())
        self._state, self._error = FAILED, str(failure.value)
