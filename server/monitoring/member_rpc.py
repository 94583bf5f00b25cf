"""Requests per-server statistics from the other members when a system table is read.

    requester ──► ASK: number, subject, about        responder ──► TOLD: number, its statistics

All servers are queried in parallel, with a short timeout. A server that has not replied by then is omitted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from rewinddb.reql.env import Env
from rewinddb.reql.responses import DoneCallback, WaitTimeout
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.member_status import CONTROL_PREFIX

REQUEST: Final = CONTROL_PREFIX + b"A"
RESPONSE: Final = CONTROL_PREFIX + b"T"
RPC_TIMEOUT_S: Final = 2.0

CallMembers = Callable[[Any, str, str, Collection[str]], Mapping[str, Any]]
"""(env, subject, about, server IDs) -> the statistics of the servers that replied, by ID."""


def no_members(env: Env, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
    """The `CallMembers` of a standalone server."""
    return {}


class MemberRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request. The requester assigns `number` to match the reply."""

    number: int
    subject: str
    about: str


class MemberResponse(msgspec.Struct, array_like=True, frozen=True):
    """The reply to request `number`."""

    number: int
    figures: Any


_encoder: Final = msgspec.msgpack.Encoder()
_requests: Final = msgspec.msgpack.Decoder(MemberRequest)
_responses: Final = msgspec.msgpack.Decoder(MemberResponse)


class MemberRpc:
    """Sends requests to the other members and answers theirs. One per server."""

    def __init__(self, links: Cluster) -> None:
        self._links = links
        self._subjects: dict[str, Callable[[str], Any]] = {}
        self._pending: dict[int, _PendingCall] = {}
        self._last_request_id = 0
        links.add_handler(REQUEST, self._answer)
        links.add_handler(RESPONSE, self._on_message)

    def publish(self, subject: str, figures: Callable[[str], Any]) -> None:
        """Registers the handler of a subject. `figures(about)` must return a MessagePack-encodable value."""
        self._subjects[subject] = figures

    def ask(self, env: Env, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
        """Implements `CallMembers`. Must run inside a query."""
        members = {member: one.server_id for member, one in self._links.members.items() if one.server_id in server_ids}
        if not members:
            return {}
        self._last_request_id += 1
        number = self._last_request_id
        question = REQUEST + _encoder.encode(MemberRequest(number, subject, about))
        asked = self._pending[number] = _PendingCall(members)

        def begin(done: DoneCallback) -> None:
            asked.done = done
            for member in members:
                if not self._links.send(member, question):
                    asked.skip(member)

        try:
            with suppress(WaitTimeout):
                env.fibers.wait_for(begin, RPC_TIMEOUT_S)
        finally:
            del self._pending[number]
        return asked.told

    def _answer(self, member: int, message: bytes) -> None:
        question = _requests.decode(message[len(REQUEST) :])
        figures = self._subjects.get(question.subject)
        if figures is not None:  # an unknown subject comes from a newer version
            self._links.send(
                member, RESPONSE + _encoder.encode(MemberResponse(question.number, figures(question.about)))
            )

    def _on_message(self, member: int, message: bytes) -> None:
        answer = _responses.decode(message[len(RESPONSE) :])
        asked = self._pending.get(answer.number)
        if asked is not None:
            asked.add_answer(member, answer.figures)


class _PendingCall:
    """One request to several servers. `members` maps member IDs to server IDs."""

    def __init__(self, members: dict[int, str]) -> None:
        self._awaited = members.copy()
        self.told: dict[str, Any] = {}
        self.done: DoneCallback | None = None

    def add_answer(self, member: int, figures: Any) -> None:
        if member in self._awaited:
            self.told[self._awaited[member]] = figures
            self.skip(member)

    def skip(self, member: int) -> None:
        """Stops waiting for a member."""
        del self._awaited[member]
        done = self.done
        if not self._awaited and done is not None:
            self.done = None
            done(None)
