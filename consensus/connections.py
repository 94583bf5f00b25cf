"""Twisted protocols for the one-way connections between servers: the dialer sends and the listener receives.

This is the only module of the package that uses a socket; `links.Greeting` implements the handshake. Sending never
blocks: data that the socket cannot accept is buffered up to a limit and dropped beyond it.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from rewinddb.consensus.links import (
    NONCE_BYTES,
    Admit,
    Channel,
    Dismissed,
    Greeting,
    Hello,
    Identity,
    LinkBroken,
    LinkLimits,
    LinkRefused,
    OtherCluster,
    Peer,
    SlicedFrame,
    process_of,
)
from rewinddb.consensus.messages import LOCAL_KINDS, STORAGE, BadMessage, Kind, Message, decode_message
from rewinddb.consensus.ports import Reactor
from rewinddb.consensus.snapshot_transfer import Receiver, Shipper, SnapshotStore, decode_transfer_message

_log = logging.getLogger("rewinddb.consensus")

SLICE_BYTES: Final = 128 << 10
"""Larger frames are authenticated and written in slices of this size (0.05 ms each), yielding between slices."""

ENDED: Final = "the other server ended it, or is gone"  # a stop and a kill are indistinguishable

PLAIN: Final = b"This port speaks no TLS.\n"
"""Sent to a TLS client, so that its OpenSSL reports a protocol mismatch."""
SILENT: Final = "the other server ended it before it said anything: `cluster.tls` may be set on one of both only"
NO_TLS_HERE: Final = "the other server speaks TLS and this one does not: set `cluster.tls` on all servers, or on none"
NO_TLS_THERE: Final = "this server speaks TLS and the other one does not: set `cluster.tls` on all servers, or on none"
_NOT_TLS: Final = frozenset({"wrong version number", "record layer failure", "packet length too long"})
"""OpenSSL's error reasons for non-TLS input."""

_PASSED_ON: Final = frozenset({Kind.PROPOSE, Kind.READ_INDEX, Kind.TRANSFER})
"""Message kinds that a follower forwards, so their sender may differ from the connected peer."""


class NetworkReactor(Reactor, Protocol):
    """The subset of the Twisted reactor used by the transport."""

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float) -> Any: ...
    def connectSSL(self, host: str, port: int, factory: Any, contextFactory: Any, timeout: float) -> Any: ...
    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any: ...
    def listenSSL(
        self, port: int, factory: Any, contextFactory: Any, backlog: int = 50, interface: str = ""
    ) -> Any: ...


class MessageReceiver(Protocol):
    """The node that the links serve (`consensus.node.Node`)."""

    def on_message(self, message: Message) -> None: ...
    def report_unreachable(self, member: int) -> None: ...
    def report_snapshot(self, member: int, delivered: bool) -> None: ...
    def can_wait_for(self, member: int) -> bool:
        """Whether catch-up of a lagging member may be throttled in favour of other work."""


@dataclass(slots=True)
class LinkStatus:
    """The status of a link, for monitoring."""

    member_id: int
    address: str
    is_up: bool = False
    problem: str = ""
    dropped: int = 0
    sent_bytes: int = 0
    snapshot: tuple[int, int] | None = None
    """(bytes received, total bytes) of the snapshot being transferred."""


class Links(Protocol):
    """The interface of `peers.PeerLinks` used by connections."""

    identity: Identity
    limits: LinkLimits
    reactor: NetworkReactor
    contents: SnapshotStore
    unidentified: set[Incoming]
    incoming: dict[int, Incoming]
    admit: Admit
    soon: Callable[[Callable[[], None]], object]
    on_query: Callable[[int, bytes], None]
    on_incoming_lost: Callable[[int], None]
    on_other_cluster: Callable[[Hello], None]
    on_dismissed: Callable[[str], None]

    @property
    def member(self) -> MessageReceiver: ...
    def is_connected_from(self, hello: Hello) -> bool: ...
    def called_by(self, member_id: int) -> None: ...
    def note_refusal(self, address: str, problem: str) -> None: ...


class Caller(Protocol):
    """The interface of `peers.Link` used by an outgoing connection."""

    member_id: int
    status: LinkStatus
    shipper: Shipper

    @property
    def links(self) -> Links: ...
    def up(self, connection: Outgoing) -> None: ...
    def down(self, problem: str) -> None: ...
    def tick(self) -> None: ...


def is_tls(data: bytes) -> bool:
    """Whether `data` starts like a TLS record. A handshake frame is too short to have such a length prefix."""
    return len(data) >= 2 and 20 <= data[0] <= 23 and data[1] == 3


def tls_problem(error: BaseException | None) -> str:
    """Describes the TLS error that ended a connection. Returns an empty string for other errors."""
    if not type(error).__module__.startswith("OpenSSL"):
        return ""
    reasons = [reason for *_, reason in error.args[0]] if error is not None and error.args else []
    return (
        NO_TLS_THERE if _NOT_TLS.intersection(reasons) else f"TLS failed: {', '.join(reasons) or 'it gives no reason'}"
    )


class Connection(TwistedProtocol):
    """Base class of both directions. Runs the handshake, and closes on a timeout or malformed data."""

    def __init__(self, links: Links, dials: int) -> None:
        self._links = links
        self._limits = links.limits
        self._reactor = links.reactor
        self._greeting = Greeting(
            links.identity,
            os.urandom(NONCE_BYTES),
            dials=dials,
            admit=links.admit,
            is_there=links.is_connected_from,
            max_bytes=links.limits.frame_bytes,
        )
        self._socket: Any = None
        self._last_received_s = links.reactor.seconds()
        """When data was last received or the socket last became writable."""
        self._timer: Any = None
        self._waiting: deque[tuple[Channel, bytes]] = deque()
        self.waiting_bytes = 0
        self._sliced: SlicedFrame | None = None
        """The large frame being sent, ahead of all queued frames."""
        self._is_step_due = False
        self._is_paused = False
        self._has_heard = False
        self.problem = ""
        self.sent_bytes = 0

    @property
    def peer(self) -> Peer | None:
        """The remote server, once authenticated."""
        return self._greeting.peer

    def connectionMade(self) -> None:
        """Starts the handshake and its timeout."""
        self._socket = self.transport
        self._socket.setTcpNoDelay(True)
        self._socket.registerProducer(self, True)
        self._timer = self._reactor.callLater(self._limits.greeting_s, self._greeting_is_late)
        self._write(self._greeting.begin())

    def _greeting_is_late(self) -> None:
        self.end("it did not greet in time")

    def dataReceived(self, data: bytes) -> None:
        self._last_received_s = self._reactor.seconds()
        was_unidentified = self.peer is None
        if not self._has_heard and is_tls(data):
            self.problem = NO_TLS_HERE
            self._socket.write(PLAIN)
            self._socket.loseConnection()
            return
        self._has_heard = True
        try:
            for channel, payload in self._greeting.receive(data, self._write):
                if was_unidentified:
                    was_unidentified = False
                    self._greeted()
                self._receive(channel, payload)
            if was_unidentified and self.peer is not None:
                self._greeted()
        except LinkRefused as refusal:
            self.problem = refusal.message
            self.refused(refusal)
            self._socket.loseConnection()
        except (LinkBroken, BadMessage) as error:
            self.end(error.message)

    def _greeted(self) -> None:
        if self._timer.active():
            self._timer.cancel()
        self._timer = self._reactor.callLater(self._limits.ping_s, self._ping)
        self.greeted()

    def _ping(self) -> None:
        self._timer = self._reactor.callLater(self._limits.ping_s, self._ping)
        if self._reactor.seconds() - self._last_received_s > self._limits.silence_s:
            self.end("it was silent for too long")
        else:
            self.ping()

    def end(self, problem: str) -> None:
        """Aborts the connection and records the reason."""
        self.problem = self.problem or problem
        self.transport.abortConnection()  # type: ignore[union-attr]

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._waiting.clear()
        self._sliced = None
        self.waiting_bytes = 0
        self.problem = self.problem or tls_problem(reason.value)
        why = reason.getErrorMessage() if getattr(reason.value, "args", ()) else ENDED if self._has_heard else SILENT
        self.gone(self.problem or why)

    # -- non-blocking writes

    def send(self, channel: Channel, payload: bytes) -> bool:
        """Sends a frame. Returns False if it was dropped because it is too large or the buffer is full."""
        size = len(payload)
        if size > self._limits.frame_bytes:
            _log.error("a frame of %d bytes is above the limit of %d", size, self._limits.frame_bytes)
            return False
        if size <= SLICE_BYTES and self._sliced is None and not self._waiting and not self._is_paused:
            self._write(self._greeting.outgoing.pack(channel, payload))
            return True
        if self.waiting_bytes and self.waiting_bytes + size > self._limits.buffer_bytes:
            return False
        self._waiting.append((channel, payload))
        self.waiting_bytes += size
        self._step_soon()
        return True

    def _write(self, data: bytes) -> None:
        if data:
            self.sent_bytes += len(data)
            self._socket.write(data)

    def _step_soon(self) -> None:
        if not self._is_step_due:
            self._is_step_due = True
            self._links.soon(self._step)

    def _step(self) -> None:
        """Sends queued frames, up to and including the next slice of a large frame."""
        self._is_step_due = False
        while self._sliced is None and self._waiting and not self._is_paused:
            channel, payload = self._waiting.popleft()
            if len(payload) > SLICE_BYTES:
                self._sliced = self._greeting.outgoing.begin(channel, payload)
            else:
                self.waiting_bytes -= len(payload)
                self._write(self._greeting.outgoing.pack(channel, payload))
        frame = self._sliced
        if frame is None or self._is_paused:
            return
        part = frame.step(SLICE_BYTES)
        self._write(part)
        if frame.is_given_out:
            self._sliced = None
            self.waiting_bytes -= frame.size
        if self._sliced is not None or self._waiting:
            self._step_soon()

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        self._last_received_s = self._reactor.seconds()
        if self._sliced is not None or self._waiting:
            self._step_soon()

    def stopProducing(self) -> None:
        self._is_paused = True

    # -- hooks for the two directions

    def greeted(self) -> None:
        """Called once the peer is authenticated."""
        raise AssertionError("each side does this in its own way")

    def refused(self, refusal: LinkRefused) -> None:
        """Called when either side refuses the link."""

    def ping(self) -> None:
        """Called periodically to keep the connection alive."""
        raise AssertionError("each side does this in its own way")

    def _receive(self, channel: Channel, payload: bytes) -> None:
        raise AssertionError("each side does this in its own way")

    def gone(self, problem: str) -> None:
        """Called when the connection has closed."""
        raise AssertionError("each side does this in its own way")


class Outgoing(Connection):
    """A connection opened by this server. It receives only pongs and snapshot transfer replies."""

    def __init__(self, link: Caller) -> None:
        super().__init__(link.links, link.member_id)
        self._link = link
        self._has_pinged = False  # a ping is outstanding

    def greeted(self) -> None:
        self._link.up(self)

    def refused(self, refusal: LinkRefused) -> None:
        if isinstance(refusal, Dismissed):
            self._links.on_dismissed(refusal.message)

    def ping(self) -> None:
        self._link.tick()
        if not self._has_pinged:
            self._has_pinged = True
            self.send(Channel.PING, b"")

    def _receive(self, channel: Channel, payload: bytes) -> None:
        if channel is Channel.PONG:
            self._has_pinged = False
        elif channel is Channel.SHIPPING:
            self._link.shipper.on_reply(decode_transfer_message(payload), self._reactor.seconds())

    def gone(self, problem: str) -> None:
        self._link.down(problem)


class Incoming(Connection):
    """A connection opened by another server, on which this one receives."""

    _receiver: Receiver | None = None

    def connectionMade(self) -> None:
        self._links.unidentified.add(self)
        if len(self._links.unidentified) > self._limits.unidentified:
            self.end("too many connections wait to be greeted")
            return
        super().connectionMade()

    def greeted(self) -> None:
        links = self._links
        links.unidentified.discard(self)
        peer = self._peer()
        self._receiver = Receiver(links.contents, self._answer, links.member.on_message, links.limits.snapshot_bytes)
        before = links.incoming.get(peer.member_id)
        links.incoming[peer.member_id] = self
        if before is not None:
            before.end("the member called again")
            links.on_incoming_lost(peer.member_id)
        links.called_by(peer.member_id)

    def refused(self, refusal: LinkRefused) -> None:
        if isinstance(refusal, OtherCluster):
            self._links.on_other_cluster(refusal.hello)

    def is_other_than(self, hello: Hello) -> bool:
        """Whether this connection is from a different process than `hello`, and that process is still pinging."""
        mine = self._greeting.hello
        is_other = mine is not None and process_of(mine) != process_of(hello)
        return is_other and self._reactor.seconds() - self._last_received_s < 2 * self._limits.ping_s

    def _peer(self) -> Peer:
        assert self.peer is not None
        return self.peer

    def _answer(self, data: bytes) -> None:
        if self.connected:
            self.send(Channel.SHIPPING, data)

    def ping(self) -> None:
        """Does nothing: only the dialer pings."""

    def _receive(self, channel: Channel, payload: bytes) -> None:
        if channel is Channel.RAFT:
            self._links.member.on_message(self._checked(decode_message(payload)))
        elif channel is Channel.PING:
            self.send(Channel.PONG, payload)
        elif channel is Channel.QUERIES:
            self._links.on_query(self._peer().member_id, payload)
        elif channel is Channel.SHIPPING:
            word = decode_transfer_message(payload)
            message = getattr(word, "message", None)
            if message is not None:
                self._checked(message)
            assert self._receiver is not None
            self._receiver.on_part(word)

    def _checked(self, message: Message) -> Message:
        """Returns `message` if this peer may send it to this server. Raises `LinkBroken` otherwise."""
        own, peer = self._links.identity.member_id, self._peer().member_id
        is_own = message.sender == peer or (message.kind in _PASSED_ON and message.sender != STORAGE)
        if message.to != own or not is_own or message.kind in LOCAL_KINDS:
            raise LinkBroken(f"Member {peer} sends a {message.kind.name} from {message.sender} to {message.to}.")
        return message

    def gone(self, problem: str) -> None:
        links = self._links
        links.unidentified.discard(self)
        if self._receiver is not None:
            self._receiver.close()
        peer = self.peer
        if peer is not None and links.incoming.get(peer.member_id) is self:
            del links.incoming[peer.member_id]
            _log.info("the link from member %d ended: %s", peer.member_id, problem)
            links.on_incoming_lost(peer.member_id)
        elif peer is None and self.problem:
            transport: Any = self.transport
            links.note_refusal(getattr(transport.getPeer(), "host", "?"), problem)
