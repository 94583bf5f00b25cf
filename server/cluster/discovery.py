"""Finds the cluster of a server with `cluster.peers` at startup, or founds it together with the other servers.

Only a data directory that has never been written to searches for a cluster; any other keeps its membership.
"""

import logging
import os
import socket
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, Final
from uuid import uuid4

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import Factory, Protocol

from rewinddb.conf.settings import Settings
from rewinddb.consensus.link_protocol import encode_refusal
from rewinddb.consensus.messages import ConfState
from rewinddb.consensus.releases import MEMBER_FEATURES
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.text_files import read_text
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server import VERSION
from rewinddb.server.cluster.discovery_client import REQUEST_ERRORS, RESPONSE_TIMEOUT_S, DiscoveryClient
from rewinddb.server.cluster.discovery_protocol import (
    AcceptorState,
    AdmissionRefused,
    AdmissionRequest,
    ClusterProposal,
    PeerRequest,
    PeerResponse,
    PeerState,
    ReplicaState,
    Wait,
    decode_peer_request,
    default_name,
    encode_peer_message,
    normalize_peers,
)
from rewinddb.server.cluster.discovery_search import PeerSearch
from rewinddb.server.cluster.discovery_state import read_discovery_state, update_discovery_state
from rewinddb.server.cluster.join import server_name
from rewinddb.server.cluster.join_protocol import encode_refusal as refusal
from rewinddb.server.cluster.listener import ClusterPortFactory, DiscoveryEndpoint
from rewinddb.server.cluster.quorum_recovery import FoundNewCluster, JoinNewCluster, ResumeMembership, recovery_step
from rewinddb.server.cluster.sealed_exchange import peer_key
from rewinddb.server.cluster.startup_ports import StartupPorts
from rewinddb.server.host.data_directory import SECRET_BYTES, DataDirectory

log = logging.getLogger("rewinddb.server")

BootstrapAttempt = Callable[[], Coroutine[Any, Any, bool | None]]
"""`discovery_search.RestoreAttempt` as an asyncio coroutine."""

MIN_SECRET_LENGTH: Final = 16
POLL_INTERVAL_S: Final = 0.5
LINGER_S: Final = 3 * POLL_INTERVAL_S  # keeps the port open so that the other survivors see this one too
ADMISSION_TIMEOUT_S: Final = 60.0  # a cluster may have to elect a leader and remove a member before it admits a server
NO_CLUSTER: Final = "This server belongs to no cluster yet."
ADDRESS_ATTEMPTS: Final = 6  # attempts of an existing member to find its own address


def founding_proposal(directory: DataDirectory) -> ClusterProposal | None:
    """Returns the founding proposal of this directory's cluster, if this server was one of several founders."""
    proposal, identity = read_discovery_state(directory).vote.accepted, directory.identity
    if proposal is None or proposal.cluster_id != identity.cluster_id:
        return None
    return proposal if proposal.id_of(identity.server_id) == identity.member_id else None


def read_peer_key(file: str) -> bytes:
    """Derives the shared key from the first line of `cluster.secret_file`. Raises BadSetting."""
    try:
        secret = (read_text(file).splitlines() or [""])[0].strip()
    except OSError as error:
        raise BadSetting(f"cluster.secret_file: {file} cannot be read: {error.strerror}") from error
    if len(secret) < MIN_SECRET_LENGTH:
        raise BadSetting(
            f"cluster.secret_file: the first line of {file} has {len(secret)} characters; allowed: {MIN_SECRET_LENGTH} "
            "or more",
            "Generate one with `openssl rand -hex 24`, and use it on all servers.",
        )
    return peer_key(secret)


def peer_for_hostname(names: tuple[str, ...]) -> str:
    """Returns the entry of `names` that matches this host's name, as in pods and containers, or ""."""
    host = socket.gethostname().partition(".")[0]
    found = [name for name in names if default_name("", name) == host]
    return found[0] if len(found) == 1 else ""


def find_cluster(ports: StartupPorts, directory: DataDirectory, bootstrap: BootstrapAttempt | None = None) -> Settings:
    """Waits until the directory belongs to a cluster and returns the updated settings.

    Raises StartupInterrupted or RewindError.
    """
    settings = ports.settings
    names = normalize_peers(settings.cluster.peers, settings.cluster.port)
    known = settings.cluster.advertise or peer_for_hostname(names)
    address = known or read_discovery_state(directory).address
    if not directory.has_cluster or not (settings.cluster.advertise or address in names):
        PeerDiscovery(ports, directory).find(bootstrap)
        address = known or read_discovery_state(directory).address
    state, proposal = read_discovery_state(directory), founding_proposal(directory)
    earlier = state.listed or ([] if proposal is None else [member.address for member in proposal.members])
    try:
        update_discovery_state(
            directory, listed=tuple(dict.fromkeys((*names, *earlier))), had_flag=settings.cluster.as_new_cluster
        )
    except OSError as error:  # a full disk must not prevent startup, which frees space
        log.warning("could not record the current cluster.peers: %s", error)
    return replace(settings, cluster=replace(settings.cluster, advertise=address)) if address else settings


class PeerDiscovery:
    """Runs a `PeerSearch` with real ports, clocks and files. Implements `DiscoveryIO`."""

    def __init__(self, ports: StartupPorts, directory: DataDirectory) -> None:
        settings, identity = ports.settings, directory.identity
        self._ports = ports
        self._directory = directory
        self.say = ports.say
        self._key = read_peer_key(settings.cluster.secret_file)
        self._client = DiscoveryClient(self._key, settings.cluster.tls)
        self._problems: dict[str, str] = {}
        names, state = normalize_peers(settings.cluster.peers, settings.cluster.port), read_discovery_state(directory)
        peer_state = PeerState(
            identity.server_id,
            server_name(settings) if settings.server.name else "",
            names,
            identity.cluster_id if directory.has_cluster else "",
            state.vote,
            predecessor=state.predecessor,
            bootstraps=bool(settings.bootstrap.vault),
        )
        self._search = PeerSearch(peer_state, self, VERSION, MEMBER_FEATURES, peer_for_hostname(names))

    def find(self, bootstrap: BootstrapAttempt | None) -> None:
        """Finds or founds a cluster, and records this server's address. Raises StartupInterrupted or RewindError."""
        self._ports.run(self._find(bootstrap), self._listener())

    def decide_recovery(
        self, conf: ConfState, raft_term: int, last_index: int, is_flag_new: bool
    ) -> ResumeMembership | FoundNewCluster | JoinNewCluster:
        """Decides what a member with `--as-new-cluster` and this log does. Raises StartupInterrupted or RewindError."""
        replica = ReplicaState(self._directory.identity.member_id, raft_term, last_index, is_recovering=True)
        self._search.peer_state = msgspec.structs.replace(self._search.peer_state, replica=replica)
        return self._ports.run(self._decide_recovery(conf, is_flag_new), self._listener())

    async def _decide_recovery(
        self, conf: ConfState, is_flag_new: bool
    ) -> ResumeMembership | FoundNewCluster | JoinNewCluster:
        search = self._search
        until_s = time.monotonic() + self._ports.settings.cluster.recovery_wait_ms / 1000
        seen: dict[str, PeerState] = {}
        while True:
            has_waited = time.monotonic() >= until_s
            seen |= {name: peer_state for name, peer_state in (await search.poll()).items() if peer_state is not None}
            step = recovery_step(search.peer_state, conf, seen, has_waited, is_flag_new)
            if not isinstance(step, Wait):
                await self._ports.sleep(LINGER_S)
                return step
            search.report_once(step.reason)
            await self.pause()

    async def _find(self, bootstrap: BootstrapAttempt | None) -> None:
        directory, search = self._directory, self._search
        if directory.has_cluster:
            address = await search.find_address(ADDRESS_ATTEMPTS)
            if not address:
                log.warning("no entry of cluster.peers resolves to this server: other servers may not find it")
            update_discovery_state(directory, address=address)
            return
        self.say("Contacting the servers of cluster.peers ...")
        admitted = await search.run(None if bootstrap is None else lambda: self._ports.deferred(bootstrap()))
        if admitted is None:
            directory.adopt_staged()
            directory.rename_server(default_name(search.peer_state.name, search.address))
            update_discovery_state(directory, address=search.address, vote=AcceptorState())
            self.say(f"This server founds the cluster {directory.identity.cluster_id} with the restored data")
            return
        update_discovery_state(directory, address=search.address)
        directory.join(
            admitted.cluster_id, admitted.member_id, admitted.name, admitted.secret, dict(admitted.addresses)
        )
        self.say(f"This server is member {admitted.member_id}, {admitted.name!r}, of the cluster {admitted.cluster_id}")

    # -- the `DiscoveryIO` interface

    def send(self, name: str, request: PeerRequest) -> Deferred[PeerResponse | None]:
        return self._ports.deferred(self._send(name, request))

    def store_vote(self, vote: AcceptorState) -> None:
        update_discovery_state(self._directory, address=self._search.address, vote=vote)

    def pause(self) -> Deferred[None]:
        return self._ports.sleep(POLL_INTERVAL_S)

    def new_cluster(self) -> tuple[str, bytes]:
        return str(uuid4()), os.urandom(SECRET_BYTES)

    async def _send(self, name: str, request: PeerRequest) -> PeerResponse | None:
        timeout_s = ADMISSION_TIMEOUT_S if isinstance(request, AdmissionRequest) else RESPONSE_TIMEOUT_S
        try:
            answer = await self._client.send(name, request, timeout_s)
        except REQUEST_ERRORS as error:
            self._log_problem("no response from", name, str(error) or type(error).__name__)
            return None
        self._problems.pop(name, None)
        return answer

    # -- requests from other servers

    def _listener(self) -> Factory:
        no_token, peers = refusal(NO_CLUSTER), DiscoveryEndpoint(self._key, self._answer)
        refused = partial(self._log_problem, "refused a connection from")
        return ClusterPortFactory(
            _RefusingLinkFactory(), lambda _: succeed(no_token), self._ports.reactor, refused, peers
        )

    def _answer(self, request: bytes) -> Deferred[bytes]:
        try:
            answer = self._search.answer(decode_peer_request(request))
        except UNDECODABLE:
            answer = AdmissionRefused("the servers' versions are incompatible")
        except OSError as error:
            log.error("cannot write to the data directory, so this server cannot join or found a cluster: %s", error)
            answer = AdmissionRefused("it cannot write to its disk")
        return succeed(encode_peer_message(answer))

    def _log_problem(self, what: str, address: str, problem: str) -> None:
        """Logs a problem unless it repeats the last one for that address."""
        if self._problems.get(address) != problem:
            self._problems[address] = problem
            log.info("%s %s: %s", what, address, problem)


class _RefusingLink(Protocol):
    """Refuses cluster links from members that take this server for the previous owner of its address."""

    def dataReceived(self, data: bytes) -> None:
        socket: Any = self.transport
        socket.write(encode_refusal(NO_CLUSTER))
        socket.loseConnection()


class _RefusingLinkFactory(Factory):
    noisy = False
    protocol = _RefusingLink
