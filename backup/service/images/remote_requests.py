"""Takes a base backup on a follower at the leader's request.

The work continues only while the current leader repeats its request. Otherwise the child processes and the checkpoint
are removed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, CaptureContext, LocalCapture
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
UNKNOWN_ATTEMPT: Final = "it was started anew, or had given the image up"


class ImageRequestHandler:
    """The backups that this server is taking for the leader, normally at most one. Runs on the reactor thread."""

    def __init__(
        self,
        taker: CaptureContext,
        send: Callable[[int, bytes], object],
        leader_id: Callable[[], int | None],
        seconds: Callable[[], float],
    ) -> None:
        """`send(member, message)` may lose messages. `leader_id` returns the leader as known here."""
        self._taker = taker
        self._send = send
        self._leader_id = leader_id
        self._seconds = seconds
        self._served: dict[str, _RemoteAttempt] = {}

    def on_message(self, member: int, message: bytes) -> None:
        """Handles a request. Raises msgspec.DecodeError."""
        order = decode_request(message)
        if member != self._leader_id():
            return  # a deposed leader will notice, and a new one will repeat the request
        served = self._served.get(order.attempt)
        if order.is_over:
            if served is not None:
                del self._served[order.attempt]
                served.give_up("The leader does not want it any more.")
            return
        if served is None:
            if order.asked is None:
                self._send(member, encode_progress(ImageProgress(order.attempt, FAILED, error=UNKNOWN_ATTEMPT)))
                return
            for other in [*self._served]:  # abandoned by this leader or the previous one
                self._served.pop(other).give_up("The leader wants another one.")
            served = _RemoteAttempt(self._taker, member, order.attempt, order.asked, lambda: self._tell(order.attempt))
            self._served[order.attempt] = served
            served.begin()
        served.ordered_s = self._seconds()
        served.add_order(order)
        self._tell(order.attempt)

    def tick(self) -> None:
        """Called once per second. Abandons backups that the leader no longer requests."""
        for attempt, served in [*self._served.items()]:
            if self._seconds() - served.ordered_s > LEADER_TIMEOUT_S or self._leader_id() not in (served.member, None):
                log.warning("an image for member %d is given up: it has not asked for it lately", served.member)
                del self._served[attempt]
                served.give_up("The leader was not heard of any more.")

    def stop(self) -> None:
        """Abandons all backups at shutdown."""
        for served in self._served.values():
            served.give_up("The server was stopped.")
        self._served.clear()

    def _tell(self, attempt: str) -> None:
        served = self._served.get(attempt)
        if served is not None:
            self._send(served.member, encode_progress(served.report()))


class _RemoteAttempt:
    """One backup attempt for the leader."""

    def __init__(
        self, taker: CaptureContext, member: int, attempt: str, asked: ImageSpec, changed: Callable[[], None]
    ) -> None:
        self.member = member  # the requesting leader
        self.ordered_s = 0.0
        self._taker = taker
        self._attempt = attempt
        self._changed = changed
        self._order: ImageRequest | None = None  # the request that carries the backup's name
        self._state = PREPARING
        self._error = ""
        self._outcomes: list[ImageOutcome] = []
        self._given_up = ""
        self._asked = asked
        self._taking: LocalCapture | None = None

    def begin(self) -> None:
        ensureDeferred(self._work()).addErrback(self._lost)

    def add_order(self, order: ImageRequest) -> None:
        if order.image:
            self._order = order

    def give_up(self, reason: str) -> None:
        self._given_up = reason
        if self._taking is not None:
            self._taking.cancel(reason)

    def report(self) -> ImageProgress:
        taking = self._taking
        if taking is None:
            return ImageProgress(self._attempt, self._state, error=self._error)
        rows_in_all, rows, size = sum(taking.rows), max(taking.rows), max(taking.bytes)
        return ImageProgress(
            self._attempt, self._state, taking.log_index, rows_in_all, rows, size, self._outcomes, self._error
        )

    async def _work(self) -> None:
        try:
            self._taking = taking = self._taker.begin(self._asked)
            try:
                await self._take(taking)
            finally:
                await taking.end()
        except RewindError as error:
            log.warning("no image could be taken for member %d: %s", self.member, error)
            self._state, self._error = FAILED, str(error)
        self._changed()

    async def _take(self, taking: LocalCapture) -> None:
        await taking.entered()
        log_index = await taking.checkpoint()
        log.info("takes an image at log index %d for member %d", log_index, self.member)
        self._state = READY
        self._changed()
        while self._order is None:
            self._go_on()
            await self._taker.sleeper.sleep(POLL_INTERVAL_S)
        self._go_on()
        self._state = CAPTURING
        outcomes = await taking.capture(self._order.image, self._order.time_ms, lambda taking: None)
        self._go_on()
        self._outcomes, self._state = outcomes, DONE

    def _go_on(self) -> None:
        if self._given_up:
            raise RewindError(self._given_up)

    def _lost(self, failure: Any) -> None:
        log.error("an image for member %d ended without a word: %s", self.member, failure.getTraceback())
        self._state, self._error = FAILED, str(failure.value)
        self._changed()
