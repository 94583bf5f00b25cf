"""The Raft transport: maintains the connections to the other servers.

Every server connects to every other one and sends on the connection that it opened, so servers need not agree on who
dials. Only pongs and snapshot transfer replies flow in the other direction.

Raft tolerates message loss, so sending never blocks. Messages that do not fit in the buffer are dropped and reported to
the core. A link that stays full or silent is closed and reconnected.
"""

import logging
import random
import secrets
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from twisted.internet.protocol import Factory

from rewinddb.consensus import catch_up_compression
from rewinddb.consensus.catch_up_limiter import CatchUpLimiter
from rewinddb.consensus.connections import (
    QUERY_CHANNEL,
    RAFT_CHANNEL,
    IncomingConnection,
    LinkStatus,
    MessageReceiver,
    NetworkReactor,
    OutgoingConnection,
)
from rewinddb.consensus.link_protocol import Channel, Hello, LinkIdentity, LinkLimits
from rewinddb.consensus.messages import Kind, Message, encode_message, entries_bytes
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.consensus.snapshot_transfer import SnapshotSender, SnapshotSink, SnapshotSource, SnapshotStore
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import BadSetting

_log = logging.getLogger("rewinddb.consensus")

_APPEND: Final = Kind.APPEND
_SNAPSHOT: Final = Kind.SNAPSHOT

MAX_REFUSALS: Final = 1000
"""Maximum number of distinct (address, reason) pairs counted for refused connections."""


class NoSnapshotStore:
    """A snapshot store for servers that neither send nor receive snapshots."""

    def open(self, snapshot: object) -> SnapshotSource:
        raise SnapshotUnavailable("This server does not create snapshots.")

    def create_sink(self, snapshot: object, size: int) -> SnapshotSink:
        raise SnapshotUnavailable("This server does not accept snapshots.")


class PeerLink:
    """The outgoing link to one member, which reconnects as needed."""

    def __init__(self, links: PeerLinks, member_id: int, host: str, port: int) -> None:
        self.links = links
        self.member_id = member_id
        self.host, self.port = host, port
        self.status = LinkStatus(member_id, f"{host}:{port}")
        self.connection: OutgoingConnection | None = None
        self.snapshot_sender = SnapshotSender(
            links.contents,
            self._send_transfer_message,
            self._report_snapshot,
            chunk_bytes=links.limits.chunk_bytes,
            timeout_s=links.limits.transfer_timeout_s,
            wait_s=self._wait_s,
            sent=self._sent,
            later=links.reactor.callLater,
            on_rejected=links.on_snapshot_rejected,
        )
        self._limiter = CatchUpLimiter()
        self._compressor = catch_up_compression.CatchUpCompressor()
        self._held: deque[Message] = deque()
        """Throttled catch-up messages, and later appends that must stay behind them."""
        self._release_call: Any = None
        self._backoff = Backoff(links.limits.retry_first_s, links.limits.retry_max_s)
        self._attempt: Any = None
        self._dialed: OutgoingConnection | None = None  # becomes `connection` after the handshake
        self._retry: Any = None
        self._is_open = True

    def connect(self) -> None:
        self._retry = None
        self._attempt = self.links.connect(self)

    def buildProtocol(self, addr: object) -> OutgoingConnection | None:
        """Called when the attempt has reached the member's port."""
        self._dialed = OutgoingConnection(self) if self._is_open else None
        return self._dialed

    def on_connect_failed(self, problem: str) -> None:
        self.on_disconnected(problem)

    def on_connected(self, connection: OutgoingConnection) -> None:
        """Called when the handshake has completed."""
        peer = connection.peer
        assert peer is not None
        self.connection = connection
        self._backoff.reset()
        self.status.is_up, self.status.problem = True, ""
        _log.info("connected to %s", self.links.describe(self.member_id))
        self.snapshot_sender.link_up()

    def on_disconnected(self, problem: str) -> None:
        """Called when the connection closes or fails. Reconnects with exponential backoff."""
        self._dialed = None
        if self.connection is not None:
            self.status.sent_bytes += self.connection.sent_bytes
            self.connection = None
            self._drop_held()
            self.snapshot_sender.link_down()
            self.links.member.report_unreachable(self.member_id)
        if problem != self.status.problem:
            _log.warning(
                "no connection to %s at %s: %s", self.links.describe(self.member_id), self.status.address, problem
            )
        self.status.is_up, self.status.problem = False, problem
        if self._is_open:
            self.snapshot_sender.tick(self.links.reactor.seconds())
            # The random factor keeps the members that lost a peer together from retrying together.
            delay = self._backoff.next_delay_s() * random.uniform(0.5, 1.0)
            self._retry = self.links.reactor.callLater(delay, self.connect)

    def connect_now(self) -> None:
        """Skips the backoff, because the member has just connected to this server and so is reachable."""
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
            self.connect()

    def close(self) -> None:
        """Closes the link permanently."""
        self._is_open = False
        self._drop_held()
        self.snapshot_sender.close()
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        if self._dialed is not None:
            self._dialed.abort("the link was closed")
        elif self._attempt is not None:
            self._attempt.cancel()

    def send(self, message: Message) -> None:
        """Sends a message, routing snapshots to their sender and throttling catch-up."""
        if message.kind is _SNAPSHOT:
            self.snapshot_sender.start(message, self.links.reactor.seconds())
        elif message.kind is _APPEND and self.connection is not None and (self._held or is_catching_up(message)):
            # If new entry 900 overtook the held entries 500 to 899, the member would reject it, and the leader would
            # have to probe again. Heartbeats do overtake them, so that throttling causes no election.
            self._held.append(message)
            self._release()
        else:
            self._send(message)

    def _send(self, message: Message) -> None:
        connection = self.connection
        if connection is None or not connection.send(RAFT_CHANNEL, encode_message(message)):
            self._on_dropped(message)

    def _send_held(self, message: Message) -> None:
        connection = self.connection
        if connection is None:
            self._send(message)
        elif not connection.send(*self._compressor.frame(encode_message(message), self.links.reactor.seconds())):
            self._on_dropped(message)

    def _on_dropped(self, message: Message) -> None:
        self.status.dropped += 1
        # The leader sends entries without waiting for replies, and all that follow a lost one will be rejected.
        if message.kind is Kind.APPEND and message.entries:
            self.links.unreachable(self.member_id)

    def _release(self) -> None:
        """Sends as many held messages as the rate limit allows, and schedules the rest."""
        if self._release_call is not None:
            return
        held = self._held
        while held:
            wait_s = self._wait_s()
            if wait_s > 0:
                self._release_call = self.links.reactor.callLater(wait_s, self._release_again)
                return
            message = held.popleft()
            if message.entries:
                self._limiter.adjust(message.entries[-1].index, message.commit, self.links.reactor.seconds())
                self._sent(entries_bytes(message.entries))
            self._send_held(message)

    def _release_again(self) -> None:
        self._release_call = None
        self._release()

    def _drop_held(self) -> None:
        self._held.clear()
        if self._release_call is not None:
            self._release_call.cancel()
            self._release_call = None

    def _wait_s(self) -> float:
        wait_s = self._limiter.wait_s(self.links.reactor.seconds())
        return wait_s if wait_s > 0 and self.links.member.can_wait_for(self.member_id) else 0.0

    def _sent(self, size: int) -> None:
        now_s = self.links.reactor.seconds()
        if self._limiter.is_period_over(now_s):
            self._limiter.adapt(self.links.member.latency_totals(), now_s)
        self._limiter.sent(size, now_s)

    def tick(self) -> None:
        """Checks the snapshot transfer timeout. Called periodically."""
        self.snapshot_sender.tick(self.links.reactor.seconds())

    def _send_transfer_message(self, data: bytes) -> None:
        if self.connection is not None:
            self.connection.send(Channel.SNAPSHOT, data)

    def _report_snapshot(self, delivered: bool) -> None:
        # Deferred to avoid re-entering the core, which calls `send`.
        self.links.reactor.callLater(0, self.links.member.report_snapshot, self.member_id, delivered)


def is_catching_up(message: Message) -> bool:
    """Whether an append is catch-up traffic: its entries are already committed, so other members have them."""
    return bool(message.entries) and message.entries[-1].index <= message.commit


class IncomingFactory(Factory):
    """Accepts connections of other servers."""

    noisy = False

    def __init__(self, links: PeerLinks) -> None:
        self._links = links

    def buildProtocol(self, addr: object) -> IncomingConnection:
        return IncomingConnection(self._links, 0)


class PeerLinks:
    """The links of one server; implements the node's `Transport`.

    Args:
        member: Returns the node, which may be created after its links.
        tls: `CertificateOptions` with the server's certificate and the cluster CA as `trustRoot`, used on both sides of
            every link. Without it, the identity must have a secret.
        admit: See `link_protocol.Admit`.
        on_query: Receives (member_id, payload) from another server's `send_query`.
        on_incoming_lost: Called when a member's connection to this server closes. Its last messages may be lost.
        on_other_cluster: Called with the `Hello` of a connecting member of another cluster.
        on_dismissed: Called with the reason when a member proves that this server was removed from the cluster.
        on_snapshot_rejected: Called with the reason when a member rejects this server's snapshot.
        soon: Schedules a call in the next reactor iteration. `loop.call_soon` is the cheapest.
    """

    def __init__(
        self,
        identity: LinkIdentity,
        member: Callable[[], MessageReceiver],
        *,
        reactor: Any,
        contents: SnapshotStore | None = None,
        tls: Any = None,
        admit: Callable[[int, str], str] | None = None,
        on_query: Callable[[int, bytes], None] | None = None,
        on_incoming_lost: Callable[[int], None] | None = None,
        on_other_cluster: Callable[[Hello], None] | None = None,
        on_dismissed: Callable[[str], None] | None = None,
        on_snapshot_rejected: Callable[[str], None] | None = None,
        soon: Callable[[Callable[[], None]], object] | None = None,
        limits: LinkLimits | None = None,
    ) -> None:
        if tls is None and not identity.secret:
            raise BadSetting("Links between servers need the cluster's secret, or TLS with certificates on both sides.")
        # Two copies of a data directory have the same member ID and server ID. Only this token distinguishes them.
        self.identity = replace(identity, process=secrets.token_hex(8))
        self._member = member
        self.reactor: NetworkReactor = reactor
        self.soon = soon or partial(self.reactor.callLater, 0)
        self.contents: SnapshotStore = contents or NoSnapshotStore()
        self.limits = limits or LinkLimits()
        self.admit = admit or self._admit_known
        self.on_query = on_query or (lambda _member, _payload: None)
        self.on_incoming_lost = on_incoming_lost or (lambda _member: None)
        self.on_other_cluster = on_other_cluster or (lambda _hello: None)
        self.on_dismissed = on_dismissed or (lambda _reason: None)
        self.on_snapshot_rejected = on_snapshot_rejected or (lambda _reason: None)
        self.names: Mapping[int, str] = {}  # of the members, for the log
        self.unauthenticated: set[IncomingConnection] = set()
        self.incoming: dict[int, IncomingConnection] = {}
        self._tls = tls
        self._links: dict[int, PeerLink] = {}
        self._is_running = False
        self._unreachable: set[int] = set()
        self._refused: dict[tuple[str, str], int] = {}

    @property
    def member(self) -> MessageReceiver:
        """The node that the links serve."""
        return self._member()

    def describe(self, member_id: int) -> str:
        """Such as "member 3 (db3)"."""
        return f"member {member_id}" + (f" ({self.names[member_id]})" if member_id in self.names else "")

    def _admit_known(self, member_id: int, _server_id: str) -> str:
        return "" if member_id in self._links else f"Member {member_id} is unknown to this server."

    def log_refusal(self, address: str, problem: str) -> None:
        """Logs a refused connection, with exponentially decreasing frequency for each address and reason."""
        if len(self._refused) >= MAX_REFUSALS:
            self._refused.clear()
        count = self._refused[address, problem] = self._refused.get((address, problem), 0) + 1
        if not count & (count - 1):
            _log.warning("a connection from %s was refused (%d times): %s", address, count, problem)

    # -- lifecycle

    def start(self) -> None:
        """Connects to the other members."""
        if not self._is_running:
            self._is_running = True
            for link in self._links.values():
                link.connect()

    def stop(self) -> None:
        """Closes all connections."""
        self._is_running = False
        for link in list(self._links.values()):
            link.close()
        self._links.clear()
        for connection in [*self.unauthenticated, *self.incoming.values()]:
            connection.abort("this server is stopping")

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Sets the members to connect to, as member ID → (host, port). Closes links to and from all others."""
        others = {member: address for member, address in addresses.items() if member != self.identity.member_id}
        for member, link in list(self._links.items()):
            if others.get(member) != (link.host, link.port):
                del self._links[member]
                link.close()
                caller = self.incoming.get(member)
                if member not in others and caller is not None:
                    caller.abort("the member was removed")
        for member, (host, port) in others.items():
            if member not in self._links:
                self._links[member] = PeerLink(self, member, host, port)
                if self._is_running:
                    self._links[member].connect()

    def connect(self, link: PeerLink) -> Any:
        return self.reactor.connect(link.host, link.port, link, self._tls, self.limits.handshake_timeout_s)

    # -- sending

    def send(self, messages: Sequence[Message]) -> None:
        """See `consensus.ports.Transport`."""
        links = self._links
        for message in messages:
            link = links.get(message.to)
            if link is not None:
                link.send(message)
            elif message.kind is Kind.SNAPSHOT:
                # The core sends a member no entries while its snapshot is pending, so it must learn of this loss.
                self.reactor.callLater(0, partial(self.member.report_snapshot, message.to, delivered=False))

    def on_peer_connected(self, member_id: int) -> None:
        link = self._links.get(member_id)
        if link is not None:
            link.connect_now()

    def send_query(self, member_id: int, payload: bytes) -> bool:
        """Sends a forwarded-query payload. Returns False if the member is currently unreachable."""
        link = self._links.get(member_id)
        return link is not None and link.connection is not None and link.connection.send(QUERY_CHANNEL, payload)

    def is_connected_from(self, hello: Hello) -> bool:
        """Whether another process is connected as the same member, which implies a copied data directory."""
        caller = self.incoming.get(hello.member_id)
        return caller is not None and caller.is_from_other_process(hello)

    def has_incoming(self, member_id: int) -> bool:
        """Whether the member's own connection to this server is open, so that it can answer."""
        return member_id in self.incoming

    def unreachable(self, member_id: int) -> None:
        """Reports dropped entries to the node, at most once per iteration and without re-entering it."""
        if member_id not in self._unreachable:
            self._unreachable.add(member_id)
            self.reactor.callLater(0, self._report_unreachable, member_id)

    def _report_unreachable(self, member_id: int) -> None:
        self._unreachable.discard(member_id)
        self.member.report_unreachable(member_id)

    def status(self) -> list[LinkStatus]:
        found = []
        for link in self._links.values():
            link.status.snapshot = link.snapshot_sender.progress
            found.append(link.status)
        return found
