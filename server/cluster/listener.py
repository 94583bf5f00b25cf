"""Listens on the cluster port and dispatches connections: member links, token joins and peer discovery.

The first four bytes select the protocol. A connection is closed if it does not send them in time or exceeds the request
size limit.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, connectionDone
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.python.failure import Failure

from rewinddb.consensus.connections import describe_tls_error
from rewinddb.consensus.handshake import MAC_BYTES, AuthenticationFailed, KeyExchange
from rewinddb.consensus.releases import TOO_FAR_APART, is_too_old
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.operating_system.open_files import DESCRIPTORS
from rewinddb.proxy.fibers import Timers
from rewinddb.reql.context.waiting import pause
from rewinddb.server.cluster import join_protocol
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.discovery_protocol import AdmissionRequest
from rewinddb.server.cluster.invitations import STORED_INVITATIONS, InvitationDocument, refusal_reason
from rewinddb.server.cluster.member_queries import insert_member
from rewinddb.server.cluster.sealed_exchange import MAGIC as PEER_MAGIC
from rewinddb.server.cluster.sealed_exchange import WRONG_SECRET, ExchangeServer

log = logging.getLogger("rewinddb.server")

HANDSHAKE_TIMEOUT_S: Final = 5.0
MAX_UNIDENTIFIED: Final = 64
INVITATION_POLL_S: Final = 0.1
INVITATION_ATTEMPTS: Final = 20  # attempts; a new invitation may not have been applied here yet

JoinResponder = Callable[[join_protocol.ReceivedJoinRequest], Deferred[bytes]]


class DiscoveryEndpoint(NamedTuple):
    """Handler for peer discovery. `key` is derived from the shared secret; `answer` must not fail."""

    key: bytes
    answer: Callable[[bytes], Deferred[bytes]]


@dataclass(eq=False, repr=False)
class ClusterPortFactory(Factory):
    """The cluster port's factory, in front of the factory for links.

    Args:
        answer: returns the response to a join request; must not fail.
        log_refusal: called with the address and the error of each failed connection.
    """

    noisy = False

    links: Factory
    answer: JoinResponder
    reactor: Timers
    log_refusal: Callable[[str, str], object] = lambda address, problem: None
    peers: DiscoveryEndpoint | None = None

    def __post_init__(self) -> None:
        self.unidentified = 0

    def buildProtocol(self, addr: Any) -> ClusterPortConnection | None:
        """Accepts a connection unless a connection limit is reached."""
        if self.unidentified >= MAX_UNIDENTIFIED or DESCRIPTORS.refusal(may_use_reserve=True) is not None:
            return None
        return ClusterPortConnection(self, addr)


class ClusterPortConnection(TwistedProtocol):
    """A connection whose protocol is not yet known. Once it is a link, data goes directly to the link."""

    def __init__(self, factory: ClusterPortFactory, addr: Any) -> None:
        self._factory = factory
        self._addr = addr
        self._data = b""
        self._is_unidentified = True
        self._is_request_pending = False
        self._link: Any = None
        self._socket: Any = None
        self._timer: Any = None

    def connectionMade(self) -> None:
        """Starts the timeout for the first bytes."""
        self._socket = self.transport
        self._factory.unidentified += 1
        self._timer = self._factory.reactor.callLater(HANDSHAKE_TIMEOUT_S, self._abort)

    def dataReceived(self, data: bytes) -> None:
        self._data += data
        if len(self._data) >= len(join_protocol.MAGIC):
            if self._data.startswith(join_protocol.MAGIC):
                self._read_join_request()
            elif self._data.startswith(PEER_MAGIC) and (peers := self._factory.peers) is not None:
                receive = partial(self._read_discovery_request, peers, ExchangeServer(KeyExchange(peers.key)))
                self.dataReceived = receive  # type: ignore[method-assign]
                receive(self._data)
            else:
                self._hand_to_link()

    def _hand_to_link(self) -> None:
        self._mark_identified()
        link: Any = self._factory.links.buildProtocol(self._addr)
        data, self._data = self._data, b""
        self._link = link
        link.factory = self._factory.links
        link.makeConnection(self.transport)
        self.dataReceived = link.dataReceived  # type: ignore[method-assign]
        link.dataReceived(data)

    def _read_join_request(self) -> None:
        start = len(join_protocol.MAGIC) + join_protocol.LENGTH.size
        if self._is_request_pending or len(self._data) < start:
            return
        length = join_protocol.LENGTH.unpack_from(self._data, len(join_protocol.MAGIC))[0]
        if length > join_protocol.MAX_BYTES:
            self._abort()
            return
        end = start + length + MAC_BYTES
        if len(self._data) < end:
            return
        self._is_request_pending = True
        data = self._data
        try:
            request = join_protocol.ReceivedJoinRequest(data[start : start + length], data[start + length : end])
        except join_protocol.JoinRefused as error:
            self._respond(join_protocol.encode_refusal(error.message))
            return
        self._mark_identified()
        self._factory.answer(request).addCallback(self._respond)

    def _read_discovery_request(self, peers: DiscoveryEndpoint, peer: ExchangeServer, data: bytes) -> None:
        if self._is_request_pending:
            return
        try:
            self._socket.write(peer.receive(data))
        except AuthenticationFailed:
            self._factory.log_refusal(getattr(self._addr, "host", "?"), WRONG_SECRET)
            self._abort()
            return
        if peer.request is not None:
            self._is_request_pending = True
            self._mark_identified()
            peers.answer(peer.request).addCallback(lambda answer: self._respond(peer.encrypt_response(answer)))

    def _respond(self, answer: bytes) -> None:
        if self._socket is not None:
            self._socket.write(answer)
            self._socket.loseConnection()

    def _mark_identified(self) -> None:
        if self._is_unidentified:
            self._is_unidentified = False
            self._factory.unidentified -= 1
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _abort(self) -> None:
        if self._socket is not None:
            self._socket.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._mark_identified()
        self._socket = None
        if self._link is not None:
            self._link.connectionLost(reason)
        elif problem := describe_tls_error(reason.value):
            self._factory.log_refusal(getattr(self._addr, "host", "?"), problem)


class JoinHandler:
    """Checks join requests against the applied invitations, and has the leader add the member."""

    def __init__(self, cluster: Cluster, secret: bytes, catalog: Catalog, now_ms: Callable[[], int]) -> None:
        """`now_ms` is the log's clock, by which invitations expire."""
        self._cluster = cluster
        self._secret = secret
        self._catalog = catalog
        self._now_ms = now_ms

    def answer(self, request: join_protocol.ReceivedJoinRequest) -> Deferred[bytes]:
        def failed(failure: Failure) -> bytes:
            error = failure.value
            known = isinstance(error, ReqlError | RewindError)
            if not known:
                log.error("unexpected error while handling a join request", exc_info=error)
            reason = getattr(error, "message", "internal error; see that member's log")
            log.warning("refused the join request of server %s: %s", request.payload.server_id[:64], reason)
            return join_protocol.encode_refusal(reason)

        response: Deferred[bytes] = self._cluster.fibers.run_task(lambda: self._admit(request))
        return response.addErrback(failed)

    def _admit(self, request: join_protocol.ReceivedJoinRequest) -> bytes:
        """Runs in a fiber. Raises JoinRefused or the leader's error."""
        payload, cluster = request.payload, self._cluster
        document = self._find(payload.invitation_id)
        reason = refusal_reason(document, request, cluster.cluster_id, self._now_ms())
        if reason or document is None:
            raise join_protocol.JoinRefused(reason)
        if is_too_old(payload.program):
            raise join_protocol.JoinRefused(TOO_FAR_APART)
        membership = add_member(cluster, self._secret, payload, payload.invitation_id)
        return request.grant(KeyExchange(bytes.fromhex(document.key)), membership)

    def _find(self, invitation_id: str) -> InvitationDocument | None:
        for _ in range(INVITATION_ATTEMPTS):
            document = STORED_INVITATIONS.get(self._catalog, invitation_id)
            if document is not None:
                return document
            pause(self._cluster.fibers, INVITATION_POLL_S)
        return None


def add_member(
    cluster: Cluster, secret: bytes, payload: join_protocol.JoinPayload | AdmissionRequest, invitation_id: str
) -> join_protocol.Membership:
    """Adds a member through the leader. Runs in a fiber. Raises the leader's error."""
    about = {"address": payload.address, "version": payload.program, "features": list(payload.features)}
    fields = {"invitation": invitation_id, "server_id": payload.server_id, "name": payload.name, **about}
    row = cluster.run_query(insert_member(fields))["changes"][0]["new_val"]
    addresses = {member.member_id: member.address for member in cluster.members.values()}
    addresses.pop(row["id"], None)
    addresses.setdefault(cluster.member_id, cluster.me.address)
    log.info("server %s joins as member %d", payload.server_id, row["id"])
    return join_protocol.Membership(row["id"], row["name"], secret, addresses)
