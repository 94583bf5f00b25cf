"""How servers that know each other's names agree on the first members of a cluster, so that exactly one is founded.

Each server asks all names of `cluster.peers`, its own among them. DESIGN.md has the rule and why it holds: a cluster is
founded only when every name has answered that it knows of none, by the proposal of the first one, which all accept. It
is Paxos for one value, with all servers as its quorum, since a server may come back without its disk.

Everything here is pure. One rule: nothing is concluded from a server that does not answer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import msgspec

from rewinddb.consensus.messages import Natural
from rewinddb.server.membership.members import split_address


class Ballot(msgspec.Struct, array_like=True, frozen=True, order=True):
    """Orders the proposals: a later one has a higher number. server_id: whose it is."""

    number: Natural = 0
    server_id: str = ""


class FirstMember(msgspec.Struct, array_like=True, frozen=True):
    """A server that belongs to a cluster from its beginning. address: as host:port, from `cluster.peers`."""

    server_id: str
    name: str
    address: str


class FirstCluster(msgspec.Struct, array_like=True, frozen=True):
    """What is proposed: a cluster, its secret, and its first members, whose ids are 1, 2, ..."""

    cluster_id: str
    secret: bytes
    members: tuple[FirstMember, ...]

    def entered_by(self, server_id: str) -> Entered:
        """What makes one of the first members a member."""
        own = self.id_of(server_id)
        others = {number: member.address for number, member in enumerate(self.members, 1) if number != own}
        return Entered(self.cluster_id, own, self.members[own - 1].name, self.secret, others)

    def id_of(self, server_id: str) -> int:
        """The member id of a server; 0 if it is none of the first members."""
        ids = [number for number, member in enumerate(self.members, 1) if member.server_id == server_id]
        return ids[0] if ids else 0


class Vote(msgspec.Struct, array_like=True, frozen=True):
    """What a server has promised and accepted. It is on disk before anybody hears of it."""

    promised: Ballot = Ballot()
    accepted_in: Ballot = Ballot()
    accepted: FirstCluster | None = None

    def promise(self, ballot: Ballot) -> Vote:
        """The vote after a request to take part in a ballot: that excludes all earlier ones."""
        return Vote(ballot, self.accepted_in, self.accepted) if ballot > self.promised else self

    def accept(self, ballot: Ballot, cluster: FirstCluster) -> Vote:
        """The vote after a proposal."""
        return Vote(ballot, ballot, cluster) if ballot == self.promised else self


class ReplicaState(msgspec.Struct, array_like=True, frozen=True):
    """A member's log, by its last entry. is_recovering: the member waits at a start with `--as-new-cluster`."""

    member_id: Natural
    raft_term: Natural
    last_index: Natural
    has_leader: bool = False
    is_recovering: bool = False

    @property
    def rank(self) -> tuple[int, int, bool]:
        """Orders logs as an election does."""
        return self.raft_term, self.last_index, self.is_recovering


class Standing(msgspec.Struct, array_like=True, frozen=True, tag="standing"):
    """What a server says of itself. names: its `cluster.peers`. cluster_id: the cluster that it belongs to, or "".

    predecessor: the lost cluster that it has founded its own from. bootstraps: it has `bootstrap.vault`.
    """

    server_id: str
    name: str
    names: tuple[str, ...]
    cluster_id: str = ""
    vote: Vote = Vote()
    replica: ReplicaState | None = None
    predecessor: str = ""
    bootstraps: bool = False


class Look(msgspec.Struct, array_like=True, frozen=True, tag="look"):
    """Asks for the standing."""


class Promise(msgspec.Struct, array_like=True, frozen=True, tag="promise"):
    """Asks to take part in a ballot."""

    ballot: Ballot


class Accept(msgspec.Struct, array_like=True, frozen=True, tag="accept"):
    """Proposes a cluster."""

    ballot: Ballot
    cluster: FirstCluster


class Enter(msgspec.Struct, array_like=True, frozen=True, tag="enter"):
    """Asks a member to be let into its cluster. In the place of the member that had this address, if there is one."""

    server_id: str
    name: str
    address: str
    program: str
    features: tuple[str, ...]


class Entered(msgspec.Struct, array_like=True, frozen=True, tag="entered"):
    """That a server is a member now, and what it needs for that. addresses: of the others, by member id."""

    cluster_id: str
    member_id: Natural
    name: str
    secret: bytes
    addresses: dict[int, str]


class NotEntered(msgspec.Struct, array_like=True, frozen=True, tag="refused"):
    """Why a server is not let in, for now."""

    reason: str


Question = Look | Promise | Accept | Enter
Answer = Standing | Entered | NotEntered
encode: Final = msgspec.msgpack.Encoder().encode
decode_question: Final = msgspec.msgpack.Decoder[Question](Question).decode
decode_answer: Final = msgspec.msgpack.Decoder[Answer](Answer).decode
Standings = Mapping[str, Standing | None]
"""By the names of `cluster.peers`; None for who does not answer."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing can be done now. why: for people."""

    why: str


@dataclass(frozen=True, slots=True)
class AskToEnter:
    """There is a cluster, to which these names belong."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Begin:
    """The cluster is founded, and this server is one of its first members."""

    cluster: FirstCluster


@dataclass(frozen=True, slots=True)
class Propose:
    """All others are there and know of no cluster, and it is this server's turn."""

    ballot: Ballot


def next_step(server_id: str, names: tuple[str, ...], standings: Standings) -> Wait | AskToEnter | Begin | Propose:
    """What a server without a cluster does next. standings: of all `names`, asked just now."""
    known = {name: standing for name, standing in standings.items() if standing is not None}
    own = next((standing for standing in known.values() if standing.server_id == server_id), None)
    clusters = {standing.cluster_id for standing in known.values()} - {""}
    clusters -= {standing.predecessor for standing in known.values() if standing.predecessor != standing.cluster_id}
    if len(clusters) > 1:
        told = ", ".join(f"{name} to {one.cluster_id}" for name, one in known.items() if one.cluster_id)
        return Wait(f"The servers of cluster.peers belong to different clusters, so it joins none: {told}")
    if own is None:
        return Wait(f"None of cluster.peers leads to this server yet: {', '.join(names)}")
    first = own.vote.accepted
    if clusters:
        if first is not None and first.cluster_id in clusters and first.id_of(server_id):
            return Begin(first)
        return AskToEnter(tuple(name for name, standing in known.items() if standing.cluster_id in clusters))
    return _without_cluster(own, names, known)


def _without_cluster(own: Standing, names: tuple[str, ...], known: Mapping[str, Standing]) -> Wait | Begin | Propose:
    """The next step where nobody that answers belongs to a cluster."""
    if missing := [name for name in names if name not in known]:
        return Wait(f"Waits for {', '.join(missing)}: a cluster begins once all of cluster.peers answer")
    if others := [name for name in names if set(known[name].names) != set(names)]:
        return Wait(f"cluster.peers has other names on {', '.join(others)}: it has to be the same on all servers")
    if len({known[name].bootstraps for name in names}) > 1:
        lacking = ", ".join(name for name in names if not known[name].bootstraps)
        return Wait(f"bootstrap.vault is not set on {lacking}: it has to be set on all servers or on none")
    by_id: dict[str, str] = {}
    for name in names:
        other = by_id.setdefault(known[name].server_id, name)
        if other != name:
            return Wait(f"{other} and {name} in cluster.peers lead to the same server")
    first = own.vote.accepted
    if first is not None and len({known[name].vote.accepted_in for name in names}) == 1:
        return Begin(first) if first.id_of(own.server_id) else Wait("Waits until the cluster has begun")
    if known[min(names)].server_id != own.server_id:
        return Wait(f"Waits for {min(names)}, which begins the cluster")
    return Propose(Ballot(max(known[name].vote.promised.number for name in names) + 1, own.server_id))


def proposal(ballot: Ballot, answers: Standings, cluster_id: str, secret: bytes) -> FirstCluster | None:
    """What to propose in a ballot, after its promises; None if not all servers take part in it.

    What a server has accepted may have been accepted by all, so it is proposed again. Else it is a new cluster.
    """
    promised = {name: standing for name, standing in answers.items() if standing is not None}
    if len(promised) < len(answers) or any(
        standing.cluster_id or standing.vote.promised != ballot for standing in promised.values()
    ):
        return None
    latest = max((standing.vote for standing in promised.values()), key=lambda vote: vote.accepted_in)
    if latest.accepted is not None:
        return latest.accepted
    names = _names_of(promised)
    members = (FirstMember(promised[one].server_id, names[one], one) for one in sorted(promised))
    return FirstCluster(cluster_id, secret, tuple(members))


def _names_of(standings: Mapping[str, Standing]) -> dict[str, str]:
    """The servers' names, by their addresses, each one once."""
    found: dict[str, str] = {}
    for number, address in enumerate(sorted(standings), 1):
        name = name_for(standings[address].name, address)
        found[address] = name if name not in found.values() else f"{name}_{number}"
    return found


def name_for(name: str, address: str) -> str:
    """The name of a server: its own, or the first part of its address, as `db1` of `db1.example.org:29015`."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        ip_address(host)
    except ValueError:
        return name or host.partition(".")[0]
    return name or "server"


def addresses_of(peers: Iterable[str], port: int) -> tuple[str, ...]:
    """Names of `cluster.peers` as host:port. port: where none is named."""

    def with_port(name: str) -> str:
        if split_address(name) is not None:
            return name
        host = name.strip("[]")
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    return tuple(map(with_port, peers))
