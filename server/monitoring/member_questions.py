"""Requests per-server statistics from the other members when a system table is read.

    requester ──► ASK: number, subject, about        responder ──► TOLD: number, its statistics

All servers are queried in parallel, with a short timeout. A server that has not replied by then is omitted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from rewinddb.proxy.answers import Done, WaitTimeout
from rewinddb.proxy.reql.env import Env
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.member_status import MARK

ASK: Final = MARK + b"A"
TOLD: Final = MARK + b"T"
PATIENCE_S: Final = 2.0

AskOthers = Callable[[Any, str, str, Collection[str]], Mapping[str, Any]]
"""(env, subject, about, server IDs) -> the statistics of the servers that replied, by ID."""


def nobody(env: Env, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
    """The `AskOthers` of a standalone server."""
    return {}


class MemberQuestion(msgspec.Struct, array_like=True, frozen=True):
    """A request. The requester assigns `number` to match the reply."""

    number: int
    subject: str
    about: str


class MemberAnswer(msgspec.Struct, array_like=True, frozen=True):
    """The reply to request `number`."""

    number: int
    figures: Any


_encoder: Final = msgspec.msgpack.Encoder()
_questions: Final = msgspec.msgpack.Decoder(MemberQuestion)
_answers: Final = msgspec.msgpack.Decoder(MemberAnswer)


class MemberQuestions:
    """Sends requests to the other members and answers theirs. One per server."""

    def __init__(self, links: Cluster) -> None:
        self._links = links
        self._subjects: dict[str, Callable[[str], Any]] = {}
        self._asked: dict[int, _Round] = {}
        self._numbers = 0
        links.add_handler(ASK, self._answer)
        links.add_handler(TOLD, self._on_message)

    def publish(self, subject: str, figures: Callable[[str], Any]) -> None:
        """Registers the handler of a subject. `figures(about)` must return a MessagePack-encodable value."""
        self._subjects[subject] = figures

    def ask(self, env: Env, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
        """Implements `AskOthers`. Must run inside a query."""
        members = {member: one.server_id for member, one in self._links.members.items() if one.server_id in server_ids}
        if not members:
            return {}
        self._numbers += 1
        number = self._numbers
        question = ASK + _encoder.encode(MemberQuestion(number, subject, about))
        asked = self._asked[number] = _Round(members)

        def begin(done: Done) -> None:
            asked.done = done
            for member in members:
                if not self._links.send(member, question):
                    asked.leave_out(member)

        try:
            with suppress(WaitTimeout):
                env.fibers.wait_for(begin, PATIENCE_S)
        finally:
            del self._asked[number]
        return asked.told

    def _answer(self, member: int, message: bytes) -> None:
        question = _questions.decode(message[len(ASK) :])
        figures = self._subjects.get(question.subject)
        if figures is not None:  # an unknown subject comes from a newer version
            self._links.send(member, TOLD + _encoder.encode(MemberAnswer(question.number, figures(question.about))))

    def _on_message(self, member: int, message: bytes) -> None:
        answer = _answers.decode(message[len(TOLD) :])
        asked = self._asked.get(answer.number)
        if asked is not None:
            asked.add_answer(member, answer.figures)


class _Round:
    """One request to several servers. `members` maps member IDs to server IDs."""

    def __init__(self, members: dict[int, str]) -> None:
        self._silent = members.copy()
        self.told: dict[str, Any] = {}
        self.done: Done | None = None

    def add_answer(self, member: int, figures: Any) -> None:
        if member in self._silent:
            self.told[self._silent[member]] = figures
            self.leave_out(member)

    def leave_out(self, member: int) -> None:
        """Stops waiting for a member."""
        del self._silent[member]
        done = self.done
        if not self._silent and done is not None:
            self.done = None
            done(None)
