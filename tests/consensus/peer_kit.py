"""Servers that are linked in memory, and the messages that they exchange."""

from collections.abc import Callable

from rewinddb.consensus.catch_up_limiter import LatencyTotals
from rewinddb.consensus.link_protocol import LinkIdentity, LinkLimits
from rewinddb.consensus.messages import Entry, Kind, Message
from rewinddb.consensus.peers import PeerLinks
from rewinddb.consensus.snapshot_transfer import SnapshotStore
from tests.consensus.memory_network import MemoryNetwork

LIMITS = LinkLimits(frame_bytes=1 << 20, buffer_bytes=1 << 20, chunk_bytes=1000, transfer_timeout_s=20.0)


class Ear:
    """A node that records what it receives."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.unreachable: list[int] = []
        self.snapshots: list[tuple[int, bool]] = []
        self.can_wait = False
        self.latency_s: float | None = None
        self._totals = LatencyTotals(0, 0.0)

    def can_wait_for(self, member: int) -> bool:
        return self.can_wait

    def latency_totals(self) -> LatencyTotals:
        if self.latency_s is not None:
            self._totals = LatencyTotals(self._totals.samples + 1, self._totals.sum_s + self.latency_s)
        return self._totals

    def on_message(self, message: Message) -> None:
        self.messages.append(message)

    def report_unreachable(self, member: int) -> None:
        self.unreachable.append(member)

    def report_snapshot(self, member: int, delivered: bool) -> None:
        self.snapshots.append((member, delivered))


class Servers:
    """A set of servers. Server n listens on port n."""

    def __init__(
        self, count: int = 2, limits: LinkLimits = LIMITS, stores: Callable[[int], SnapshotStore] | None = None
    ) -> None:
        self.wires = MemoryNetwork()
        self.ears = {number: Ear() for number in range(1, count + 1)}
        self.links = {
            number: PeerLinks(
                self.identity(number),
                lambda ear=ear: ear,  # type: ignore[misc]
                reactor=self.wires,
                limits=limits,
                contents=stores(number) if stores else None,
                on_query=lambda member, payload, number=number: self.queries.append((number, member, payload)),  # type: ignore[misc]
            )
            for number, ear in self.ears.items()
        }
        for number, links in self.links.items():
            links.on_incoming_lost = lambda member, number=number: self.unheard.append((number, member))  # type: ignore[misc]
        self.queries: list[tuple[int, int, bytes]] = []
        self.unheard: list[tuple[int, int]] = []

    def identity(self, number: int) -> LinkIdentity:
        return LinkIdentity("town", number, f"server-{number}", b"secret")

    def open(self) -> None:
        """Connects every server to every other."""
        for number, links in self.links.items():
            self.wires.listen(number, links)
            links.set_members({other: ("127.0.0.1", other) for other in self.links})
            links.start()
        self.wires.let_pass()

    def status(self, number: int, other: int) -> tuple[bool, str]:
        """Whether a link is up, and its problem."""
        (found,) = (status for status in self.links[number].status() if status.member_id == other)
        return found.is_up, found.problem


def append(sender: int, to: int, size: int = 10, index: int = 1) -> Message:
    return Message(Kind.APPEND, to, sender, 1, entries=[Entry(index, 1, data=b"x" * size)])


def behind(index: int, size: int, commit: int = 1_000_000) -> Message:
    """Entries that are already committed."""
    message = append(1, 2, size, index)
    message.commit = commit
    return message
