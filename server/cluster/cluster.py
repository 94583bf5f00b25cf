"""This server's role in the cluster: tracks members, exchanges status and reconciles the Raft configuration.

The leader makes all decisions, from the replicated documents and the members' reports. Followers only report their own
status. A single server runs the same code as a cluster of one.
"""

import logging
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Final, Protocol

import orjson
from twisted.internet.defer import Deferred

from rewinddb.consensus.messages import ConfChange, ConfState
from rewinddb.consensus.node import Node
from rewinddb.consensus.tracker import Flow
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import SystemEffect
from rewinddb.model.storage_findings import StorageStatus
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import LEADERLESS_AFTER_MS, Forwarder
from rewinddb.reql.context.responses import ATOM, SERVER_ADDRESS, QueryContext, Response
from rewinddb.server.cluster.control_messages import CONTROL_PREFIX, KIND_BYTES, Control
from rewinddb.server.cluster.elections import ElectionCounter
from rewinddb.server.cluster.health import ClusterView, Health, judge, judge_quorum, leaderless_cause, member_metrics
from rewinddb.server.cluster.health_labels import SLOW
from rewinddb.server.cluster.leadership_transfer import SLOW_DRAIN_TIMEOUT_S, WRITE_DRAIN_TIMEOUT_S, LeadershipTransfer
from rewinddb.server.cluster.member_queries import update_member
from rewinddb.server.cluster.member_status import (
    STATUS_TTL_S,
    MemberStatus,
    MemberStatuses,
    encode_status,
)
from rewinddb.server.cluster.members import (
    MEMBERS,
    FollowerProgress,
    LocalMember,
    Member,
    choose_successor,
    current_members,
    delete_foreign_members,
    is_quorum,
    must_step_down,
    next_conf_changes,
    read_member_documents,
    role_of,
    split_address,
    with_reported_fields,
)
from rewinddb.server.cluster.progress import WINDOW_S, ProgressMonitor
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.loop_lag import LoopLag
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.host.periodic_tasks import PeriodicTasks

log = logging.getLogger("rewinddb.server")

SHUTDOWN_TRANSFER_TIMEOUT_S: Final = 3.0
POLL_INTERVAL_S: Final = 0.02
OLD_LEADER_TIMEOUT_S: Final = 2.0  # after a leader change, the old leader's unresolved writes fail after this time
STEP_DOWN_INTERVAL_S: Final = 5.0
NO_SUCCESSOR_LOG_INTERVAL_S: Final = 60.0
UNFIT_DELAY_TIMEOUTS: Final = 2  # an unfit member campaigns this much later: only its log may be able to win
HEARD_S: Final = 2.0  # a member reports every second
REMOVED_LINK_GRACE_S: Final = 1.0  # keeps the link to a removed member open so that it learns of its removal

REMOVED_ERROR: Final = RewindError(
    "This server was removed from its cluster.",
    "It can rejoin only as a new member, with an empty data directory and an invitation.",
)


def old_leader_silence_s(election_timeout_s: float) -> float:
    """After a leader change, the queries forwarded to the old leader fail if it sends no status for this long."""
    return max(OLD_LEADER_TIMEOUT_S, 2 * election_timeout_s)


class Links(Protocol):
    """The connections to the other servers (`server.cluster.links`)."""

    names: Mapping[int, str]

    def send_query(self, member: int, payload: bytes) -> bool:
        """Sends a non-Raft message to a member. Returns False if there is no link."""

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Sets the members to connect to, and closes other links."""

    def is_linked(self, member: int) -> bool: ...
    def link_problem(self, member: int) -> str: ...
    def sent_bytes(self, member: int) -> int: ...
    def snapshot_progress(self, member: int) -> tuple[int, int] | None:
        """Returns (bytes received, total bytes) of a snapshot that is being sent to a member."""


@dataclass(eq=False, repr=False)
class Cluster:
    """This server as a member of its cluster.

    Args:
        details: Returns what system tables show about this server.
        indexes_waiting: Returns the number of secondary indexes that are still being built.
        storage_status: Returns the results of the storage checks, or None on a branch, which runs none.
        on_removed: Shuts the server down.

    Attributes:
        is_out_of_space: Returns whether writes are refused or waiting for lack of space.
        on_disk_status: Called when another member reports a full disk.
        health: This member's, as of the last second.
        is_withdrawn: It is not ready for clients, because it would delay them and another member would not.
        could_be_ready: Returns whether it is ready apart from that.
    """

    me: LocalMember
    _: KW_ONLY
    node: Node
    replica: Replica
    catalog: Catalog
    links: Links
    forwarder: Forwarder
    fibers: FiberPool
    reactor: Any
    timers: LoopTimers
    details: Callable[[], dict[str, Any]]
    disk: Disk
    indexes_waiting: Callable[[], int]
    storage_status: Callable[[], StorageStatus | None]
    propose: Callable[[list[Effect]], Deferred[None]]
    on_removed: Callable[[RewindError], None]
    stalls: LoopLag
    progress: ProgressMonitor
    election_timeout_s: float = 0.0

    def __post_init__(self) -> None:
        self._silence_s = old_leader_silence_s(self.election_timeout_s)
        self.cluster_id = self.me.cluster_id
        self.member_id = self.me.member_id
        self.is_stopping = False
        self.is_out_of_space: Callable[[], bool] = lambda: False
        self.on_disk_status: Callable[[], object] = lambda: None
        self.elections = ElectionCounter(self.reactor.seconds)
        self.health = Health("ok")
        self.is_withdrawn = False
        self.could_be_ready: Callable[[], bool] = lambda: False
        self._leadership_transfer = LeadershipTransfer(self.node, self.replica, self.reactor)
        self._member_statuses = MemberStatuses(self.me.member_id, self.reactor.seconds, self.now_ms)
        self.delays = self._member_statuses.delays
        self._handlers: dict[bytes, Callable[[int, bytes], None]] = {
            Control.STATUS: self._on_status,
            Control.REMOVAL_NOTICE: lambda member, message: self.on_removed(REMOVED_ERROR),
        }
        self.every_second = PeriodicTasks(
            self.progress.tick,
            self._check_links,
            self.fitness_changed,
            self._update_own_document,
            self._check_leadership,
            self.reconcile,
        )
        self._members: dict[int, Member] = {}
        self._member_documents: dict[int, Member] = {}
        self._members_revision = -1  # catalog revision of the cached members
        self._addresses: dict[int, str] = {}  # the addresses that members reported
        self._previous_leader: int | None = None
        self._led_raft_term = 0  # the last in which this member was the leader
        self._pending_change = 0  # the log index of the last change proposed here
        self._stepped_down_s = self._found_no_successor_s = float("-inf")
        self._linked_ticks: dict[int, int] = {}  # for how long each outgoing link has been up
        self._unlinked_ticks = 0
        self._document_update = BackgroundTask("the update of this member's document", log, level=logging.INFO)
        self._reported_leaderless = False

    # -- state

    @property
    def members(self) -> dict[int, Member]:
        """The `current_members`, as applied on this server."""
        self._refresh_members()
        return self._members

    @property
    def _documents(self) -> dict[int, Member]:
        """Includes the removed members."""
        self._refresh_members()
        return self._member_documents

    def _refresh_members(self) -> None:
        if self._members_revision != self.catalog.revision:
            self._members = current_members(self.catalog, self.cluster_id)
            self._member_documents = read_member_documents(self.catalog, self.cluster_id)
            self._members_revision = self.catalog.revision

    @property
    def name(self) -> str:
        return self._documents[self.member_id].name if self.member_id in self._documents else self.me.name

    @property
    def conf(self) -> ConfState:
        """The Raft configuration, as applied on this server."""
        return self.node.core.tracker.membership.conf_state()

    @property
    def leader_id(self) -> int | None:
        return self.node.leader_id

    @property
    def is_sole_voter(self) -> bool:
        conf = self.conf
        return conf.voters == (self.member_id,) and not conf.voters_outgoing

    @property
    def is_standalone(self) -> bool:
        """Whether the cluster has never had another member."""
        return self._documents.keys() <= {self.member_id}

    @property
    def is_registering(self) -> bool:
        """Whether this server has proposed its first member document, and still waits for it."""
        return self._document_update.is_running and self.member_id not in self._documents

    @property
    def has_responsive_quorum(self) -> bool:
        """Whether this member and those that have reported recently are a quorum."""
        return is_quorum(self.conf, {self.member_id, *filter(self.status_of, self.node.core.others)})

    @property
    def has_staying_quorum(self) -> bool:
        """Whether the responsive members that are not stopping are a quorum."""
        others = {one for one in self.node.core.others if (status := self.status_of(one)) and not status.is_stopping}
        return is_quorum(self.conf, others if self.is_stopping else {self.member_id, *others})

    def full_quorum(self) -> list[str]:
        """The names of the other members with a full disk, if the responsive ones are a quorum only with them."""
        statuses = {one: status for one in self.node.core.others if (status := self.status_of(one))}
        full = {one for one, status in statuses.items() if status.is_disk_full and one in self._documents}
        responsive = {self.member_id, *statuses}
        is_needed = full and is_quorum(self.conf, responsive) and not is_quorum(self.conf, responsive - full)
        return sorted(self._documents[one].name for one in full) if is_needed else []

    def is_blocked_by_full_disks(self) -> bool:
        """Whether writes are refused because of the disks of other members."""
        leader = self._member_statuses.of(self.leader_id or 0)
        return (leader is not None and leader.is_disk_full) or bool(self.full_quorum())

    def has_known_leader(self) -> bool:
        """Whether this server has known a leader, possibly itself, since it started."""
        return self._previous_leader is not None

    def now_ms(self) -> int:
        """Returns the wall clock time."""
        return time.time_ns() // 1_000_000

    def active(self) -> list[int]:
        """Returns the responsive members, this one first. Meaningful only on the leader."""
        return [
            self.member_id,
            *(member for member, followers in self._follower_progress().items() if followers.is_active),
        ]

    def _follower_progress(self) -> dict[int, FollowerProgress]:
        core = self.node.core
        if not core.is_leader:
            return {}
        progress = core.tracker.progress
        return {member: FollowerProgress(progress[member].match, self._is_active(member)) for member in core.others}

    def _is_active(self, member: int) -> bool:
        """Whether a member responds. Raft's own flag is also set for a member that was just added."""
        progress = self.node.core.tracker.progress[member]
        return progress.match > 0 and self.status_of(member) is not None

    def admit(self, member_id: int, server_id: str) -> str:
        """Returns the reason for refusing a server's link, or "" (the `Admit` port of consensus/link_protocol)."""
        member = self._documents.get(member_id)
        if member is None:
            return ""  # it may have joined after the applied index; it must know the secret anyway
        if self._has_left(member):
            return (
                f"Member {member_id} was removed from the cluster. It can rejoin only as a new member, with an "
                "empty data directory and an invitation."
            )
        if member.server_id != server_id:
            return (
                f"Member {member_id} is another server. A server that lost its disk can rejoin only as a new "
                "member, with an empty data directory and an invitation."
            )
        return ""

    def _has_left(self, member: Member) -> bool:
        """Whether a member was removed and is no longer in the Raft configuration."""
        return member.is_removed and not role_of(member.member_id, self.conf)

    def status(self) -> MemberStatus:
        core, is_nearly_full = self.node.core, self.disk.is_nearly_full
        return MemberStatus(
            self.node.applied_index,
            core.log.committed,
            core.last_index,
            round(self.stalls.longest_ms(), 1),
            self.disk.usage.free_bytes,
            is_nearly_full or self.is_out_of_space(),
            self.indexes_waiting(),
            self._linked(),
            self.node.silent_ms,
            self.me.address,
            self.now_ms(),
            round(self.progress.longest_sync_ms, 1),
            self.is_stopping,
            self.storage_status(),
            self.progress.slow_seconds,
            is_disk_full=self.is_out_of_space(),
            progress=self.progress.progress,
            round_trips=self.delays.round_trips(),
            unlinked_s=self._unlinked_ticks,
            recent_elections=self.elections.recent(),
            disk=self.disk.usage,
            is_ready=self.could_be_ready(),
        )

    def status_of(self, member_id: int) -> MemberStatus | None:
        """Returns a member's latest status, or None if it has not reported recently."""
        if member_id == self.member_id:
            return self.status()
        return self._member_statuses.of(member_id) if self.links.is_linked(member_id) else None

    def _linked(self) -> list[int]:
        return [member for member in self.node.core.others if self.links.is_linked(member)]

    def linked_members(self, member_id: int) -> list[int] | None:
        """Returns the members that a member is linked to, or None if unknown. A cheap alternative to `status`."""
        if member_id == self.member_id:
            return self._linked()
        status = self.status_of(member_id)
        return None if status is None else status.connected

    def view(self, own: MemberStatus | None = None) -> ClusterView:
        """Returns what `judge` needs. `own` is this member's status, if the caller has it."""
        core, conf = self.node.core, self.conf
        others = {*core.others, *self._documents} - {self.member_id}
        statuses = {one: status for one in others if (status := self.status_of(one))}
        tracked = core.tracker.progress if core.is_leader else {}
        return ClusterView(
            self.leader_id,
            {*conf.voters, *conf.voters_outgoing},
            {*conf.learners, *conf.learners_next},
            {one: member.name for one, member in self._documents.items()},
            {**statuses, self.member_id: own or self.status()},
            starting=[
                one for one in others if self.links.is_linked(one) and self._linked_ticks.get(one, 0) <= STATUS_TTL_S
            ],
            receiving=[one for one, progress in tracked.items() if progress.flow is Flow.SNAPSHOT],
        )

    def member_status_fields(self, member: Member) -> dict[str, Any]:
        """Returns the status fields of a member's row in `rethinkdb.members`."""
        member_id, core = member.member_id, self.node.core
        view = self.view()
        status = view.statuses.get(member_id)
        is_tracked = core.is_leader and member_id != self.member_id
        progress = core.tracker.progress.get(member_id) if is_tracked else None
        metrics = member_metrics(status, progress, core.log.committed, self.links.snapshot_progress(member_id))
        clock = {"clock_ahead_ms": self._member_statuses.ahead_ms(member_id)} if status is not None else {}
        return {"health": judge(member_id, view).label, "quorum": judge_quorum(view), **metrics, **clock}

    def last_heard_ms(self, member_id: int) -> int | None:
        """Returns when a member last reported to this one, or None if it has not since this one started."""
        return self._member_statuses.heard_ms.get(member_id)

    # -- lifecycle

    def set_address(self, address: str) -> None:
        """Sets this server's advertised address once its port is known."""
        self.me = replace(self.me, address=address)

    def start(self) -> None:
        self.connect()
        self.stalls.start()
        self.every_second.start(self.timers)

    def announce_stop(self) -> None:
        """Reports to the other members that this one is about to exit."""
        self.is_stopping = True
        self._send_status()

    def stop(self) -> None:
        self.stalls.stop()
        self.every_second.stop()

    def connect(self) -> None:
        known = {**self.me.peers, **self._addresses}  # a member with damaged rows lacks some or all documents
        addresses = {member: address for member, address in known.items() if member not in self._documents}
        for member in self._documents.values():
            if not self._has_left(member):
                addresses[member.member_id] = self._addresses.get(member.member_id, member.address)
        addresses.pop(self.member_id, None)
        split = {member: split_address(address) for member, address in addresses.items()}
        self.links.names = {one: member.name for one, member in self._documents.items()}
        self.links.set_members({member: address for member, address in split.items() if address is not None})

    def catalog_changed(self, effect: Effect) -> None:
        if (change := SystemEffect.of(effect)) and change.collection == MEMBERS:
            self.connect()
            self._check_own_removal()

    def replaced(self) -> None:
        """Called after a snapshot has replaced the applied state."""
        self._members_revision = -1
        self.connect()
        self._check_own_removal()

    def _check_own_removal(self) -> None:
        own = self._documents.get(self.member_id)
        if own is not None and self._has_left(own):
            self.on_removed(REMOVED_ERROR)

    def conf_changed(self) -> None:
        """Called after the Raft configuration has changed."""
        for member in self._documents.values():
            if self._has_left(member):
                self.links.send_query(member.member_id, Control.REMOVAL_NOTICE)
        self.reactor.callLater(REMOVED_LINK_GRACE_S, self.connect)
        self._check_own_removal()
        self.reactor.callLater(0, self.reconcile)

    def leadership_changed(self) -> None:
        """Called when the known leader changes."""
        before, now, core = self._previous_leader, self.node.leader_id, self.node.core
        if now is not None:
            self.elections.on_leader(core.raft_term, is_transfer=core.transfer_term == core.raft_term)
        if now is not None and (now != before or self._reported_leaderless):
            self._reported_leaderless = False
            log.info("member %d is the leader", now)
        if now is not None and now != before:
            self._previous_leader = now
            self._send_status()  # so that the leader lists a newly started member as ready
            if before is not None and before != self.member_id:
                self.reactor.callLater(self._silence_s, self._abandon_forwarded, before, self.forwarder.forwarded_count)
        if now == self.member_id:
            self._led_raft_term = self.node.core.raft_term
        elif before == self.member_id:
            self.reactor.callLater(OLD_LEADER_TIMEOUT_S, self.node.fail_waiters, self._led_raft_term)

    def _abandon_forwarded(self, leader: int, forwarded_count: int) -> None:
        is_silent = self._member_statuses.of(leader, self._silence_s) is None  # a live one still serves its streams
        if is_silent and self.node.leader_id != leader:
            self.forwarder.abandon(leader, forwarded_count)

    # -- messages from other members

    def on_message(self, member: int, payload: bytes) -> None:
        """Handles a message that does not belong to Raft. Raises msgspec.DecodeError if it is malformed."""
        if not payload.startswith(CONTROL_PREFIX):
            self.forwarder.on_message(member, payload)
        elif payload[:KIND_BYTES] in self._handlers:  # else from a newer version
            self._handlers[payload[:KIND_BYTES]](member, payload)

    def add_handler(self, kind: Control, handler: Callable[[int, bytes], None]) -> None:
        """Registers `handler(member, message)` for messages of that kind. It may raise msgspec.DecodeError."""
        if kind in self._handlers:
            raise AssertionError(f"{kind.name} already has a handler")
        self._handlers[kind] = handler

    def send(self, member: int, message: bytes) -> bool:
        """Sends a control message, on a best-effort basis. Returns False if there is no link."""
        return self.links.send_query(member, message)

    def _on_status(self, member: int, message: bytes) -> None:
        status = self._member_statuses.on_status(member, message)
        self._update_address(member, status.address)
        if status.is_disk_full:
            self.on_disk_status()

    def _update_address(self, member: int, address: str) -> None:
        """Reconnects to the address that a member reported, without waiting for its document to change."""
        if address and self._addresses.get(member) != address and split_address(address) is not None:
            self._addresses[member] = address
            self.connect()

    # -- every second

    def _send_status(self, status: MemberStatus | None = None) -> None:
        if others := self.node.core.others:
            status = status or self.status()
            status.probe = self.delays.probe({member: self.links.sent_bytes(member) for member in others})
            message = encode_status(status)
            for member in others:
                self.links.send_query(member, message)

    def reconcile(self) -> None:
        """On the leader, proposes the next change that brings the Raft configuration in line with the documents."""
        node, core = self.node, self.node.core
        if not node.can_serve or node.applied_index < self._pending_change:
            return
        members, conf = self._documents, self.conf
        if must_step_down(members, conf, self.member_id):
            self.step_down("it is being removed or demoted")
        changes = next_conf_changes(members, conf, self._follower_progress(), core.last_index, self.member_id)
        if not changes:
            return
        try:
            self._pending_change, _ = node.propose_conf_change(ConfChange(tuple(changes)))
        except RewindError as error:
            log.info("could not change the Raft configuration yet: %s", error)
            return
        for change in changes:
            log.info("member %d: %s", change.member_id, change.kind.name.lower().replace("_", " "))

    def _check_leadership(self) -> None:
        if self.leader_id is None and self.node.silent_ms > LEADERLESS_AFTER_MS and not self._reported_leaderless:
            self._reported_leaderless = True
            log.warning("the cluster has no leader: %s", leaderless_cause(self.view()))

    def _check_links(self) -> None:
        self._linked_ticks = {member: self._linked_ticks.get(member, 0) + 1 for member in self._linked()}
        leader = self.leader_id
        # After the leader's death, the link is down too, but the leader is not heard either.
        is_unlinked = (
            leader is not None and leader not in self._linked_ticks and self._member_statuses.of(leader, HEARD_S)
        )
        self._unlinked_ticks = self._unlinked_ticks + 1 if is_unlinked else 0

    def fitness_changed(self) -> None:
        """Reports this member's status, and acts on its health. Called every second, and on a finding or a repair."""
        own = self.status()
        self._send_status(own)
        view, before = self.view(own), self.health
        self.health = health = judge(self.member_id, view)
        if (health.label, health.cause) != (before.label, before.cause):
            if health.problem:
                log.warning("this member's health is `%s`: %s", health.label, health.description)
            elif before.problem:
                log.info("this member is healthy again")
        self.is_withdrawn = health.delays_clients and self._has_substitute(view)
        core = self.node.core
        defers = health.is_unfit and any(judge(voter, view).is_sound for voter in view.voters)
        core.campaign_delay_ticks = UNFIT_DELAY_TIMEOUTS * core.config.election_ticks if defers else 0
        if core.is_leader and not self.is_sole_voter:
            self._step_down_if_unfit(view)

    def _has_substitute(self, view: ClusterView) -> bool:
        """Unlike `status_of`, this needs no outgoing link, which may be the very problem."""
        heard = {one: status for one in self.node.core.others if (status := self._member_statuses.of(one))}
        view = replace(view, statuses={**view.statuses, **heard})
        return any(judge(one, view).takes_clients for one in heard)

    def _step_down_if_unfit(self, view: ClusterView) -> None:
        health = self.health
        if health.delays_clients:
            sound = [voter for voter in view.voters if judge(voter, view).is_sound]
            self.step_down(health.problem, sound, SLOW_DRAIN_TIMEOUT_S if health.label == SLOW else 0)
        elif health.is_unfit:
            self.step_down(health.problem)
        elif health.faster_members and self.reactor.seconds() - self._stepped_down_s >= WINDOW_S:
            self.step_down("it is slow most of the time", health.faster_members, SLOW_DRAIN_TIMEOUT_S)

    def step_down(
        self, reason: str, candidates: Collection[int] | None = None, drain_s: float = WRITE_DRAIN_TIMEOUT_S
    ) -> None:
        """Transfers leadership to another member, or to one of `candidates`, if a suitable one exists."""
        now = self.reactor.seconds()
        if now - self._stepped_down_s < STEP_DOWN_INTERVAL_S:
            return
        successor = self._successor(candidates)
        if successor is not None:
            self._stepped_down_s = now
            log.info("transferring leadership to member %d: %s", successor, reason)
            self._leadership_transfer.transfer_to(successor, drain_s)
        elif now - self._found_no_successor_s >= NO_SUCCESSOR_LOG_INTERVAL_S:
            self._found_no_successor_s = now
            log.warning("this member should step down (%s), but no other member can be the leader", reason)

    def prepare_pause(self, is_urgent: bool) -> bool:
        """Returns whether this member can pause without causing an election. If urgent, a leader steps down."""
        if not self.node.is_leader or self.is_sole_voter:
            return True
        if is_urgent:
            self.step_down("it is near its memory limit, and has to collect its garbage")
        return False

    def _successor(self, candidates: Collection[int] | None = None) -> int | None:
        followers = self._follower_progress()
        if candidates is not None:
            followers = {member: progress for member, progress in followers.items() if member in candidates}
        unfit, unready, view = [], [], self.view()
        for member in followers:
            status = view.statuses.get(member)
            wanted = self._documents[member].wanted if member in self._documents else role_of(member, self.conf)
            if status is None or judge(member, view).is_unfit or status.is_stopping or wanted != "voter":
                unfit.append(member)
            elif status.indexes_waiting:
                unready.append(member)
        best = choose_successor(self.conf, followers, [*unfit, *unready], self.member_id)
        return best if best is not None else choose_successor(self.conf, followers, unfit, self.member_id)

    def transfer_to(self, member_id: int) -> None:
        """Transfers leadership to a member as soon as that interrupts no query."""
        self._leadership_transfer.transfer_to(member_id)

    def resign(self) -> Deferred[None]:
        """Transfers leadership before shutdown. Fires when another member leads, or after the timeout."""
        done: Deferred[None] = Deferred()
        until = self.reactor.seconds() + SHUTDOWN_TRANSFER_TIMEOUT_S
        successor = self._successor() if self.node.is_leader and not self.is_sole_voter else None
        if successor is None:
            done.callback(None)
            return done
        log.info("transferring leadership to member %d: this one is stopping", successor)
        self.transfer_to(successor)

        def poll() -> None:
            is_done = not self.node.is_leader and self.node.leader_id is not None
            if is_done or self.reactor.seconds() >= until:
                done.callback(None)
            else:
                self.reactor.callLater(POLL_INTERVAL_S, poll)

        poll()
        return done

    # -- this member's own document

    def _update_own_document(self) -> None:
        """Keeps this member's document up to date, and creates it on the founding server."""
        if self._document_update.is_running or self.node.leader_id is None:
            return
        own = self._documents.get(self.member_id)
        about = self.details()
        reported: dict[str, Any] = {
            "address": self.me.address,
            "version": self.me.version,
            "features": list(self.me.features),
            "about": about,
        }
        if own is None:
            if not (self.node.can_serve and self.is_sole_voter):
                return
            first = Member(
                self.member_id,
                self.cluster_id,
                self.me.server_id,
                self.me.name,
                self.me.address,
                version=self.me.version,
                features=self.me.features,
                joined_ms=int(about.get("started", 0) * 1000),
                about=about,
            )
            effects = [*delete_foreign_members(self.catalog, self.cluster_id), first.effect()]
            self._document_update.start(self.propose, effects)
        elif not own.is_removed and with_reported_fields(own, reported) != own:
            query = update_member(self.member_id, reported)
            self._document_update.start(self.fibers.run_task, lambda: self.run_query(query))

    def run_query(self, body: bytes) -> Any:
        """Runs an internal query on the leader. Must be called in a fiber. Raises ReqlError."""
        answer = self.forwarder.start(body, QueryContext("admin", SERVER_ADDRESS, 0, self.fibers))
        assert isinstance(answer, Response) and answer.kind == ATOM, answer
        result = orjson.loads(answer.items[0])
        if isinstance(result, dict) and result.get("errors"):
            raise RewindError(str(result.get("first_error")))
        return result
