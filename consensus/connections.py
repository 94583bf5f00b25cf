"""Twisted protocols for the one-way connections between servers: the dialer sends and the listener receives.

This is the only module of the package that uses a socket; `link_protocol` implements the handshake. Sending never
blocks: data that the socket cannot accept is buffered up to a limit and dropped beyond it.
"""

import logging
import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from rewinddb.consensus.catch_up_compression import decompress
from rewinddb.consensus.catch_up_limiter import LatencyTotals
from rewinddb.consensus.link_protocol import (
    NONCE_BYTES,
    Admit,
    Channel,
    Dismissed,
    Hello,
    LinkBroken,
    LinkHandshake,
    LinkIdentity,
    LinkLimits,
    LinkRefused,
    OtherCluster,
    Peer,
    SlicedFrame,
    process_of,
)
from rewinddb.consensus.messages import LOCAL_KINDS, STORAGE, BadMessage, Kind, Message, decode_message
from rewinddb.consensus.ports import Reactor
from rewinddb.consensus.snapshot_transfer import (
    SnapshotReceiver,
    SnapshotSender,
    SnapshotStore,
    decode_transfer_message,
)
from rewinddb.model.tls_signs import is_tls, tls_reasons

_log = logging.getLogger("rewinddb.consensus")

SLICE_BYTES: Final = 128 << 10
"""Larger frames are authenticated and written in slices of this size (0.05 ms each), yielding between slices."""

CONGESTED_BYTES: Final = 1 << 20
"""Forwarded queries wait while this much is queued, so that they hardly delay Raft's messages."""

CLOSED_BY_PEER: Final = "the peer closed the connection or stopped"  # a stop and a kill are indistinguishable

NO_TLS_BANNER: Final = b"This port does not use TLS.\n"
"""Sent to a TLS client, so that its OpenSSL reports a protocol mismatch."""
CLOSED_BEFORE_HANDSHAKE: Final = (
    "the peer closed the connection before the handshake: check that `cluster.tls` is set on both or neither"
)
LOCAL_TLS_MISSING: Final = "the peer uses TLS and this server does not: set `cluster.tls` on all servers, or on none"
PEER_TLS_MISSING: Final = "this server uses TLS and the peer does not: set `cluster.tls` on all servers, or on none"
_NOT_TLS: Final = frozenset({"wrong version number", "record layer failure", "packet length too long"})
"""OpenSSL's error reasons for non-TLS input."""

RAFT_CHANNEL: Final = Channel.RAFT  # a lookup on an enum costs as much as a call
QUERY_CHANNEL: Final = Channel.QUERIES

_FORWARDED_KINDS: Final = frozenset({Kind.PROPOSE, Kind.READ_INDEX, Kind.TRANSFER})
"""Message kinds that a follower forwards, so their sender may differ from the connected peer."""


class Dialer(Protocol):
    """Receives the outcome of a connection attempt."""

    def buildProtocol(self, addr: object) -> TwistedProtocol | None: ...
    def on_connect_failed(self, problem: str) -> None: ...


class NetworkReactor(Reactor, Protocol):
    """The timers and the network that the links use."""

    def repeat(self, interval_s: float, call: Callable[[], object]) -> Any:
        """Like `callLater`, but again and again."""

    def connect(self, host: str, port: int, dialer: Dialer, tls: Any, timeout_s: float) -> Any:
        """Starts a connection attempt, and returns an object whose `cancel` ends it."""


class MessageReceiver(Protocol):
    """The node that the links serve (`consensus.node.Node`)."""

    def on_message(self, message: Message) -> None: ...
    def report_unreachable(self, member: int) -> None: ...
    def report_snapshot(self, member: int, delivered: bool) -> None: ...
    def can_wait_for(self, member: int) -> bool:
        """Whether catch-up of a lagging member may be throttled in favour of other work."""

    def latency_totals(self) -> LatencyTotals:
        """This server's latency samples so far. Called once per burst of a catch-up."""


@dataclass(slots=True)
class LinkStatus:
    member_id: int
    address: str
    is_up: bool = False
    problem: str = ""
    dropped: int = 0
    sent_bytes: int = 0
    snapshot: tuple[int, int] | None = None
    """(bytes received, total bytes) of the snapshot being transferred."""


class LinkManager(Protocol):
    """The interface of `peers.PeerLinks` used by connections."""

    identity: LinkIdentity
    limits: LinkLimits
    reactor: NetworkReactor
    contents: SnapshotStore
    unauthenticated: set[IncomingConnection]
    incoming: dict[int, IncomingConnection]
    admit: Admit
    soon: Callable[[Callable[[], None]], object]
    on_query: Callable[[int, bytes], None]
    on_incoming_lost: Callable[[int], None]
    on_other_cluster: Callable[[Hello], None]
    on_dismissed: Callable[[str], None]

    @property
    def member(self) -> MessageReceiver: ...
    def is_connected_from(self, hello: Hello) -> bool: ...
    def on_peer_connected(self, member_id: int) -> None: ...
    def log_refusal(self, address: str, problem: str) -> None: ...


class OutgoingLink(Protocol):
    """The interface of `peers.PeerLink` used by an outgoing connection."""

    member_id: int
    snapshot_sender: SnapshotSender

    @property
    def links(self) -> LinkManager: ...
    def on_connected(self, connection: OutgoingConnection) -> None: ...
    def on_disconnected(self, problem: str) -> None: ...
    def tick(self) -> None: ...


def describe_tls_error(error: BaseException | None) -> str:
    """Describes the TLS error that ended a connection. Returns an empty string for other errors."""
    if not type(error).__module__.startswith("OpenSSL"):
        return ""
    reasons = tls_reasons(error)
    return (
        PEER_TLS_MISSING if _NOT_TLS.intersection(reasons) else f"TLS failed: {', '.join(reasons) or 'no reason given'}"
    )


class PeerConnection(TwistedProtocol):
    """Base class of both directions. Runs the handshake, and closes on a timeout or malformed data."""

    def __init__(self, links: LinkManager, dialed_member: int) -> None:
        self._links = links
        self._limits = links.limits
        self._reactor = links.reactor
        self._handshake = LinkHandshake(
            links.identity,
            os.urandom(NONCE_BYTES),
            dialed_member=dialed_member,
            admit=links.admit,
            is_connected=links.is_connected_from,
            max_bytes=links.limits.frame_bytes,
        )
        self._socket: Any = None
        self._last_received_s = links.reactor.seconds()
        """When data was last received, or queued data last made progress."""
        self._seen_received_s: float | None = None  # its value at the last ping
        self._silent_pings = 0
        self._timer: Any = None
        self._send_queue: deque[tuple[Channel, bytes]] = deque()
        self.queued_bytes = 0
        self.on_drained: Callable[[], None] | None = None
        """Called once, when the link is no longer congested."""
        self._sliced: SlicedFrame | None = None
        """The large frame being sent, ahead of all queued frames."""
        self._is_send_scheduled = False
        self._is_paused = False
        self._has_received = False
        self.problem = ""
        self.sent_bytes = 0

    @property
    def peer(self) -> Peer | None:
        """The remote server, once authenticated."""
        return self._handshake.peer

    def connectionMade(self) -> None:
        """Starts the handshake and its timeout."""
        self._socket = self.transport
        self._socket.registerProducer(self, streaming=True)
        self._timer = self._reactor.callLater(self._limits.handshake_timeout_s, self.abort, "the handshake timed out")
        self._write(self._handshake.begin())

    def dataReceived(self, data: bytes) -> None:
        self._last_received_s = self._reactor.seconds()
        if self._handshake.peer is None:
            self._receive_handshake(data)
            return
        try:
            for channel, payload in self._handshake.incoming.feed(data):
                self._receive(channel, payload)
        except (LinkBroken, BadMessage) as error:
            self.abort(error.message)

    def _receive_handshake(self, data: bytes) -> None:
        """Also handles the frames that arrive together with the end of the handshake."""
        was_unidentified = True
        if not self._has_received and is_tls(data):
            self.problem = LOCAL_TLS_MISSING
            self._socket.write(NO_TLS_BANNER)
            self._socket.loseConnection()
            return
        self._has_received = True
        try:
            for channel, payload in self._handshake.receive(data, self._write):
                if was_unidentified:
                    was_unidentified = False
                    self._finish_handshake()
                self._receive(channel, payload)
            if was_unidentified and self.peer is not None:
                self._finish_handshake()
        except LinkRefused as refusal:
            self.problem = refusal.message
            self.on_refused(refusal)
            self._socket.loseConnection()
        except (LinkBroken, BadMessage) as error:
            self.abort(error.message)

    def _finish_handshake(self) -> None:
        if self._timer.active():
            self._timer.cancel()
        self._timer = self._reactor.repeat(self._limits.ping_interval_s, self._ping)
        self.on_authenticated()

    def _ping(self) -> None:
        """Counts silence in calls, because the time that this process was stalled says nothing about its peer."""
        self._silent_pings = self._silent_pings + 1 if self._last_received_s == self._seen_received_s else 0
        self._seen_received_s = self._last_received_s
        if self._silent_pings * self._limits.ping_interval_s >= self._limits.ping_timeout_s:
            self.abort("the peer stopped responding")
        else:
            self.ping()

    def abort(self, problem: str) -> None:
        self.problem = self.problem or problem
        self.transport.abortConnection()  # type: ignore[union-attr]

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._send_queue.clear()
        self._sliced = self.on_drained = None
        self.queued_bytes = 0
        self.problem = self.problem or describe_tls_error(reason.value)
        closed = CLOSED_BY_PEER if self._has_received else CLOSED_BEFORE_HANDSHAKE
        self.on_closed(self.problem or (reason.getErrorMessage() if getattr(reason.value, "args", ()) else closed))

    # -- non-blocking writes

    def send(self, channel: Channel, payload: bytes) -> bool:
        """Sends a frame. Returns False if it was dropped because it is too large or the buffer is full."""
        size = len(payload)
        if size > self._limits.frame_bytes:
            _log.error("dropped a frame of %d bytes, which exceeds the limit of %d", size, self._limits.frame_bytes)
            return False
        # The direct write is only for an idle link. It would otherwise overtake queued frames, or land between the
        # slices of a large one.
        if size <= SLICE_BYTES and self._sliced is None and not self._send_queue and not self._is_paused:
            self._write(self._handshake.outgoing.pack(channel, payload))
            return True
        if channel is Channel.PING:
            # Behind a long queue, a ping would time out on a healthy link. It can go first, because a frame gets its
            # sequence number only when it leaves the queue.
            self._send_queue.appendleft((channel, payload))
        elif self.queued_bytes and self.queued_bytes + size > self._limits.buffer_bytes:
            return False
        else:
            self._send_queue.append((channel, payload))
        self.queued_bytes += size
        self._schedule_send()
        return True

    def _write(self, data: bytes) -> None:
        """Every byte leaves here. The Raft node is a caller, and would take an exception for a broken invariant."""
        if data:
            self.sent_bytes += len(data)
            try:
                self._socket.write(data)
            except Exception as error:
                _log.exception("closing a link after a failed write")
                self.abort(f"a write failed: {error}")

    def _schedule_send(self) -> None:
        if not self._is_send_scheduled:
            self._is_send_scheduled = True
            self._links.soon(self._send_queued)

    def _send_queued(self) -> None:
        """Sends queued frames, up to and including the next slice of a large frame."""
        self._is_send_scheduled = False
        while self._sliced is None and self._send_queue and not self._is_paused:
            channel, payload = self._send_queue.popleft()
            if len(payload) > SLICE_BYTES:
                self._sliced = self._handshake.outgoing.begin(channel, payload)
            else:
                self.queued_bytes -= len(payload)
                self._write(self._handshake.outgoing.pack(channel, payload))
        if self._sliced is not None and not self._is_paused:
            self._send_slice(self._sliced)
        if self.on_drained is not None and self.queued_bytes < CONGESTED_BYTES:
            call, self.on_drained = self.on_drained, None
            call()

    def _send_slice(self, frame: SlicedFrame) -> None:
        self._last_received_s = self._reactor.seconds()  # the socket of a dead peer soon accepts no more
        self._write(frame.step(SLICE_BYTES))
        if frame.is_complete:
            self._sliced = None
            self.queued_bytes -= frame.size
        if self._sliced is not None or self._send_queue:
            self._schedule_send()

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        self._last_received_s = self._reactor.seconds()
        if self._sliced is not None or self._send_queue:
            self._schedule_send()

    def stopProducing(self) -> None:
        self._is_paused = True

    # -- hooks for the two directions

    def on_authenticated(self) -> None:
        raise NotImplementedError

    def on_refused(self, refusal: LinkRefused) -> None:
        """Called when either side refuses the link."""

    def ping(self) -> None:
        """Called periodically to keep the connection alive."""
        raise NotImplementedError

    def _receive(self, channel: Channel, payload: bytes) -> None:
        raise NotImplementedError

    def on_closed(self, problem: str) -> None:
        raise NotImplementedError


class OutgoingConnection(PeerConnection):
    """A connection opened by this server. It receives only pongs and snapshot transfer replies."""

    def __init__(self, link: OutgoingLink) -> None:
        super().__init__(link.links, link.member_id)
        self._link = link
        self._is_ping_outstanding = False

    def on_authenticated(self) -> None:
        self._link.on_connected(self)

    def on_refused(self, refusal: LinkRefused) -> None:
        if isinstance(refusal, Dismissed):
            self._links.on_dismissed(refusal.message)

    def ping(self) -> None:
        self._link.tick()
        if not self._is_ping_outstanding:
            self._is_ping_outstanding = True
            self.send(Channel.PING, b"")

    def _receive(self, channel: Channel, payload: bytes) -> None:
        if channel is Channel.PONG:
            self._is_ping_outstanding = False
        elif channel is Channel.SNAPSHOT:
            self._link.snapshot_sender.on_reply(decode_transfer_message(payload), self._reactor.seconds())

    def on_closed(self, problem: str) -> None:
        self._link.on_disconnected(problem)


class IncomingConnection(PeerConnection):
    """A connection opened by another server, on which this one receives."""

    _receiver: SnapshotReceiver | None = None
    _last_pong_s = 0.0

    def connectionMade(self) -> None:
        self._links.unauthenticated.add(self)
        if len(self._links.unauthenticated) > self._limits.unauthenticated:
            self.abort("too many unauthenticated connections")
            return
        super().connectionMade()

    def on_authenticated(self) -> None:
        links = self._links
        links.unauthenticated.discard(self)
        self._last_pong_s = self._last_received_s
        peer = self.peer
        assert peer is not None
        self._member_id, self._on_message = peer.member_id, links.member.on_message
        self._receiver = SnapshotReceiver(
            links.contents, self._send_transfer_reply, links.member.on_message, links.limits.snapshot_bytes
        )
        before = links.incoming.get(peer.member_id)
        links.incoming[peer.member_id] = self
        if before is not None:
            before.abort("replaced by a new connection from the member")
            links.on_incoming_lost(peer.member_id)
        links.on_peer_connected(peer.member_id)

    def on_refused(self, refusal: LinkRefused) -> None:
        if isinstance(refusal, OtherCluster):
            self._links.on_other_cluster(refusal.hello)

    def is_from_other_process(self, hello: Hello) -> bool:
        """Whether this connection is from a different process than `hello`, and that process is still pinging."""
        mine = self._handshake.hello
        is_other = mine is not None and process_of(mine) != process_of(hello)
        # After a power failure, the old connection stays open here, but is silent, so the restarted member may replace
        # it. A running original keeps pinging, so a copy of its data directory is refused.
        return is_other and self._reactor.seconds() - self._last_received_s < 2 * self._limits.ping_interval_s

    def _send_transfer_reply(self, data: bytes) -> None:
        if self.connected:
            self.send(Channel.SNAPSHOT, data)

    def ping(self) -> None:
        """Reports progress if data arrives without a ping, which on a slow network waits in the socket's buffer."""
        if self._last_received_s - self._last_pong_s > self._limits.ping_interval_s:
            self._send_pong(b"")

    def _send_pong(self, payload: bytes) -> None:
        self._last_pong_s = self._last_received_s
        self.send(Channel.PONG, payload)

    def _receive(self, channel: Channel, payload: bytes) -> None:
        if channel is RAFT_CHANNEL:
            self._on_message(self._check_sender(decode_message(payload)))
        elif channel is QUERY_CHANNEL:
            self._links.on_query(self._member_id, payload)
        elif channel is Channel.PING:
            self._send_pong(payload)
        elif channel is Channel.COMPRESSED_RAFT:
            self._receive(RAFT_CHANNEL, decompress(payload))
        elif channel is Channel.SNAPSHOT:
            transfer_message = decode_transfer_message(payload)
            message = getattr(transfer_message, "message", None)
            if message is not None:
                self._check_sender(message)
            assert self._receiver is not None
            self._receiver.on_transfer_message(transfer_message)

    def _check_sender(self, message: Message) -> Message:
        """Returns `message` if this peer may send it to this server. Raises `LinkBroken` otherwise."""
        own, peer = self._links.identity.member_id, self._member_id
        is_own = message.sender == peer or (message.kind in _FORWARDED_KINDS and message.sender != STORAGE)
        if message.to != own or not is_own or message.kind in LOCAL_KINDS:
            raise LinkBroken(f"Member {peer} may not send a {message.kind.name} from {message.sender} to {message.to}.")
        return message

    def on_closed(self, problem: str) -> None:
        links = self._links
        links.unauthenticated.discard(self)
        if self._receiver is not None:
            self._receiver.close()
        peer = self.peer
        # A replaced connection closes after the new one has been registered, and must not remove that.
        if peer is not None and links.incoming.get(peer.member_id) is self:
            del links.incoming[peer.member_id]
            _log.info("the link from member %d was closed: %s", peer.member_id, problem)
            links.on_incoming_lost(peer.member_id)
        elif peer is None and self.problem:
            transport: Any = self.transport
            links.log_refusal(getattr(transport.getPeer(), "host", "?"), problem)
