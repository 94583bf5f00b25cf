"""Sends short requests to the other members, such as for their statistics when a system table is read.

    requester ──► RPC_REQUEST: ID, subject, about        responder ──► RPC_RESPONSE: ID, its statistics

All servers are queried in parallel, with a short timeout. A server that has not replied by then is omitted.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final, Protocol

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import DoneCallback, Fibers, WaitTimeout
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control

RPC_TIMEOUT_S: Final = 2.0

CallMembers = Callable[[Any, str, str, Collection[str]], Mapping[str, Any]]
"""(env, subject, about, server IDs) -> the statistics of the servers that replied, by ID."""


def no_members(env: Env, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
    """The `CallMembers` of a standalone server."""
    return {}


class Caller(Protocol):
    """A query's `Env`, or a service that calls from a fiber."""

    @property
    def fibers(self) -> Fibers: ...


class MemberRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request. The requester assigns `request_id` to match the reply."""

    request_id: int
    subject: str
    about: str


class MemberResponse(msgspec.Struct, array_like=True, frozen=True):
    request_id: int
    metrics: Any


_encoder: Final = msgspec.msgpack.Encoder()
_requests: Final = msgspec.msgpack.Decoder(MemberRequest)
_responses: Final = msgspec.msgpack.Decoder(MemberResponse)


class MemberRpc:
    """Sends requests to the other members and answers theirs. One per server."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._subjects: dict[str, Callable[[str], Any]] = {}
        self._pending: dict[int, _PendingCall] = {}
        self._last_request_id = 0
        cluster.add_handler(Control.RPC_REQUEST, self._on_request)
        cluster.add_handler(Control.RPC_RESPONSE, self._on_response)

    def publish(self, subject: str, metrics: Callable[[str], Any]) -> None:
        """Registers the handler of a subject. `metrics(about)` returns a MessagePack value, or a Deferred of one."""
        self._subjects[subject] = metrics

    def call(self, env: Caller, subject: str, about: str, server_ids: Collection[str]) -> Mapping[str, Any]:
        """Implements `CallMembers`. Must run in a fiber."""
        members = {
            member: one.server_id for member, one in self._cluster.members.items() if one.server_id in server_ids
        }
        if not members:
            return {}
        self._last_request_id += 1
        request_id = self._last_request_id
        request = Control.RPC_REQUEST + _encoder.encode(MemberRequest(request_id, subject, about))
        pending = self._pending[request_id] = _PendingCall(members)

        def begin(done: DoneCallback) -> None:
            pending.done = done
            for member in members:
                if not self._cluster.send(member, request):
                    pending.skip(member)

        try:
            with suppress(WaitTimeout):
                env.fibers.wait_for(begin, RPC_TIMEOUT_S)
        finally:
            del self._pending[request_id]
        return pending.results

    def _on_request(self, member: int, message: bytes) -> None:
        request = _requests.decode(message[KIND_BYTES:])
        metrics = self._subjects.get(request.subject)
        if metrics is None:  # an unknown subject comes from a newer version
            return

        def respond(result: Any) -> None:
            self._cluster.send(
                member, Control.RPC_RESPONSE + _encoder.encode(MemberResponse(request.request_id, result))
            )

        if isinstance(result := metrics(request.about), Deferred):
            result.addCallback(respond)
        else:
            respond(result)

    def _on_response(self, member: int, message: bytes) -> None:
        response = _responses.decode(message[KIND_BYTES:])
        pending = self._pending.get(response.request_id)
        if pending is not None:
            pending.add_response(member, response.metrics)


class _PendingCall:
    """One request to several servers. `members` maps member IDs to server IDs."""

    def __init__(self, members: dict[int, str]) -> None:
        self._awaited = members.copy()
        self.results: dict[str, Any] = {}
        self.done: DoneCallback | None = None

    def add_response(self, member: int, metrics: Any) -> None:
        if member in self._awaited:
            self.results[self._awaited[member]] = metrics
            self.skip(member)

    def skip(self, member: int) -> None:
        del self._awaited[member]
        done = self.done
        if not self._awaited and done is not None:
            self.done = None
            done(None)
