"""Derives a history's parameters from its seed: servers, settings and faults."""

from dataclasses import dataclass
from random import Random


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of one history. Times in seconds."""

    servers: int = 3
    clients: int = 4
    keys: int = 4
    busy_s: float = 20.0
    """The duration of the workload and of fault injection."""
    tick_s: float = 0.1
    heartbeat_ticks: int = 1
    drift: float = 0.04
    """The maximum drift of a server's clock."""
    segment_bytes: int = 32 << 10
    cache_bytes: int = 1 << 20
    flush_bytes: int = 1 << 20
    flush_s: float = 5.0
    keep_entries: int = 1000
    max_message_bytes: int = 1 << 20
    max_committed_bytes: int = 1 << 20
    max_uncommitted_bytes: int = 1 << 20
    max_inflight_messages: int = 64
    check_quorum: bool = True
    pre_vote: bool = True
    lease_reads: bool = False
    group_sends: bool = True
    follower_reads: bool = True
    """Clients also read on followers, through ReadIndex."""
    kernel_syncs: bool = False
    """Short groups use asynchronous syncs instead of the writer thread."""
    iteration_delay_s: float = 0.0
    """The delay of a node iteration. Proposals made meanwhile are batched."""
    cut_in_write: float = 0.0
    """The probability of a power loss during a write."""
    failed_installs: float = 0.0
    """The probability that installing a snapshot fails for lack of space, which stops the process."""
    fault_every_s: float = 1.5
    faults: tuple[str, ...] = ()
    """The names of the enabled faults; see `tests.sim.faults`."""


EVERY_FAULT = (
    "weather",
    "partition",
    "isolate_leader",
    "one_way",
    "kill",
    "power_cut",
    "power_cut_all",
    "stop",
    "pause",
    "slow_disk",
    "failing_sync",
    "full_disk",
    "rot",
    "wall_clock",
    "transfer",
    "membership",
    "membership",
)


STALE_READS = ("isolate_leader", "pause", "transfer", "one_way", "weather", "slow_disk", "kill")
"""Faults that can leave a stale leader."""


COMING_AND_GOING = ("membership", "membership", "membership", "membership", "kill", "pause", "partition", "transfer")
"""Faults that can produce disjoint configurations."""

HANDING_OVER = ("kill", "transfer", "transfer", "slow_disk")
"""Faults that produce leaders which do not know the commit index yet."""


REFILLS = ("damaged_rows",) * 4
"""Added to the faults of every seventh seed."""


def plan_of(seed: int) -> Plan:
    """The plan for a seed: all faults, a few, or a mix that targets one class of bug."""
    rng = Random(seed ^ 0x5EED)
    is_tight = rng.random() < 0.5
    kind = rng.random()
    faults = tuple(sorted(rng.sample(EVERY_FAULT, 5)))
    for share, profile in ((0.4, EVERY_FAULT), (0.6, STALE_READS), (0.75, COMING_AND_GOING), (0.87, HANDING_OVER)):
        if kind < share:
            faults = profile
            break
    is_about_reads = faults in (STALE_READS, HANDING_OVER)
    return Plan(
        servers=rng.choice([1, 3, 3, 3, 3, 5, 5]) if not is_about_reads else rng.choice([3, 5]),
        clients=rng.choice([2, 4, 8]) if not is_about_reads else 8,
        keys=rng.choice([1, 3, 6]) if not is_about_reads else 1,
        heartbeat_ticks=rng.choice([1, 1, 3]),
        segment_bytes=rng.choice([8, 16, 64]) << 10,
        cache_bytes=rng.choice([1 << 10, 1 << 20]),
        flush_bytes=rng.choice([2 << 10, 1 << 20]),
        flush_s=rng.choice([1.0, 5.0]),
        keep_entries=rng.choice([5, 50, 1000]),
        max_message_bytes=rng.choice([64, 512]) if is_tight else 1 << 20,
        max_committed_bytes=rng.choice([100, 1000]) if is_tight else 1 << 20,
        max_uncommitted_bytes=rng.choice([300, 1000]) if is_tight else 1 << 20,
        max_inflight_messages=rng.choice([1, 3, 64]) if is_tight else 64,
        check_quorum=(checks := rng.random() < 0.85),
        # Without either, a member that missed being added again would campaign forever.
        pre_vote=rng.random() < 0.8 or not checks,
        group_sends=rng.random() < 0.8,
        follower_reads=rng.random() < 0.5 or faults is HANDING_OVER,
        cut_in_write=rng.choice([0.0, 0.0005, 0.003]) if not is_about_reads else 0.0,
        fault_every_s=rng.choice([0.4, 1.0, 2.5]),
        faults=(*faults, *REFILLS) if seed % 7 == 6 else faults,
        kernel_syncs=rng.random() < 0.5,
        iteration_delay_s=rng.choice([0.0, 0.0, 0.004]),
    )
