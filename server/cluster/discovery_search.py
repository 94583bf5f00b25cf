"""Peer discovery: searches `cluster.peers` for a cluster to join or found, and answers other servers that do the same.

Invariant: promises and accepted proposals are durable before they are reported.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults

from rewinddb.server.cluster.discovery_protocol import (
    AcceptorState,
    AcceptRequest,
    AdmissionRefused,
    AdmissionRequest,
    Admitted,
    Ballot,
    PeerRequest,
    PeerResponse,
    PeerState,
    PeerStates,
    PrepareRequest,
    Propose,
    RequestAdmission,
    StartAsFounder,
    StateRequest,
    choose_proposal,
    default_name,
    next_step,
)

RestoreAttempt = Callable[[], Awaitable[bool | None]]
"""One attempt to restore a vault: True if data were restored, False if it is empty, None if the attempt failed."""


class DiscoveryIO(Protocol):
    def send(self, name: str, request: PeerRequest) -> Deferred[PeerResponse | None]:
        """Sends a request to the server at `name`. Gives None if it does not respond. Never fails."""

    def store_vote(self, vote: AcceptorState) -> None:
        """Writes the vote to disk."""

    def pause(self) -> Deferred[None]:
        """Waits before the next poll."""

    def say(self, text: str) -> None:
        """Shows a status message to the operator."""

    def new_cluster(self) -> tuple[str, bytes]:
        """Returns a new cluster ID and secret."""


class PeerSearch:
    """One server's search. `peer_state` is its own state, `host` the peer that matches its host name.

    Right after a restart, stale DNS records may lead another server's name to this one. So if `host` is known, no other
    name is accepted as this server's address.
    """

    def __init__(
        self, peer_state: PeerState, io: DiscoveryIO, program: str, features: Iterable[str], host: str = ""
    ) -> None:
        self.peer_state = peer_state
        self._io = io
        self._program = program
        self._features = tuple(features)
        self._host = host
        self._last_message = ""
        self.address = ""
        """The entry of `cluster.peers` that leads to this server, once known."""

    def answer(self, request: PeerRequest) -> PeerResponse:
        """Handles a request from another server or from this one. Propagates errors from storing the vote."""
        vote = self.peer_state.vote
        if isinstance(request, PrepareRequest):
            vote = vote.promise(request.ballot)
        elif isinstance(request, AcceptRequest):
            vote = vote.accept(request.ballot, request.cluster)
        elif isinstance(request, AdmissionRequest):
            return AdmissionRefused(
                "It is starting." if self.peer_state.cluster_id else "It belongs to no cluster yet."
            )
        if vote is not self.peer_state.vote:
            self._io.store_vote(vote)
            self.peer_state = replace(self.peer_state, vote=vote)
        return self.peer_state

    async def run(self, bootstrap: RestoreAttempt | None = None) -> Admitted | None:
        """Returns this server's membership, or None if it must found a cluster with restored data.

        The proposer calls `bootstrap` before it proposes an empty cluster. A restore can take long, so all servers are
        polled again afterwards.
        """
        is_restored: bool | None = None if bootstrap is not None else False
        while True:
            peer_states = await self.poll()
            self.address = self._own_address(peer_states)
            step = next_step(self.peer_state.server_id, self.peer_state.names, peer_states)
            if isinstance(step, StartAsFounder):
                return step.cluster.admission_of(self.peer_state.server_id)
            if isinstance(step, Propose):
                if bootstrap is not None and is_restored is None:
                    is_restored = await bootstrap()
                    continue
                if is_restored:
                    return None
                if await self._propose(step.ballot):
                    continue
            elif isinstance(step, RequestAdmission) and not self.address:
                self.report_once(f"Waiting until {self._host} resolves to this server")
            elif isinstance(step, RequestAdmission):
                if (admitted := await self._request_admission(step.names)) is not None:
                    return admitted
            else:
                self.report_once(step.reason)
            await self._io.pause()

    async def poll(self) -> PeerStates:
        return await self._broadcast(StateRequest())

    async def find_address(self, attempts: int) -> str:
        """Returns the name that leads to this server, or "" if `attempts` polls find none."""
        for _ in range(attempts):
            if address := self._own_address(await self.poll()):
                return address
            await self._io.pause()
        return ""

    def _own_address(self, peer_states: PeerStates) -> str:
        mine = self.peer_state.server_id
        here = [name for name, one in peer_states.items() if one is not None and one.server_id == mine]
        return next((name for name in here if self._host in ("", name)), "")

    async def _propose(self, ballot: Ballot) -> bool:
        """Runs one ballot. Returns whether all servers promised."""
        cluster = choose_proposal(ballot, await self._broadcast(PrepareRequest(ballot)), *self._io.new_cluster())
        if cluster is not None:
            await self._broadcast(AcceptRequest(ballot, cluster))
        return cluster is not None

    async def _request_admission(self, names: Iterable[str]) -> Admitted | None:
        own = self.peer_state
        request = AdmissionRequest(
            own.server_id, default_name(own.name, self.address), self.address, self._program, self._features
        )
        for name in names:
            answer = await self._io.send(name, request)
            if isinstance(answer, Admitted):
                return answer
            if isinstance(answer, AdmissionRefused):
                self.report_once(f"Waiting for {name} to admit this server to its cluster: {answer.reason}")
        return None

    async def _broadcast(self, request: PeerRequest) -> PeerStates:
        names = self.peer_state.names
        responses = await gatherResults([self._io.send(name, request) for name in names], consumeErrors=True)
        return {name: one if isinstance(one, PeerState) else None for name, one in zip(names, responses, strict=True)}

    def report_once(self, text: str) -> None:
        """Shows a status message unless it repeats the last one."""
        if text != self._last_message:
            self._last_message = text
            self._io.say(text)
