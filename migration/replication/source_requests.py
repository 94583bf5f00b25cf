"""Questions about the source that a child process answers (`backup.cut_over.questions`).

One rule: each gets an answer or an error, also if the process ends.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred

from rewinddb.model.errors import RewindError


class SourceRequests:
    """Of one child process. send: a line to it."""

    def __init__(self, send: Callable[[Mapping[str, Any]], None]) -> None:
        self._send = send
        self._numbers = count(1)
        self._asked: dict[int, Deferred[Any]] = {}
        self._failure = ""

    def ask(self, name: str, **fields: Any) -> Deferred[Any]:
        """The answer; fails with RewindError."""
        answer: Deferred[Any] = Deferred()
        if self._failure:
            answer.errback(RewindError(self._failure))
            return answer
        number = next(self._numbers)
        self._asked[number] = answer
        self._send({"question": {"ask": name, "number": number, **fields}})
        return answer

    def answered(self, event: Mapping[str, Any]) -> None:
        """The child process has said so."""
        answer = self._asked.pop(event["number"], None)
        if answer is None:  # it was in the pipe when `fail` was called
            return
        if "error" in event:
            answer.errback(RewindError(event["error"]))
        else:
            answer.callback(event["result"])

    def fail(self, why: str) -> None:
        """The process has ended."""
        self._failure = why
        asked, self._asked = self._asked, {}
        for answer in asked.values():
            answer.errback(RewindError(why))
