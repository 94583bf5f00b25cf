"""A cluster of fake servers with the backup service.

Only the network and log replication are faked. Real Raft cores elect the leader, and messages between the members go
through the real `Cluster`.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from rewinddb.conf.settings import Settings
from rewinddb.consensus.core import RaftCore
from rewinddb.consensus.messages import NO_MEMBER
from rewinddb.consensus.releases import MEMBER_FEATURES
from rewinddb.server.alerts.accidents import AccidentReporter
from rewinddb.server.alerts.sending import start_sending
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.members import LocalMember, Member
from rewinddb.server.cluster.progress import Progress
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.data.disk_space import Disk, Space
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.loop_lag import LoopLag
from rewinddb.server.monitoring.issues import IssueRegistry
from rewinddb.storage.machine import Machine
from tests.backup.service.fake_server import STEP_S, THREAD_WAIT_S, DiskLog, FakeServer
from tests.consensus.single_member import PLAIN, SingleMember

FREE_BYTES = DISK_BYTES = 1 << 30


class SharedLog(DiskLog):
    """A log whose entries reach all members immediately."""

    def __init__(self, machine: Machine, store: Any, core: RaftCore) -> None:
        super().__init__(machine, store)
        self.core = core
        self.followers: list[SharedLog] = []

    silent_ms = 0

    @property
    def can_serve(self) -> bool:  # type: ignore[override]
        return self.core.is_leader

    @property
    def is_leader(self) -> bool:
        return self.core.is_leader

    @property
    def leader_id(self) -> int | None:
        return self.core.leader_id or None

    @property
    def raft_term(self) -> int:
        return max(self.core.raft_term, 1)

    def propose(self, payload: bytes) -> tuple[int, int]:
        for follower in self.followers:
            DiskLog.propose(follower, payload)
        return super().propose(payload)


class FakeLinks:
    """Links that deliver messages in the next iteration."""

    def __init__(self, members: FakeCluster, member_id: int) -> None:
        self._members = members
        self._member_id = member_id

    def send_query(self, member: int, payload: bytes) -> bool:
        if self._members.is_cut:
            return False
        self._members.sent.append((self._member_id, member, payload))
        return True

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Does nothing: all members are linked from the start."""

    def is_linked(self, member: int) -> bool:
        return not self._members.is_cut

    def link_problem(self, member: int) -> str:
        return ""

    def sent_bytes(self, member: int) -> int:
        return 0

    def snapshot_progress(self, member: int) -> tuple[int, int] | None:
        return None


class FakeMember(FakeServer):
    """One of the servers. Its `turn` advances all of them."""

    log: SharedLog
    free_bytes = FREE_BYTES
    indexes_waiting = 0

    def __init__(self, members: FakeCluster, member: Member, path: Path, monkeypatch: Any) -> None:
        self._members = members
        learners = [at for at, other in members.documents.items() if other.name in members.learners]
        voters = [at for at in members.documents if at not in learners]
        self.raft = SingleMember(voters, config=PLAIN, learners=learners, member_id=member.member_id)
        folder = DataDirectory(path / member.name)
        folder.join(member.cluster_id, member.member_id, member.name, b"secret", {})
        super().__init__(path, monkeypatch, folder, lambda machine, store: SharedLog(machine, store, self.raft.core))
        self._uuids += 1_000_000 * (member.member_id - 1)  # so that two leaders never give tables the same UUID
        me = LocalMember(member.cluster_id, member.member_id, member.server_id, member.name, member.address, "1.0", {})
        self.progress = SimpleNamespace(  # entries are applied at once, so a test has to set what it needs
            progress=Progress(), longest_sync_ms=0.0, slow_seconds=0, tick=lambda: None
        )
        self.cluster = Cluster(
            me,
            node=self.log,  # type: ignore[arg-type]
            replica=self.data,
            catalog=self.machine.catalog,
            links=FakeLinks(members, member.member_id),
            forwarder=None,  # type: ignore[arg-type]
            fibers=self.fibers,
            reactor=self.clock,
            timers=self.clock,  # type: ignore[arg-type]
            details=dict,
            disk=Disk(self.folder.path, lambda path: Space(self.free_bytes, DISK_BYTES), self.clock.seconds),
            indexes_waiting=lambda: self.indexes_waiting,
            storage_status=lambda: None,
            propose=self.propose,
            on_removed=lambda error: None,
            stalls=LoopLag(self.clock),
            progress=self.progress,
        )
        self.shared_status = SharedStatus(self.cluster, self.clock.seconds)
        self.service.connect(self.cluster, self.shared_status)
        self.issues = IssueRegistry()
        self.issues.add(lambda catalog, identifier_format: self.service.issues())
        context = SimpleNamespace(
            settings=Settings(),
            directory=folder,
            reactor=SimpleNamespace(callFromThread=lambda *call: self.launcher.said.put(partial(*call))),
            machine=self.machine,
            cluster=self.cluster,
            shared_status=self.shared_status,
            system_tables=self.system,
            issues=self.issues,
            documents=self.service.documents,
        )
        self._send = start_sending(context, self.clock.seconds, has_watchdog=False)
        self._accidents = AccidentReporter(
            self.data.destructive,
            context.documents,
            self._propose_late,
            self.service.is_recoverable,
            self.clock.seconds,
        )

    def send_alerts(self) -> None:
        self._accidents.tick()
        self._send()

    def turn(self, wait_s: float = THREAD_WAIT_S, step_s: float = STEP_S) -> None:
        self._members.turn(wait_s, step_s)

    def tick(self) -> None:
        """Called once per second."""
        self.cluster.every_second()
        self.shared_status.tick()
        self.send_alerts()


class FakeCluster:
    """The first member leads initially. `learners` names those that never lead."""

    def __init__(self, path: Path, monkeypatch: Any, *names: str, learners: Sequence[str] = ()) -> None:
        self.learners = learners
        self.is_cut = False
        self.sent: list[tuple[int, int, bytes]] = []
        self.tenths = 0
        self.documents = {
            at: Member(at, "c1", f"server-{name}", name, f"{name}:29015", version="1.0", features=MEMBER_FEATURES)
            for at, name in enumerate(names, 1)
        }
        self.worlds = {at: FakeMember(self, member, path, monkeypatch) for at, member in self.documents.items()}
        self.let_lead(names[0])
        for member in self.documents.values():
            self.leader.apply(member.effect())

    @property
    def leader(self) -> FakeMember:
        """The leader, or the first member if there is none."""
        worlds = list(self.worlds.values())
        return next((world for world in worlds if world.log.is_leader), worlds[0])

    def named(self, name: str) -> FakeMember:
        return next(world for at, world in self.worlds.items() if self.documents[at].name == name)

    def let_lead(self, name: str) -> None:
        """Elects a member."""
        elected = self.named(name)
        elected.raft.core.campaign()
        while messages := [message for world in self.worlds.values() for message in world.raft.take()]:
            for message in messages:
                self.worlds[message.to].raft.core.step(message)
        for world in self.worlds.values():
            world.log.followers = []
        elected.log.followers = [world.log for world in self.worlds.values() if world is not elected]

    def retire(self) -> None:
        """Leaves the cluster without a leader."""
        for world in self.worlds.values():
            world.raft.core.become_follower(world.raft.core.raft_term + 1, NO_MEMBER)
            world.log.followers = []

    def turn(self, wait_s: float = THREAD_WAIT_S, step_s: float = STEP_S) -> None:
        """Runs one iteration on all members, and delivers their messages."""
        before, self.tenths = self.tenths, self.tenths + round(10 * step_s)
        for world in self.worlds.values():
            FakeServer.turn(world, wait_s / len(self.worlds), step_s)
            if self.tenths // 10 > before // 10:
                world.tick()
        sent, self.sent = self.sent, []
        for sender, member, payload in sent:
            self.worlds[member].cluster.on_message(sender, payload)

    def stop(self) -> None:
        for world in self.worlds.values():
            world.stop()
