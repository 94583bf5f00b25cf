"""Faults and operator actions. Each is a method, chosen by the seeded RNG.

When the workload ends, all faults except lost disks are repaired, and pending member removals are completed.
"""

import random
from typing import TYPE_CHECKING

from rewinddb.consensus.messages import ChangeKind, ConfChange, MemberChange, Transition
from rewinddb.model.errors import NotLeader, Overloaded
from tests.sim.network import NetworkConditions
from tests.sim.refills import request_refill
from tests.sim.server import SimServer

if TYPE_CHECKING:
    from tests.sim.simulation import Simulation

MAX_SERVERS = 7
ADD, REMOVE, LEARN = ChangeKind.ADD_VOTER, ChangeKind.REMOVE, ChangeKind.ADD_LEARNER


class Faults:
    """The fault injector."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._rng = simulation.world.rng
        self._impatience = random.Random(simulation.world.seed)
        self._aftermath = random.Random(simulation.world.seed)
        self._clocks = random.Random(simulation.world.seed)
        self.counts: dict[str, int] = {}

    def work(self) -> None:
        """Injects one fault and schedules the next."""
        simulation, world = self._simulation, self._world
        if not simulation.is_busy:
            return
        plan = simulation.plan
        if plan.faults:
            name = self._rng.choice(plan.faults)
            if getattr(self, name)():
                self.counts[name] = self.counts.get(name, 0) + 1
        world.after(self._rng.expovariate(1 / plan.fault_every_s), self.work)

    def _some_time(self, longest: float = 4.0) -> float:
        return self._rng.uniform(0.05, longest)

    def _victim(self) -> SimServer | None:
        """Any running server, often the leader."""
        leader = self._simulation.leader()
        if leader is not None and self._world.chance(0.4):
            return leader
        running = self._simulation.running()
        return self._rng.choice(running) if running else None

    # -- the network

    def weather(self) -> bool:
        """Drops, duplicates, delays and reorders messages for a while."""
        network = self._simulation.network
        if network.weather != NetworkConditions():
            return False
        network.weather = NetworkConditions(
            loss=self._rng.choice([0.0, 0.05, 0.3]),
            repeat=self._rng.choice([0.0, 0.1]),
            delay_max=self._rng.choice([0.005, 0.05, 0.3]),
            late=self._rng.choice([0.0, 0.05]),
        )
        self._world.log("the weather gets bad")
        self._world.after(self._some_time(), self._clear_up)
        return True

    def _clear_up(self) -> None:
        self._simulation.network.weather = NetworkConditions()

    def _heal_later(self, longest: float = 5.0) -> None:
        self._world.after(self._some_time(longest), self._simulation.network.heal)

    def partition(self) -> bool:
        """Partitions the servers into two groups."""
        members = [server.id for server in self._simulation.servers.values()]
        self._rng.shuffle(members)
        at = self._rng.randrange(len(members) + 1)
        self._world.log(f"the network splits: {sorted(members[:at])} from {sorted(members[at:])}")
        self._simulation.network.split(members[:at], members[at:])
        self._heal_later()
        return True

    def isolate_leader(self) -> bool:
        """Isolates the leader, in one direction or both."""
        leader = self._simulation.leader()
        if leader is None:
            return False
        others = [server.id for server in self._simulation.servers.values() if server is not leader]
        network, way = self._simulation.network, self._rng.randrange(3)
        self._world.log(f"leader {leader.id} is cut off ({('both ways', 'cannot send', 'cannot hear')[way]})")
        if way == 2:
            network.split(others, [leader.id], one_way=True)
        else:
            network.split([leader.id], others, one_way=way == 1)
        self._heal_later()
        return True

    def one_way(self) -> bool:
        """Cuts some links in one direction."""
        members = [server.id for server in self._simulation.servers.values()]
        for _ in range(self._rng.randrange(1, 4)):
            self._simulation.network.cut.add((self._rng.choice(members), self._rng.choice(members)))
        self._heal_later()
        return True

    # -- processes and machines

    def kill(self) -> bool:
        """kill -9."""
        return self._crash(power=False)

    def power_cut(self) -> bool:
        """One machine loses power."""
        return self._crash(power=True)

    def _crash(self, power: bool) -> bool:
        server = self._victim()
        if server is None:
            return False
        server.crash(power)
        return True

    def power_cut_all(self) -> bool:
        """All machines lose power at once."""
        for server in self._simulation.running():
            server.crash(power=True)
        return True

    def stop(self) -> bool:
        """Stops a server cleanly, transferring leadership if it is the leader."""
        server = self._victim()
        if server is None:
            return False
        if server.node.is_leader and server.node.core.others:
            server.node.transfer_leadership(self._rng.choice(server.node.core.others))
        server.stop()
        return True

    def pause(self) -> bool:
        """SIGSTOP, and SIGCONT later."""
        server = self._victim()
        if server is None:
            return False
        self._world.log(f"server {server.id} is paused")
        clock = server.clock
        clock.pause()
        self._world.after(self._some_time(), clock.go_on)
        return True

    def wall_clock(self) -> bool:
        """A server's wall clock jumps, or those of all do."""
        server = self._victim()
        if server is None:
            return False
        server.wall_offset = self._rng.uniform(-1e6, 1e6)
        if self._clocks.random() < 0.3:
            for other in self._simulation.servers.values():
                other.wall_offset = server.wall_offset
        return True

    # -- disks

    def slow_disk(self) -> bool:
        """A disk takes long to sync."""
        server = self._victim()
        if server is None:
            return False
        server.sync_delay = self._rng.choice([0.02, 0.2, 1.0])
        self._world.log(f"server {server.id} has a slow disk")
        self._world.after(self._some_time(), self._speed_up, server)
        return True

    def _speed_up(self, server: SimServer) -> None:
        server.sync_delay = 0.001

    def failing_sync(self) -> bool:
        """The next sync fails, which stops the process. A power loss may follow and discard the unwritten data."""
        server = self._victim()
        if server is None:
            return False
        server.disk.fails_sync = True
        if self._aftermath.random() < 0.5:
            self._world.after(self._aftermath.uniform(0.05, 10.0), server.crash, True)  # noqa: FBT003
        return True

    def full_disk(self) -> bool:
        """The next write finds no space, which stops the process."""
        server = self._victim()
        if server is None:
            return False
        server.disk.is_full = True
        return True

    def rot(self) -> bool:
        """Flips a bit on the disk of a stopped server, which must then refuse to start and is replaced."""
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or leader.node.core.tracker.membership.is_joint:
            return False
        voters = leader.node.core.tracker.membership.voters
        lost = [member for member in voters if not simulation.servers[member].is_running]
        server = self._victim()
        if server is None or len(voters) < 3 or lost or simulation.has_lost_disk:
            return False
        server.crash(power=False)
        if server.disk.rot():
            self._world.log(f"the disk of server {server.id} rots")
            server.is_rotten = True
            simulation.has_lost_disk = True
        return True

    def damaged_rows(self) -> bool:
        """A scrub finds damage in the rows of one server, or applying meets it."""
        simulation, server = self._simulation, self._victim()
        if server is None or simulation.plan.servers < 3 or any(one.is_damaged for one in simulation.alive()):
            return False
        self._world.log(f"the rows of server {server.id} are damaged")
        server.is_damaged, server.fails_to_apply = True, self._world.chance(0.5)
        self._world.after(self._some_time(1.0), request_refill, simulation, server)
        return True

    # -- the operator

    def transfer(self) -> bool:
        """Transfers leadership."""
        leader = self._simulation.leader()
        if leader is None or not leader.node.core.others:
            return False
        to = self._rng.choice(leader.node.core.others)
        self._world.log(f"leader {leader.id} is asked to hand over to {to}")
        leader.node.transfer_leadership(to)
        return True

    def membership(self) -> bool:
        """Changes the membership, sometimes before the previous change has completed."""
        leader = self._simulation.leader()
        if leader is None or not self._request_change(leader):
            return False
        while self._impatience.random() < 0.4 and self._request_change(leader):
            pass
        return True

    def _request_change(self, leader: SimServer) -> bool:
        change = self._choose_change(leader)
        if change is None:
            return False
        try:
            leader.node.propose_conf_change(change)
        except NotLeader, Overloaded:
            return False
        names = " ".join(f"{each.kind.name} {each.member_id}" for each in change.changes)
        self._world.log(f"leader {leader.id} is asked for {names or 'leaving the joint configuration'}")
        return True

    def _choose_change(self, leader: SimServer) -> ConfChange | None:
        simulation, rng = self._simulation, self._rng
        membership = leader.node.core.tracker.membership
        if membership.is_joint:
            return None if membership.auto_leave else ConfChange()
        voters, learners = sorted(membership.voters), sorted(membership.learners)
        broken = [member for member in voters + learners if simulation.servers[member].is_broken]
        if broken:
            return ConfChange((MemberChange(REMOVE, broken[0]),))
        fresh = [member for member in learners if simulation.servers[member].is_running]
        choices: list[tuple[MemberChange, ...]] = []
        if len(simulation.alive()) < MAX_SERVERS:
            choices.append((MemberChange(LEARN, 0),))
        if fresh:
            choices.append((MemberChange(ADD, rng.choice(fresh)),))
        if len(voters) > 3:
            choices += [(MemberChange(REMOVE, rng.choice(voters)),), (MemberChange(LEARN, rng.choice(voters)),)]
        if fresh and len(voters) >= 3:
            choices.append((MemberChange(ADD, rng.choice(fresh)), MemberChange(REMOVE, rng.choice(voters))))
            choices.append((MemberChange(ADD, rng.choice(fresh)), MemberChange(LEARN, rng.choice(voters))))
        if not choices:
            return None
        changes = rng.choice(choices)
        if changes == (MemberChange(LEARN, 0),):
            changes = (MemberChange(LEARN, simulation.add_server().id),)
        transition = rng.choice(list(Transition)) if len(changes) > 1 else Transition.AUTO
        return ConfChange(changes, transition)
