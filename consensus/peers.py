"""The links to the other servers: Twisted connections around `links` and `snapshot_transfer`.

Every server connects to every other one and speaks on the connection that it made. Only answers about snapshots and
pings come back on it. So servers need not agree on who connects to whom. One rule: Raft tolerates lost messages, so a
link never waits. What does not fit into its buffer is dropped and the core is told; a link that stays full or silent
is closed and made again.
"""

from __future__ import annotations

import logging
import random
import secrets
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from rewinddb.consensus.connections import Incoming, LinkStatus, MessageReceiver, NetworkReactor, Outgoing
from rewinddb.consensus.links import Channel, Hello, Identity, LinkLimits
from rewinddb.consensus.messages import Kind, Message, encode_message, entries_bytes
from rewinddb.consensus.pacing import Pace
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.consensus.snapshot_transfer import Shipper, SnapshotSink, SnapshotSource, SnapshotStore
from rewinddb.model.errors import BadSetting

_log = logging.getLogger("rewinddb.consensus")

MAX_REFUSALS: Final = 1000
"""Reasons for refused connections that are counted."""


class NoSnapshotStore:
    """A snapshot store for servers that neither send nor receive snapshots."""

    def open(self, snapshot: object) -> SnapshotSource:
        """There is none."""
        raise SnapshotUnavailable("This server makes no snapshots.")

    def create_sink(self, snapshot: object, size: int) -> SnapshotSink:
        """There is no place for one."""
        raise SnapshotUnavailable("This server takes no snapshots.")


class Link:
    """The link to one member, over one connection after another."""

    def __init__(self, links: PeerLinks, member_id: int, host: str, port: int) -> None:
        self.links = links
        self.member_id = member_id
        self.host, self.port = host, port
        self.status = LinkStatus(member_id, f"{host}:{port}")
        self.connection: Outgoing | None = None
        self.shipper = Shipper(
            links.contents,
            self._write_word,
            self._report_snapshot,
            piece_bytes=links.limits.piece_bytes,
            give_up_s=links.limits.ship_give_up_s,
            wait_s=self._wait_s,
            sent=self._sent,
            later=links.reactor.callLater,
        )
        self._pace = Pace()
        self._held: deque[Message] = deque()
        """Holds entries for a member that is behind, and the messages that have to stay behind them."""
        self._release_call: Any = None
        self._retry_s = links.limits.retry_first_s
        self._connector: Any = None
        self._retry: Any = None
        self._is_open = True

    def call(self) -> None:
        """Connect."""
        self._retry = None
        self._connector = self.links.connect(self)

    def up(self, connection: Outgoing) -> None:
        """The member has answered."""
        peer = connection.peer
        assert peer is not None
        self.connection = connection
        self._retry_s = self.links.limits.retry_first_s
        self.status.is_up, self.status.problem = True, ""
        _log.info("linked to member %d", self.member_id)
        self.shipper.link_up()

    def down(self, problem: str) -> None:
        """The connection ended or failed: tries again, with growing pauses."""
        if self.connection is not None:
            self.status.sent_bytes += self.connection.sent_bytes
            self.connection = None
            self._forget_held()
            self.shipper.link_down()
            self.links.member.report_unreachable(self.member_id)
        if problem != self.status.problem:
            _log.warning("no link to member %d at %s: %s", self.member_id, self.status.address, problem)
        self.status.is_up, self.status.problem = False, problem
        if self._is_open:
            self.shipper.tick(self.links.reactor.seconds())
            delay = self._retry_s * random.uniform(0.5, 1.0)
            self._retry_s = min(self._retry_s * 2, self.links.limits.retry_most_s)
            self._retry = self.links.reactor.callLater(delay, self.call)

    def call_now(self) -> None:
        """The member has connected to this server, so it is reachable: tries again at once."""
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
            self.call()

    def close(self) -> None:
        """Ends the link for good."""
        self._is_open = False
        self._forget_held()
        self.shipper.close()
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        if self.connection is not None:
            self.connection.end("the link was closed")
        elif self._connector is not None:
            self._connector.disconnect()

    def send(self, messages: Sequence[Message]) -> None:
        """Sends what can be sent now."""
        connection = self.connection
        for message in messages:
            if message.kind is Kind.SNAPSHOT:
                self.shipper.ship(message, self.links.reactor.seconds())
            elif message.kind is Kind.APPEND and connection is not None and (self._held or is_catching_up(message)):
                self._held.append(message)
                self._release()
            else:
                self._send(message)

    def _send(self, message: Message) -> None:
        connection = self.connection
        if connection is None or not connection.send(Channel.RAFT, encode_message(message)):
            self.status.dropped += 1
            if message.kind is Kind.APPEND and message.entries:
                self.links.unreachable(self.member_id)

    def _release(self) -> None:
        """Sends held messages as far as the pace allows, and the rest later."""
        if self._release_call is not None:
            return
        held, pace, seconds = self._held, self._pace, self.links.reactor.seconds
        while held:
            wait_s = self._wait_s()
            if wait_s > 0:
                self._release_call = self.links.reactor.callLater(wait_s, self._release_again)
                return
            message = held.popleft()
            if message.entries:
                now_s = seconds()
                pace.reached(message.entries[-1].index, message.commit, now_s)
                pace.sent(entries_bytes(message.entries), now_s)
            self._send(message)

    def _release_again(self) -> None:
        self._release_call = None
        self._release()

    def _forget_held(self) -> None:
        self._held.clear()
        if self._release_call is not None:
            self._release_call.cancel()
            self._release_call = None

    def _wait_s(self) -> float:
        wait_s = self._pace.wait_s(self.links.reactor.seconds())
        return wait_s if wait_s > 0 and self.links.member.can_wait_for(self.member_id) else 0.0

    def _sent(self, size: int) -> None:
        self._pace.sent(size, self.links.reactor.seconds())

    def tick(self) -> None:
        """Called from time to time."""
        self.shipper.tick(self.links.reactor.seconds())

    def _write_word(self, data: bytes) -> None:
        if self.connection is not None:
            self.connection.send(Channel.SHIPPING, data)

    def _report_snapshot(self, delivered: bool) -> None:
        # Not from inside `send`, which the core's own work calls.
        self.links.reactor.callLater(0, self.links.member.report_snapshot, self.member_id, delivered)


def is_catching_up(message: Message) -> bool:
    """Whether a leader's message brings up a member that is behind. Its entries are committed, so other members have
    them."""
    return bool(message.entries) and message.entries[-1].index <= message.commit


class _Caller(Factory):
    """Makes the connections of one link, and reports those that failed."""

    noisy = False

    def __init__(self, link: Link) -> None:
        self._link = link

    def buildProtocol(self, addr: object) -> Outgoing:
        """The connection stands."""
        return Outgoing(self._link)

    def startedConnecting(self, connector: object) -> None:
        """Part of Twisted's interface."""

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        """The connection failed."""
        self._link.down(reason.getErrorMessage())

    def clientConnectionLost(self, connector: object, reason: Failure) -> None:
        """Nothing to do: the protocol was told."""


class _Called(Factory):
    """Accepts connections of other servers."""

    noisy = False

    def __init__(self, links: PeerLinks) -> None:
        self._links = links

    def buildProtocol(self, addr: object) -> Incoming:
        """Somebody calls."""
        return Incoming(self._links, 0)


class PeerLinks:
    """All links of one server; the node's `Transport`. member: gives the node, which may be made after its links.

    `tls`: a `CertificateOptions` with the server's certificate and the cluster's CA as `trustRoot`, for both
    sides of every link; without it the identity must have a secret. `admit(member_id, server_id)` says why a
    server is not let in, or "". `on_query(member_id, payload)` gets what `send_query` of another server sent,
    `on_incoming_lost(member_id)` hears that the connection that a member made is gone, and so may be what it sent last.
    `on_other_cluster(hello)` hears of members of another cluster that connect to this server. `on_dismissed(reason)`
    hears that another member has proved that this server is no longer a member.
    `soon(call)` runs a call in the next turn of the reactor; `loop.call_soon` costs the least.
    """

    def __init__(
        self,
        identity: Identity,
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
        soon: Callable[[Callable[[], None]], object] | None = None,
        limits: LinkLimits | None = None,
    ) -> None:
        if tls is None and not identity.secret:
            raise BadSetting("Links between servers need the cluster's secret, or TLS with certificates on both sides.")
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
        self.unidentified: set[Incoming] = set()
        self.incoming: dict[int, Incoming] = {}
        self._tls = tls
        self._links: dict[int, Link] = {}
        self._port: Any = None
        self._is_running = False
        self._unreachable: set[int] = set()
        self._refused: dict[tuple[str, str], int] = {}

    @property
    def member(self) -> MessageReceiver:
        """The node that the links serve."""
        return self._member()

    def _admit_known(self, member_id: int, _server_id: str) -> str:
        return "" if member_id in self._links else f"This server knows no member {member_id}."

    def note_refusal(self, address: str, problem: str) -> None:
        """Logs a refused connection: the first time for each reason, then less and less often."""
        if len(self._refused) >= MAX_REFUSALS:
            self._refused.clear()
        count = self._refused[address, problem] = self._refused.get((address, problem), 0) + 1
        if not count & (count - 1):
            _log.warning("a connection from %s was refused (%d times): %s", address, count, problem)

    # -- life

    def listen(self, address: str, port: int) -> int:
        """Accepts connections. Gives the port, in case 0 was asked for. Raises `CannotListenError`."""
        factory = _Called(self)
        if self._tls is None:
            self._port = self.reactor.listenTCP(port, factory, interface=address)
        else:
            self._port = self.reactor.listenSSL(port, factory, self._tls, interface=address)
        return int(self._port.getHost().port)

    def start(self) -> None:
        """Connects to the other members."""
        if not self._is_running:
            self._is_running = True
            for link in self._links.values():
                link.call()

    def stop(self) -> Any:
        """Closes all connections. Gives a Deferred if a port has to be closed, else None."""
        self._is_running = False
        for link in list(self._links.values()):
            link.close()
        self._links.clear()
        for connection in [*self.unidentified, *self.incoming.values()]:
            connection.end("this server stops")
        return self._port.stopListening() if self._port is not None else None

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Sets the members to connect to: member id → (host, port). Links to and from others end."""
        wanted = {member: place for member, place in addresses.items() if member != self.identity.member_id}
        for member, link in list(self._links.items()):
            if wanted.get(member) != (link.host, link.port):
                del self._links[member]
                link.close()
                caller = self.incoming.get(member)
                if member not in wanted and caller is not None:
                    caller.end("it is no member any more")
        for member, (host, port) in wanted.items():
            if member not in self._links:
                self._links[member] = Link(self, member, host, port)
                if self._is_running:
                    self._links[member].call()

    def connect(self, link: Link) -> Any:
        """Begins a connection for a link."""
        caller, timeout = _Caller(link), self.limits.greeting_s
        if self._tls is None:
            return self.reactor.connectTCP(link.host, link.port, caller, timeout)
        return self.reactor.connectSSL(link.host, link.port, caller, self._tls, timeout)

    # -- sending

    def send(self, messages: Sequence[Message]) -> None:
        """See `consensus.ports.Transport`."""
        links = self._links
        for message in messages:
            link = links.get(message.to)
            if link is not None:
                link.send((message,))
            elif message.kind is Kind.SNAPSHOT:
                self.reactor.callLater(0, self.member.report_snapshot, message.to, False)

    def called_by(self, member_id: int) -> None:
        """A member has connected to this server."""
        link = self._links.get(member_id)
        if link is not None:
            link.call_now()

    def send_query(self, member_id: int, payload: bytes) -> bool:
        """Sends something for clients' queries. False if the member cannot be reached now."""
        link = self._links.get(member_id)
        return link is not None and link.connection is not None and link.connection.send(Channel.QUERIES, payload)

    def is_connected_from(self, hello: Hello) -> bool:
        """Whether another process is connected as the same member: one of the two has a copied data folder."""
        caller = self.incoming.get(hello.member_id)
        return caller is not None and caller.is_other_than(hello)

    def has_incoming(self, member_id: int) -> bool:
        """Whether the member's own connection to this server is open, so that it can answer."""
        return member_id in self.incoming

    def unreachable(self, member_id: int) -> None:
        """Tells the node once in a turn that entries for a member were dropped. Not called from inside the node's own
        work."""
        if member_id not in self._unreachable:
            self._unreachable.add(member_id)
            self.reactor.callLater(0, self._tell_unreachable, member_id)

    def _tell_unreachable(self, member_id: int) -> None:
        self._unreachable.discard(member_id)
        self.member.report_unreachable(member_id)

    def status(self) -> list[LinkStatus]:
        """The status of all links."""
        found = []
        for link in self._links.values():
            link.status.snapshot = link.shipper.progress
            found.append(link.status)
        return found
