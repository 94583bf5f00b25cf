"""Simulates days of log time in a cluster whose clocks jump, drift and stop.

Each member runs the real `LogTime`. The log is a list of timestamps and clock steps. Network faults are left to
`tests.sim.simulation`.
"""

from collections.abc import Callable, Mapping
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, succeed

from rewinddb.consensus.messages import Entry, EntryKind
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.clock_steps import CLOCK_STEPS, corrected_ms, parse_steps, skewed_ranges
from rewinddb.model.log.effect import Effect, encode
from rewinddb.server.host.log_clock import MS, SECOND, TOLERANCE
from rewinddb.server.host.log_time import LogTime

BEGAN_MS = 1_800_000_000_000
DAY_S = 86_400


class Memory:
    """An in-memory file, with the methods that `LogTime` uses."""

    def __init__(self) -> None:
        self.content: bytes | None = None

    def read_bytes(self) -> bytes:
        """Raises FileNotFoundError."""
        if self.content is None:
            raise FileNotFoundError
        return self.content

    def write_bytes(self, content: bytes) -> None:
        self.content = content


class Log:
    """The log as `LogTime` reads it, shared by all members."""

    def __init__(self) -> None:
        self.payloads: list[bytes] = []

    def first_index(self) -> int:
        """Nothing was released."""
        return 1

    def last_index(self) -> int:
        """0 if it is empty."""
        return len(self.payloads)

    def term(self, index: int) -> int:
        return 1

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """The entries in [low, high)."""
        found = enumerate(self.payloads[low - 1 : high - 1], low)
        return [Entry(index, 1, EntryKind.NORMAL, payload) for index, payload in found]


class Member:
    """A machine with its clocks and a server. Also stands in for the node and the member statuses."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.number = cluster, number
        self.uptime, self.boots = 7 * SECOND, 0
        self.rate = 1.0  # the rate of its uptime
        self.is_paused = False
        self.apart_s = 0.0  # the error of its system clock
        self.file = Memory()
        self.values: Callable[[], Any] = lambda: None
        self.start()

    def start(self) -> None:
        """Starts the server from its disk."""
        file: Any = self.file
        self.time = LogTime(
            file,
            self.cluster.log,
            lambda: self.uptime,
            self.system,
            lambda: f"boot {self.boots}",
            write_file=Memory.write_bytes,
        )
        self.time.connect(
            self,
            self.cluster.catalog.documents,
            lambda effects: self.cluster.propose(effects(self.cluster.catalog)),
            self,
        )

    def boot(self) -> None:
        """Reboots the machine and restarts the server."""
        self.uptime, self.boots = SECOND, self.boots + 1
        self.start()

    def system(self) -> int:
        """Its system clock."""
        return int((self.cluster.true_s + self.apart_s) * SECOND)

    def pass_second(self) -> None:
        """Pauses the virtual machine, which stops its uptime and its system clock."""
        if self.is_paused:
            self.apart_s -= 1
        else:
            self.uptime += round(SECOND * self.rate)

    # the node

    is_leader = can_serve = property(lambda self: self.cluster.leader is self)
    leader_id = property(lambda self: self.cluster.leader.number)
    last_index = property(lambda self: self.cluster.log.last_index())

    # the status that members exchange

    def publish(self, subject: str, values: Callable[[], Any]) -> None:
        """There is one subject."""
        self.values = values

    def max_delay_s(self, member: int) -> float:
        return 0.0

    def all_of(self, subject: str) -> Mapping[int, tuple[float, Any]]:
        """The current status of all other running members."""
        others = [member for member in self.cluster.members if member is not self and not member.is_paused]
        return {member.number: (0.0, member.values()) for member in others}


class Cluster:
    """Members that share one log. `true_s` is the true time."""

    def __init__(self, members: int = 1, apart_s: float = 0.0) -> None:
        self.true_s = BEGAN_MS / 1000
        self.catalog = Catalog()
        self.log = Log()
        self.times: list[tuple[float, int]] = []
        """For each entry: the true time and its timestamp, in ms."""
        self.members: list[Member] = []
        for number in range(1, members + 1):
            member = Member(self, number)
            member.apart_s = apart_s
            member.start()
            self.members.append(member)
        self.leader = self.members[0]

    def propose(self, effects: list[Effect]) -> Deferred[None]:
        """Writes an entry, which is applied immediately."""
        time_ms = self.leader.time.now_ms()
        self.log.payloads.append(encode(effects, time_ms))
        self.times.append((self.true_s * 1000, time_ms))
        for effect in effects:
            self.catalog.apply(effect)
        return succeed(None)

    def lead(self, member: Member) -> None:
        """Elects another leader."""
        self.leader = member
        member.time.leadership_changed()

    def run(self, seconds: int) -> None:
        """Advances time, with one write per second."""
        for _ in range(seconds):
            self.true_s += 1
            for member in self.members:
                member.pass_second()
            for member in self.members:
                if not member.is_paused:
                    member.time.tick()
            if self.leader.is_paused:
                self.lead(next((member for member in self.members if not member.is_paused), self.leader))
            if not self.leader.is_paused:
                self.propose([])

    @property
    def wrong_s(self) -> float:
        """The error of the log clock."""
        return self.leader.time.now_ms() / 1000 - self.true_s

    def right_times(self) -> list[int]:
        """Each entry's timestamp, corrected by the recorded clock steps."""
        wrong = skewed_ranges(parse_steps(self.catalog.documents(CLOCK_STEPS).values()))
        return [corrected_ms(wrong, index, time_ms) for index, (_, time_ms) in enumerate(self.times, 1)]

    def wrong_entries(self) -> list[float]:
        """The errors of the corrected timestamps, in seconds."""
        return [(right - true_ms) / 1000 for right, (true_ms, _) in zip(self.right_times(), self.times, strict=True)]

    def goes_back(self) -> list[int]:
        """The entries whose corrected timestamp is before that of their predecessor."""
        return _out_of_order(self.right_times())

    def unrecorded_steps(self) -> list[int]:
        """The entries whose own timestamp is before that of their predecessor, without a recorded step."""
        recorded = {step.last_index + 1 for step in parse_steps(self.catalog.documents(CLOCK_STEPS).values())}
        return [index for index in _out_of_order([time_ms for _, time_ms in self.times]) if index not in recorded]


def _out_of_order(times: list[int]) -> list[int]:
    return [at + 1 for at in range(1, len(times)) if times[at] < times[at - 1] - TOLERANCE // MS]


def happen(cluster: Cluster, rng: Random) -> None:
    """Injects a random fault into one clock or all."""
    members = cluster.members if rng.random() < 0.3 else [rng.choice(cluster.members)]
    jump_s = rng.choice([2.0, -2.0, 600.0, -600.0, DAY_S, -DAY_S, 30.0 * DAY_S, -3e8, rng.uniform(-1e5, 1e5)])
    kind = rng.choice(["leap", "leap", "right", "right", "drift", "boot", "restart", "pause", "lead"])
    for member in members:
        if kind == "leap":
            member.apart_s = jump_s
        elif kind == "right":
            member.apart_s = 0.0
        elif kind == "drift":
            member.rate = rng.uniform(0.9999, 1.0001)
        elif (
            kind == "boot" and abs(cluster.wrong_s) < 1
        ):  # otherwise a different clock after a boot looks like long downtime
            member.boot()
        elif kind == "restart":
            member.start()
        elif kind == "pause":
            member.is_paused = True
    if kind == "lead":
        cluster.lead(rng.choice(cluster.members))
    cluster.run(rng.choice([3, 30, 300]))
    for member in members:
        member.is_paused = False
