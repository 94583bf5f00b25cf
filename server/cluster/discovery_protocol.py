"""The protocol by which the servers of `cluster.peers` agree to found exactly one cluster.

Each server queries every address, including its own. A cluster is founded only when all report that they know of none,
and all accept the proposal of the first. This is single-decree Paxos with all servers as the quorum, because a server
may return without its disk. DESIGN.md has the proof.

This module does no I/O. Nothing is ever concluded from the absence of a response.
"""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Final

import msgspec

from rewinddb.consensus.messages import Natural
from rewinddb.server.cluster.members import split_address


class Ballot(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A Paxos ballot, ordered by number. `server_id` is the proposer."""

    number: Natural = 0
    server_id: str = ""


class FoundingMember(msgspec.Struct, array_like=True, frozen=True):
    """A founding member. `address` is its host:port in `cluster.peers`."""

    server_id: str
    name: str
    address: str


class ClusterProposal(msgspec.Struct, array_like=True, frozen=True):
    """The proposed value: a cluster ID, its secret, and its founding members, whose IDs are 1, 2, ..."""

    cluster_id: str
    secret: bytes
    members: tuple[FoundingMember, ...]

    def admission_of(self, server_id: str) -> Admitted:
        """Returns the membership of one of the founders."""
        own = self.id_of(server_id)
        others = {number: member.address for number, member in enumerate(self.members, 1) if number != own}
        return Admitted(self.cluster_id, own, self.members[own - 1].name, self.secret, others)

    def id_of(self, server_id: str) -> int:
        """Returns a server's member ID, or 0 if it is not a founder."""
        ids = [number for number, member in enumerate(self.members, 1) if member.server_id == server_id]
        return ids[0] if ids else 0


class AcceptorState(msgspec.Struct, array_like=True, frozen=True):
    """Paxos acceptor state. It must be durable before it is reported."""

    promised: Ballot = Ballot()
    accepted_in: Ballot = Ballot()
    accepted: ClusterProposal | None = None

    def promise(self, ballot: Ballot) -> AcceptorState:
        """Returns the state after a prepare request. A promise rules out all earlier ballots."""
        return AcceptorState(ballot, self.accepted_in, self.accepted) if ballot > self.promised else self

    def accept(self, ballot: Ballot, cluster: ClusterProposal) -> AcceptorState:
        return AcceptorState(ballot, ballot, cluster) if ballot == self.promised else self


class ReplicaState(msgspec.Struct, array_like=True, frozen=True):
    """The end of a member's log. `is_recovering` is true while it waits at startup with `--as-new-cluster`."""

    member_id: Natural
    raft_term: Natural
    last_index: Natural
    has_leader: bool = False
    is_recovering: bool = False

    @property
    def rank(self) -> tuple[int, int, bool]:
        """Orders logs as an election does."""
        return self.raft_term, self.last_index, self.is_recovering


class PeerState(msgspec.Struct, array_like=True, frozen=True, tag="standing"):
    """The state that a server reports to its peers.

    Attributes:
        names: its `cluster.peers`.
        cluster_id: the cluster that it belongs to, or "".
        predecessor: the lost cluster from which it founded its own.
        bootstraps: whether it has `bootstrap.vault`.
    """

    server_id: str
    name: str
    names: tuple[str, ...]
    cluster_id: str = ""
    vote: AcceptorState = AcceptorState()
    replica: ReplicaState | None = None
    predecessor: str = ""
    bootstraps: bool = False


class StateRequest(msgspec.Struct, array_like=True, frozen=True, tag="look"):
    """Requests a server's `PeerState`."""


class PrepareRequest(msgspec.Struct, array_like=True, frozen=True, tag="promise"):
    ballot: Ballot


class AcceptRequest(msgspec.Struct, array_like=True, frozen=True, tag="accept"):
    ballot: Ballot
    cluster: ClusterProposal


class AdmissionRequest(msgspec.Struct, array_like=True, frozen=True, tag="enter"):
    """Requests admission to a cluster, replacing any member that had this address."""

    server_id: str
    name: str
    address: str
    program: str
    features: tuple[str, ...]


class Admitted(msgspec.Struct, array_like=True, frozen=True, tag="entered"):
    """Grants admission. `addresses` are those of the other members, by member ID."""

    cluster_id: str
    member_id: Natural
    name: str
    secret: bytes
    addresses: dict[int, str]


class AdmissionRefused(msgspec.Struct, array_like=True, frozen=True, tag="refused"):
    """Refuses admission for now."""

    reason: str


PeerRequest = StateRequest | PrepareRequest | AcceptRequest | AdmissionRequest
PeerResponse = PeerState | Admitted | AdmissionRefused
encode_peer_message: Final = msgspec.msgpack.Encoder().encode
decode_peer_request: Final = msgspec.msgpack.Decoder[PeerRequest](PeerRequest).decode
decode_peer_response: Final = msgspec.msgpack.Decoder[PeerResponse](PeerResponse).decode
PeerStates = Mapping[str, PeerState | None]
"""By address in `cluster.peers`; None for a server that did not respond."""


class Wait(msgspec.Struct, frozen=True):
    """Nothing can be done yet. `reason` is shown to the operator."""

    reason: str


class RequestAdmission(msgspec.Struct, frozen=True):
    """A cluster exists: request admission from these members."""

    names: tuple[str, ...]


class StartAsFounder(msgspec.Struct, frozen=True):
    """The cluster is founded, and this server is one of its first members."""

    cluster: ClusterProposal


class Propose(msgspec.Struct, frozen=True):
    """All servers respond and know of no cluster, and this server is the proposer."""

    ballot: Ballot


def next_step(
    server_id: str, names: tuple[str, ...], peer_states: PeerStates
) -> Wait | RequestAdmission | StartAsFounder | Propose:
    """Returns the next step of a server without a cluster. `peer_states` holds fresh responses for all `names`."""
    known = {name: peer_state for name, peer_state in peer_states.items() if peer_state is not None}
    own = next((peer_state for peer_state in known.values() if peer_state.server_id == server_id), None)
    clusters = {peer_state.cluster_id for peer_state in known.values()} - {""}
    clusters -= {
        peer_state.predecessor for peer_state in known.values() if peer_state.predecessor != peer_state.cluster_id
    }
    if len(clusters) > 1:
        listing = ", ".join(f"{name} to {one.cluster_id}" for name, one in known.items() if one.cluster_id)
        return Wait(f"The servers of cluster.peers belong to different clusters, so this server joins none: {listing}")
    if own is None:
        return Wait(f"No entry of cluster.peers resolves to this server yet: {', '.join(names)}")
    proposal = own.vote.accepted
    if clusters:
        if proposal is not None and proposal.cluster_id in clusters and proposal.id_of(server_id):
            return StartAsFounder(proposal)
        return RequestAdmission(tuple(name for name, peer_state in known.items() if peer_state.cluster_id in clusters))
    return _without_cluster(own, names, known)


def _without_cluster(
    own: PeerState, names: tuple[str, ...], known: Mapping[str, PeerState]
) -> Wait | StartAsFounder | Propose:
    """Returns the next step when no responding server belongs to a cluster."""
    if missing := [name for name in names if name not in known]:
        return Wait(f"Waiting for {', '.join(missing)}: founding a cluster needs all servers of cluster.peers")
    if others := [name for name in names if set(known[name].names) != set(names)]:
        return Wait(f"cluster.peers is different on {', '.join(others)}: it must be the same on all servers")
    if len({known[name].bootstraps for name in names}) > 1:
        lacking = ", ".join(name for name in names if not known[name].bootstraps)
        return Wait(f"bootstrap.vault is not set on {lacking}: it must be set on all servers or on none")
    by_id: dict[str, str] = {}
    for name in names:
        other = by_id.setdefault(known[name].server_id, name)
        if other != name:
            return Wait(f"{other} and {name} in cluster.peers resolve to the same server")
    proposal = own.vote.accepted
    if proposal is not None and len({known[name].vote.accepted_in for name in names}) == 1:
        return (
            StartAsFounder(proposal)
            if proposal.id_of(own.server_id)
            else Wait("Waiting for the founding members to start")
        )
    if known[min(names)].server_id != own.server_id:
        return Wait(f"Waiting for {min(names)}, which founds the cluster")
    return Propose(Ballot(max(known[name].vote.promised.number for name in names) + 1, own.server_id))


def choose_proposal(ballot: Ballot, responses: PeerStates, cluster_id: str, secret: bytes) -> ClusterProposal | None:
    """Returns the value to propose in a ballot, or None unless all servers have promised.

    The most recently accepted value may have been chosen, so it is proposed again. Otherwise a new cluster is.
    """
    promised = {name: peer_state for name, peer_state in responses.items() if peer_state is not None}
    if len(promised) < len(responses) or any(
        peer_state.cluster_id or peer_state.vote.promised != ballot for peer_state in promised.values()
    ):
        return None
    latest = max((peer_state.vote for peer_state in promised.values()), key=lambda vote: vote.accepted_in)
    if latest.accepted is not None:
        return latest.accepted
    names = _unique_names(promised)
    members = (FoundingMember(promised[one].server_id, names[one], one) for one in sorted(promised))
    return ClusterProposal(cluster_id, secret, tuple(members))


def _unique_names(peer_states: Mapping[str, PeerState]) -> dict[str, str]:
    """Assigns a unique server name to each address."""
    found: dict[str, str] = {}
    for number, address in enumerate(sorted(peer_states), 1):
        name = default_name(peer_states[address].name, address)
        found[address] = name if name not in found.values() else f"{name}_{number}"
    return found


def default_name(name: str, address: str) -> str:
    """Returns `name`, or else the first label of the address: `db1` for `db1.example.org:29015`."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        ip_address(host)
    except ValueError:
        return name or host.partition(".")[0]
    return name or "server"


def normalize_peers(peers: Iterable[str], port: int) -> tuple[str, ...]:
    """Normalizes the entries of `cluster.peers` to host:port, with `port` as the default."""

    def with_port(name: str) -> str:
        if split_address(name) is not None:
            return name
        host = name.strip("[]")
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    return tuple(map(with_port, peers))
