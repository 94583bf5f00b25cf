"""Simulates servers that discover each other by name and bootstrap a cluster, under random faults.

Discovery is the real code. The cluster is a model that can serve and add members while a majority of its voters run.
Servers crash, lose their disks, are partitioned, and are replaced by empty ones while they keep running elsewhere.
Requests may arrive after their sender has timed out.

The invariant, checked after each event, is that at most one cluster can serve.
"""

from dataclasses import dataclass, field
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred

from rewinddb.server.cluster.discovery_protocol import (
    AcceptorState,
    AdmissionRefused,
    AdmissionRequest,
    Admitted,
    ClusterProposal,
    PeerRequest,
    PeerResponse,
    PeerState,
    decode_peer_request,
    decode_peer_response,
    encode_peer_message,
)
from rewinddb.server.cluster.discovery_search import PeerSearch
from tests.sim.world import World

START_S = 2.0  # all servers start within this time
FAULTS_S = 25.0  # duration of fault injection
LATE_S = 8.0
GIVE_UP_S = 2.0
QUIET_S = 120.0


@dataclass
class Disk:
    """The state that survives a restart."""

    server_id: str
    vote: AcceptorState = field(default_factory=AcceptorState)
    admitted: Admitted | None = None


class Process:
    """A server process, running or ended."""

    def __init__(self, world: Founding, disk: Disk, name: str) -> None:
        self.world, self.disk, self.name = world, disk, name
        self.is_alive = True
        self.search: PeerSearch | None = None
        if disk.admitted is None:
            peer_state = PeerState(disk.server_id, "", world.names, vote=disk.vote)
            self.search = PeerSearch(peer_state, self, "1", ())
            ensureDeferred(self.search.run()).addCallbacks(self._entered, world.broken)

    def _entered(self, admitted: Admitted) -> None:
        self.world.world.log(f"{self.disk.server_id} is member {admitted.member_id} of {admitted.cluster_id}")
        assert self.search is not None
        first = self.search.peer_state.vote.accepted
        self.disk.admitted, self.search = admitted, None
        if first is not None and first.cluster_id == admitted.cluster_id:
            self.world.clusters.setdefault(first.cluster_id, Voters.of(first))

    # -- the interface used by discovery

    def send(self, name: str, request: PeerRequest) -> Deferred[PeerResponse | None]:
        done: Deferred[PeerResponse | None] = Deferred()
        self.world.carry(self, name, encode_peer_message(request), done)
        return done

    def store_vote(self, vote: AcceptorState) -> None:
        self.disk.vote = vote

    def pause(self) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self.world.later(self, self.world.world.rng.uniform(0.2, 1.0), done.callback, None)
        return done

    def say(self, text: str) -> None:
        self.world.world.log(f"{self.disk.server_id} says: {text}")

    def new_cluster(self) -> tuple[str, bytes]:
        return f"cluster {next(self.world.numbers)}", b"secret"

    def answer(self, request: PeerRequest) -> PeerResponse:
        if self.search is not None:
            return self.search.answer(request)
        assert self.disk.admitted is not None
        if isinstance(request, AdmissionRequest):
            return self.world.let_in(self, request)
        return PeerState(self.disk.server_id, "", self.world.names, self.disk.admitted.cluster_id)


@dataclass
class Voters:
    """The members of one cluster: id -> (server id, address)."""

    members: dict[int, tuple[str, str]]
    next_id: int

    @classmethod
    def of(cls, first: ClusterProposal) -> Voters:
        members = {number: (one.server_id, one.address) for number, one in enumerate(first.members, 1)}
        return cls(members, len(members) + 1)


class Founding:
    """One history."""

    def __init__(self, seed: int, servers: int = 3) -> None:
        self.world = World(seed)
        self.names = tuple(f"db{number}:29015" for number in range(1, servers + 1))
        self.numbers = count(1)
        self.processes: list[Process] = []
        self.at: dict[str, Process] = {}
        self.clusters: dict[str, Voters] = {}
        self.cut: set[str] = set()
        """The IDs of unreachable servers."""
        self.is_quiet = False
        self.survivor = self.world.rng.choice(self.names)
        """The server whose disk is never lost. If all were, no record of the cluster would remain."""
        self.world.after_event = lambda _owner: self.check()
        for name in self.names:
            self.world.after(self.world.rng.uniform(0, START_S), self.start, name, self.new_disk())

    def broken(self, failure: Any) -> None:
        self.world.fail(f"a search ended: {failure.getTraceback()}", failure.value)

    def new_disk(self) -> Disk:
        return Disk(f"server {next(self.numbers)}")

    def start(self, name: str, disk: Disk) -> None:
        """Starts a server under a name. Its previous owner may keep running, but becomes unreachable."""
        self.world.log(f"{disk.server_id} starts as {name}")
        self.at[name] = Process(self, disk, name)
        self.processes.append(self.at[name])

    # -- the network

    def later(self, process: Process, delay: float, call: Any, *arguments: Any) -> None:
        self.world.after(delay, lambda: call(*arguments) if process.is_alive else None)

    def carry(self, caller: Process, name: str, request: bytes, done: Deferred[PeerResponse | None]) -> None:
        def end(answer: PeerResponse | None) -> None:
            if not done.called:
                done.callback(answer)

        def arrive() -> None:
            called = self.at.get(name)
            if called is None or not called.is_alive or self.is_cut(called, caller):
                return
            answer = encode_peer_message(called.answer(decode_peer_request(request)))
            if not self.is_lost():
                self.later(caller, self.delay(), lambda: end(decode_peer_response(answer)))

        self.later(caller, GIVE_UP_S, end, None)
        if not self.is_lost():
            self.world.after(self.delay(), arrive)

    def is_cut(self, one: Process, other: Process) -> bool:
        return one is not other and bool(self.cut & {one.disk.server_id, other.disk.server_id})

    def is_lost(self) -> bool:
        return not self.is_quiet and self.world.chance(0.03)

    def delay(self) -> float:
        """Usually short, but sometimes longer than the sender's timeout."""
        is_late = not self.is_quiet and self.world.chance(0.1)
        return self.world.rng.uniform(0, LATE_S) if is_late else self.world.rng.uniform(0, 0.3)

    # -- clusters

    def running(self, cluster_id: str) -> list[Process]:
        """The running voters of a cluster."""
        voters = {server_id for server_id, _ in self.clusters[cluster_id].members.values()}
        return [one for one in self.processes if one.is_alive and one.disk.server_id in voters and one.disk.admitted]

    def could_serve(self, cluster_id: str) -> bool:
        return len(self.running(cluster_id)) * 2 > len(self.clusters[cluster_id].members)

    def let_in(self, member: Process, send: AdmissionRequest) -> PeerResponse:
        """Adds a server, replacing any member that had its address."""
        assert member.disk.admitted is not None
        cluster_id = member.disk.admitted.cluster_id
        voters = self.clusters[cluster_id]
        reached = [one for one in self.running(cluster_id) if not self.is_cut(one, member)]
        if len(reached) * 2 <= len(voters.members):
            return AdmissionRefused("nobody leads")
        known = next((number for number, (server, _) in voters.members.items() if server == send.server_id), 0)
        if not known:
            stopped = [number for number, (_, address) in voters.members.items() if address == send.address]
            for number in stopped:
                del voters.members[number]
            known, voters.next_id = voters.next_id, voters.next_id + 1
            voters.members[known] = (send.server_id, send.address)
        others = {number: address for number, (_, address) in voters.members.items() if number != known}
        return Admitted(cluster_id, known, send.name, b"secret", others)

    def check(self) -> None:
        serving = [cluster_id for cluster_id in self.clusters if self.could_serve(cluster_id)]
        if len(serving) > 1:
            self.world.fail(f"two clusters could serve: {serving}")

    # -- faults

    def fault(self) -> None:
        rng = self.world.rng
        name = rng.choice(self.names)
        process = self.at.get(name)
        if process is None:
            return
        kind = rng.choice(["crash", "crash", "cut", "lose the disk", "replace"])
        if kind in ("lose the disk", "replace") and name == self.survivor:
            return
        self.world.log(f"fault: {kind} {process.disk.server_id}")
        if kind == "cut":
            self.cut.add(process.disk.server_id)
            self.world.after(rng.uniform(1, 10), self.cut.discard, process.disk.server_id)
            return
        process.is_alive = process.is_alive and kind == "replace"
        disk = process.disk if kind == "crash" else self.new_disk()
        del self.at[name]
        self.world.after(rng.uniform(0, 1), self.start_if_free, name, disk)

    def start_if_free(self, name: str, disk: Disk) -> None:
        if name not in self.at:
            self.start(name, disk)

    def run(self, faults: int) -> None:
        """Injects faults for a while, then lets the servers converge to one cluster. Raises Violation."""
        for _ in range(faults):
            self.world.after(self.world.rng.uniform(0, FAULTS_S), self.fault)
        self.world.run(FAULTS_S + LATE_S + 10)
        self.is_quiet = True
        self.cut.clear()
        self.world.run(self.world.now + QUIET_S)

    @property
    def is_one(self) -> bool:
        """Whether all names lead to members of one cluster that can serve."""
        ids = {one.disk.admitted.cluster_id if one.disk.admitted else "" for one in self.at.values()}
        return len(self.at) == len(self.names) and len(ids) == 1 and "" not in ids and self.could_serve(ids.pop())

    @property
    def has_lost_majority(self) -> bool:
        """Whether an existing or possibly accepted cluster has permanently lost its majority."""
        there = {one.disk.server_id for one in self.at.values()}
        plans = [[server for server, _ in voters.members.values()] for voters in self.clusters.values()]
        accepted = [one.disk.vote.accepted for one in self.at.values()]
        plans += [[member.server_id for member in plan.members] for plan in accepted if plan is not None]
        return any(len(there & set(plan)) * 2 <= len(plan) for plan in plans)
