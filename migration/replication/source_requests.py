"""Sends requests for the source to a worker. Each gets a result or an error, even if the worker exits."""

from collections.abc import Callable
from itertools import count
from typing import Any, cast

from twisted.internet.defer import Deferred, fail

from rewinddb.migration.cutover.worker.messages import AnyRequest, RequestResult, RunRequest, SourceRequest
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.messages import from_wire


class SourceRequests:
    """The outstanding requests of one worker process."""

    def __init__(self, send: Callable[[RunRequest], None]) -> None:
        self._send = send
        self._numbers = count(1)
        self._pending: dict[int, Deferred[Any]] = {}
        self._failure = ""

    def run[ResultT](self, request: SourceRequest[ResultT]) -> Deferred[ResultT]:
        """Fails with RewindError."""
        if self._failure:
            return fail(RewindError(self._failure))
        number = next(self._numbers)
        result = self._pending[number] = Deferred[Any]().addCallback(from_wire, request.result_type)
        self._send(RunRequest(number, cast(AnyRequest, request)))
        return result

    def on_result(self, event: RequestResult) -> None:
        result = self._pending.pop(event.number)
        if event.error is None:
            result.callback(event.result)
        else:
            result.errback(RewindError(event.error))

    def fail(self, reason: str) -> None:
        """Fails all outstanding and future requests, because the worker has ended."""
        self._failure = reason
        pending, self._pending = self._pending, {}
        for result in pending.values():
            result.errback(RewindError(reason))
