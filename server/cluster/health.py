"""Judges a member's health by its progress and its links.

`judge` is the only such judgement. The label in `rewinddb status`, the issue, the log line, the metrics, readiness,
stepping down and the choice of a successor all follow from its result. It uses only the members' reports, so all
members that have them agree.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct

from rewinddb.consensus.tracker import Progress
from rewinddb.server.cluster.health_labels import DAMAGED, DISK_NEARLY_FULL, SLOW, STALLED, UNREACHABLE, WITHOUT_QUORUM
from rewinddb.server.cluster.member_status import MemberStatus
from rewinddb.server.cluster.progress import MOST_S, SLOW_SYNC_S, WINDOW_S, Cause

STALL_MS: Final = 4500  # the wait is sampled once per second, so this is reached after five to six seconds
WORKING_STALL_MS: Final = 30_000  # a bulk load makes writes wait for compactions, which is no fault
SLOW_LINK_MS: Final = 1000  # round trip
UNLINKED_S: Final = 3  # a member that starts hears the leader a moment before it has connected
MIN_ADVANTAGE: Final = 3  # a slow member yields only to one that is slow this many times less often
MIN_MEASURED_S: Final = 5  # before a member that has started counts as sound
MAX_SUCCESSOR_STALL_MS: Final = 1000.0  # longer stalls skip ticks, so the slow seconds understate them

_REMEDIES: Final = {
    Cause.DISK: "Check its disk, and move the server to a sound one.",
    Cause.ENGINE: "Check the disk that holds its rows.",
    Cause.CPU: "Check its CPU quota, other load on its machine, and swapping.",
    Cause.LINK: "Check the network and the firewall between the members.",
    Cause.QUORUM: "Repair or restart these members.",
}


class Health(NamedTuple):
    """A member's health.

    Attributes:
        problem: What is wrong, as a clause such as "its storage is damaged"; "" for nothing.
        cause: Set if the member holds up writes or clients. It then has the issue `member_stalled`.
        is_sound: It has no problem, and shows no sign of one. Only such a member takes over from another: if all disks
            slow down together, the first member to notice must not hand over to the second.
        takes_clients: It is sound, and ready for clients. Another member withdraws only in favour of such a one.
        faster_members: If it is healthy but a slow leader, for which every write waits, those that are much faster.
    """

    label: str
    problem: str = ""
    cause: Cause | None = None
    is_sound: bool = False
    takes_clients: bool = False
    faster_members: tuple[int, ...] = ()

    @property
    def is_unfit(self) -> bool:
        """Whether the member should not lead. A missing quorum is not the leader's fault."""
        return bool(self.problem) and self.cause is not Cause.QUORUM

    @property
    def delays_clients(self) -> bool:
        """Whether clients are better off on another member."""
        return self.is_unfit and self.cause is not None

    @property
    def description(self) -> str:
        """The problem and its remedy, as sentences."""
        return f"{self.problem[:1].upper()}{self.problem[1:]}. {_REMEDIES[self.cause] if self.cause else ''}".rstrip()


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What one member knows of the cluster.

    Attributes:
        statuses: The recent reports, including its own.
        starting: The members that were just connected, and have not reported yet.
        receiving: The members to which it is sending a snapshot.
    """

    leader_id: int | None
    voters: Collection[int]
    learners: Collection[int]
    names: Mapping[int, str]
    statuses: Mapping[int, MemberStatus]
    starting: Collection[int] = ()
    receiving: Collection[int] = ()

    def name(self, member: int) -> str:
        return self.names.get(member, f"member {member}")


def judge(member: int, view: ClusterView) -> Health:
    """Returns a member's health. The first condition that applies gives the label."""
    status = view.statuses.get(member)
    if status is None:
        return Health("starting" if member in view.starting else UNREACHABLE, "it is unreachable")
    if status.is_damaged:
        return Health(DAMAGED, "its storage is damaged")
    if member not in view.voters and member not in view.learners:
        return Health("joining")
    if member in view.receiving:
        return Health("taking a snapshot")
    # A full disk also stops the log, but has its own issue, and its member still serves reads.
    if not status.is_disk_full and (delayed := _delay(member, status, view)) is not None:
        return delayed
    if status.is_disk_nearly_full:
        return Health(DISK_NEARLY_FULL, "its disk is nearly full")
    progress = status.progress
    is_waiting = progress.wait_ms > 0 and progress.waits_for != Cause.QUORUM
    is_measured = progress.measured_seconds >= MIN_MEASURED_S
    is_rarely_slow = progress.lost_seconds * MIN_ADVANTAGE * WINDOW_S < MOST_S * progress.measured_seconds
    is_sound = is_measured and is_rarely_slow and not is_waiting and not status.unlinked_s
    others = view.statuses.items() if progress.is_slow_leader else ()
    return Health(
        "building indexes" if status.indexes_waiting else "ok",
        is_sound=is_sound,
        takes_clients=is_sound and status.is_ready and not status.is_stopping,
        faster_members=tuple(one for one, other in others if _is_much_faster(other, status)),
    )


def _is_much_faster(other: MemberStatus, leader: MemberStatus) -> bool:
    """An occasional stall does not disqualify a member, since any busy machine has them."""
    if other.progress.measured_seconds < MIN_MEASURED_S or max(other.stall_ms, other.sync_ms) >= MAX_SUCCESSOR_STALL_MS:
        return False
    return other.slow_seconds * MIN_ADVANTAGE * WINDOW_S <= leader.slow_seconds * other.progress.measured_seconds


def _delay(member: int, status: MemberStatus, view: ClusterView) -> Health | None:
    progress, waited = status.progress, f"for {status.progress.wait_ms / 1000:.0f} seconds"
    is_stalled = progress.wait_ms >= (WORKING_STALL_MS if progress.is_engine_working else STALL_MS)
    if status.unlinked_s >= UNLINKED_S:
        return Health(UNREACHABLE, "it hears the leader, but cannot connect to it", Cause.LINK)
    if is_stalled and progress.waits_for == Cause.DISK:
        return Health(STALLED, f"its disk has not completed a sync of the log {waited}", Cause.DISK)
    if is_stalled and progress.waits_for == Cause.ENGINE:
        return Health(STALLED, f"its storage engine has accepted no write {waited}", Cause.ENGINE)
    often = f"in {progress.lost_seconds} of the last {WINDOW_S} seconds"
    if progress.lost_seconds >= MOST_S and progress.lost_to == Cause.DISK:
        return Health(SLOW, f"its disk was slow {often}, with syncs of up to {status.sync_ms / 1000:.1f} s", Cause.DISK)
    if progress.lost_seconds >= MOST_S and progress.lost_to == Cause.CPU:
        problem = f"it was starved of CPU time {often}, with stalls of up to {status.stall_ms / 1000:.1f} s"
        return Health(SLOW, problem, Cause.CPU)
    if slow := _blamed_links(member, view):
        longest_s = max(status.round_trips[one].shortest_ms for one in slow) / 1000
        problem = f"its link to {' and '.join(map(view.name, slow))} is slow, with round trips of {longest_s:.1f} s"
        return Health(SLOW, problem, Cause.LINK)
    if is_stalled and progress.waits_for == Cause.QUORUM and member == view.leader_id:
        others = ((one, judge(one, view).problem) for one in sorted(view.voters) if one != member)
        causes = "; ".join(f"{view.name(one)}: {problem}" for one, problem in others if problem)
        problem = f"its writes have waited {waited} for a quorum ({causes or 'the followers do not acknowledge them'})"
        return Health(WITHOUT_QUORUM, problem, Cause.QUORUM)
    return None


def _blamed_links(member: int, view: ClusterView) -> list[int]:
    """The other ends of a member's slow links, if it is the one to avoid.

    A (leader) ─slow─ B        A and C form a quorum, so B is avoided.
    A (leader) ─slow─ B, C     A is in no fast quorum, so A is avoided, and not its followers.
    """
    slow = _slow_links(member, view)
    if not _has_fast_quorum(slow, view):
        return slow
    if view.leader_id is None or view.leader_id not in slow:
        return []
    # If all the leader's links slow down, a follower may be the first to have enough samples.
    return slow if _has_fast_quorum(_slow_links(view.leader_id, view, is_latest=True), view) else []


def _slow_links(member: int, view: ClusterView, is_latest: bool = False) -> list[int]:
    """A member that is stalled answers late on any link, so the stalls of both ends are subtracted."""
    statuses = view.statuses
    return [
        one
        for one, (shortest_ms, latest_ms) in sorted(statuses[member].round_trips.items())
        if one in statuses
        and (latest_ms if is_latest else shortest_ms - statuses[member].stall_ms - statuses[one].stall_ms)
        >= SLOW_LINK_MS
    ]


def _has_fast_quorum(slow: Collection[int], view: ClusterView) -> bool:
    return 2 * sum(voter not in slow for voter in view.voters) > len(view.voters)


class Quorum(Struct, frozen=True):
    """Whether the cluster can commit writes, and how many more of its voters may fail. A slow voter still counts.

    Attributes:
        state: `stalled` means that the leader has its quorum, but waits for it.
    """

    state: Literal["available", "stalled", "electing", "lost"]
    voters: int
    reachable: int
    needed: int
    spare: int


def judge_quorum(view: ClusterView) -> Quorum:
    labels = {voter: judge(voter, view).label for voter in view.voters}
    reachable, needed = sum(label != UNREACHABLE for label in labels.values()), len(labels) // 2 + 1
    counts = len(labels), reachable, needed, max(reachable - needed, 0)
    if reachable < needed:
        return Quorum("lost", *counts)
    if view.leader_id is None:
        return Quorum("electing", *counts)
    return Quorum("stalled" if labels.get(view.leader_id) in (STALLED, WITHOUT_QUORUM) else "available", *counts)


def leaderless_cause(view: ClusterView) -> str:
    """Why no election has ended, as a clause."""
    problems = {voter: problem for voter in sorted(view.voters) if (problem := judge(voter, view).problem)}
    for voter, status in view.statuses.items():
        if voter in view.voters and status.sync_ms >= 1000 * SLOW_SYNC_S:  # a vote counts once it is synced
            problems.setdefault(voter, f"its disk takes up to {status.sync_ms / 1000:.1f} s for a sync")
    causes = "; ".join(f"{view.name(voter)}: {problem}" for voter, problem in problems.items())
    if 2 * sum(voter in view.statuses for voter in view.voters) <= len(view.voters):
        return f"a majority of the voters is needed ({causes})"
    return f"an election is in progress ({causes})" if causes else "an election is in progress"


def member_metrics(
    status: MemberStatus | None, progress: Progress | None, committed: int, shipped: tuple[int, int] | None
) -> dict[str, Any]:
    """Returns a member's log positions, lag, stalls and free disk space.

    Args:
        committed: this server's commit index.
        shipped: (bytes received, total bytes) of a snapshot that is being sent to the member.
    """
    row: dict[str, Any] = {"log": None, "lag_entries": None}
    if status is not None:
        row["log"] = {
            "last": status.last_index,
            "committed": status.commit_index,
            "applied": status.applied_index,
        }
        row["lag_entries"] = max(0, committed - status.applied_index)
        row["longest_stall_ms"] = status.stall_ms
        row["free_disk_bytes"] = status.free_bytes
        row["leader_heard_ms_ago"] = status.silent_ms
        row["indexes_in_construction"] = status.indexes_waiting
        row["longest_sync_ms"] = status.sync_ms
        row["wait_ms"], row["waits_for"] = status.progress.wait_ms, status.progress.waits_for or None
        row["connected_to"] = status.connected
    if progress is not None:
        row["acknowledged"] = progress.match
        if progress.match:  # otherwise this leader does not know its log yet
            row["lag_entries"] = max(0, committed - progress.match)
    if shipped is not None:
        row["snapshot"] = {"sent_bytes": shipped[0], "bytes": shipped[1]}
    return row
