"""Deliberate bugs that the simulation must detect. Each replaces one function with a faulty version."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from rewinddb.consensus import candidate, core, leader, quorum, reconfigure, replication, tracker
from rewinddb.consensus.follower_reads import FollowerReads
from rewinddb.consensus.messages import NO_MEMBER, Entry, HardState, Kind, Message
from rewinddb.consensus.node import Node
from rewinddb.consensus.raftlog import RaftLog
from rewinddb.consensus.state import RaftState, Role
from rewinddb.consensus.tracker import Tracker
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.write_batch import WriteBatch
from rewinddb.storage.pending_writes import PendingWrites
from rewinddb.wal import reader as log_reader
from rewinddb.wal.record import DecodedSegment
from rewinddb.wal.writer import LogWriter, WrittenGroup


@dataclass(frozen=True, slots=True)
class Mutation:
    """A bug: the attributes to patch and their replacements."""

    name: str
    text: str
    places: tuple[tuple[Any, str, Any], ...]

    @property
    def seed(self) -> int:
        """A seed that is known to expose it."""
        return FOUND_BY.get(self.name, 1)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Activates the bug for the duration of the block."""
        patches = [patch.object(owner, name, value) for owner, name, value in self.places]
        # No bug concerns the slower ticks of a lone voter, and the seeds of FOUND_BY are those without them.
        patches.append(patch.object(Node, "_is_settled_alone", lambda node: False))
        for each in patches:
            each.start()
        try:
            yield
        finally:
            for each in reversed(patches):
                each.stop()


MUTATIONS: list[Mutation] = []

FOUND_BY = {
    "votes_twice": 4,
    "commits_older_terms": 21,
    "half_is_enough": 2,
    "ignores_outgoing_voters": 36,
    "ignores_newer_terms": 11,
    "changes_members_at_will": 44,
    "never_ending_lease": 7,
    "reads_without_quorum": 9,
    "reads_too_early": 30,
    "reads_behind_followers": 40,
    "keeps_old_votes": 9,
    "hides_gathered_rows": 4,
    "confirms_refused_writes": 220,
    "proposes_gathered_writes_late": 4,
    "trusts_a_failed_sync": 22,
    "believes_the_page_cache": 22,
    "votes_for_any_log": 8,
    "counts_itself_early": 10,
    "skips_log_matching": 8,
    "keeps_conflicting_entries": 7,
}
"""The seed that exposes each bug, unless it is 1. A change of the simulation or of Raft's timing can outdate it."""


def mutation(text: str, *places: tuple[Any, str]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Registers the decorated function as a replacement for all of these attributes."""

    def register(value: Callable[..., Any]) -> Callable[..., Any]:
        given = tuple((owner, name, value) for owner, name in places)
        MUTATIONS.append(Mutation(value.__name__, text, given))
        return value

    return register


def rule_mutation(text: str, *places: tuple[Role, Kind]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Registers the decorated function as the core's handler for these roles and message kinds."""

    def register(value: Callable[..., Any]) -> Callable[..., Any]:
        rules = [list(row) for row in core.HANDLERS]
        for role, kind in places:
            rules[role][kind] = value
        MUTATIONS.append(Mutation(value.__name__, text, ((core, "HANDLERS", rules),)))
        return value

    return register


# -- elections


@rule_mutation("a member grants every vote request", (Role.FOLLOWER, Kind.VOTE))
def votes_twice(raft: RaftState, message: Message) -> None:
    raft.vote = raft.leader_id = NO_MEMBER
    candidate.on_vote_request(raft, message)


@mutation("a vote is granted to an outdated log", (RaftLog, "is_up_to_date"))
def votes_for_any_log(_log: RaftLog, _index: int, _raft_term: int) -> bool:
    return True


@mutation("the vote is not kept on disk", (core.RaftCore, "ready"))
def forgets_its_vote(raft: core.RaftCore) -> core.Ready:
    ready = _ready(raft)
    if ready.hard_state is not None:
        ready.hard_state = HardState(ready.hard_state.raft_term, NO_MEMBER, ready.hard_state.commit)
    return ready


_ready = core.RaftCore.ready
_send = RaftState.send


@mutation("a vote is sent before it is on disk", (RaftState, "send"))
def votes_before_sync(raft: RaftState, message: Message) -> None:
    _send(raft, message)
    if message.kind is Kind.VOTE_REPLY and message.to != raft.id:
        raft.messages.append(raft.messages_after_sync.pop())


_reset = RaftState.reset


@mutation("votes of an older election still count", (RaftState, "reset"))
def keeps_old_votes(raft: RaftState, raft_term: int) -> None:
    votes = raft.tracker.votes
    _reset(raft, raft_term)
    raft.tracker.votes = votes


# -- replication


@mutation("entries are acknowledged before they are on disk", (RaftState, "send"))
def acknowledges_before_sync(raft: RaftState, message: Message) -> None:
    _send(raft, message)
    if message.kind is Kind.APPEND_REPLY and message.to != raft.id:
        raft.messages.append(raft.messages_after_sync.pop())


_append_new = RaftState.append_new


@mutation("a leader counts its own entries before they are on its disk", (RaftState, "append_new"))
def counts_itself_early(raft: RaftState, items: list[Any]) -> bool:
    appended = _append_new(raft, items)
    raft.tracker.progress[raft.id].match = raft.log.last_index
    return appended


@mutation(
    "entries of an older term are committed by counting",
    (replication, "try_commit"),
    (leader, "try_commit"),
    (reconfigure, "try_commit"),
)
def commits_older_terms(raft: RaftState) -> bool:
    index = raft.tracker.committed()
    if index <= raft.log.committed:
        return False
    raft.log.commit_to(index)
    return True


@mutation("half of the members are a majority", (tracker, "majority_of"))
def half_is_enough(indexes: list[int]) -> int:
    return sorted(indexes)[len(indexes) // 2] if indexes else 1 << 62


@mutation("a joint configuration needs only its new members", (Tracker, "committed"))
def ignores_outgoing_voters(self: Tracker) -> int:
    return quorum.majority_of([self.progress[voter].match for voter in self.membership.voters])


@mutation("entries are appended without the log matching check", (RaftLog, "try_append"))
def skips_log_matching(
    log: RaftLog, previous: int, _previous_term: int, entries: list[Entry], committed: int
) -> int | None:
    if previous > log.last_index:
        return None
    if entries:
        log.append(entries)
    agreed = previous + len(entries)
    log.commit_to(min(committed, agreed))
    return agreed


@mutation("entries that conflict are kept", (RaftLog, "try_append"))
def keeps_conflicting_entries(
    log: RaftLog, previous: int, previous_term: int, entries: list[Entry], committed: int
) -> int | None:
    if not log.matches(previous, previous_term):
        return None
    new = [entry for entry in entries if entry.index > log.last_index]
    if new:
        log.append(new)
    agreed = previous + len(entries)
    log.commit_to(min(committed, agreed))
    return agreed


@mutation(
    "a heartbeat's commit index is not capped at the match index",
    (leader, "broadcast_heartbeat"),
    (replication, "broadcast_heartbeat"),
)
def heartbeats_commit_anything(raft: RaftState) -> None:
    context, stamp = raft.reads.context(), raft.clock()
    for member in raft.others:
        raft.send(Message(Kind.HEARTBEAT, member, commit=raft.log.committed, context=context, stamp=stamp))


@mutation("a leader ignores a newer term", (core.RaftCore, "_on_higher_term"))
def ignores_newer_terms(raft: core.RaftCore, message: Message) -> bool:
    if raft.role is Role.LEADER:
        return False
    return _on_higher_term(raft, message)


_on_higher_term = core.RaftCore._on_higher_term


# -- membership


@mutation("a configuration change is proposed while another one is pending", (leader, "_conf_change_problem"))
def changes_members_at_will(_raft: RaftState, _change: Any) -> str:
    return ""


# -- reads


@mutation(
    "a lease never ends",
    (replication, "renew_lease"),
    (candidate, "renew_lease"),
    (reconfigure, "renew_lease"),
)
def never_ending_lease(raft: RaftState) -> None:
    raft.lease_until = replication.UNLIMITED


@mutation("reads are answered without a quorum", (leader, "_confirm_read"))
def reads_without_quorum(raft: RaftState, message: Message) -> None:
    leader.respond_to_read(raft, message, raft.log.committed)


def reads_too_early(_raft: RaftState) -> bool:
    return True


MUTATIONS.append(
    Mutation(
        "reads_too_early",
        "a new leader answers reads before it knows what is committed",
        ((RaftState, "has_committed_in_term", property(reads_too_early)),),
    )
)

_on_request = FollowerReads._on_request


@mutation("the read index for followers leaves out soft writes", (FollowerReads, "_on_request"))
def hides_soft_writes(reads: FollowerReads, request: Message) -> None:
    reads.newest_soft = lambda: (0, 0)
    _on_request(reads, request)


_can_read = Node.can_read


@mutation("a leader returns older rows than its followers have returned", (Node, "can_read"))
def reads_behind_followers(node: Node, log_index: int = 0) -> bool:
    node.revealed_index = 0
    return _can_read(node, log_index)


# -- the log


@mutation("a failed asynchronous sync counts as successful", (LogWriter, "_short_synced"))
def trusts_a_failed_sync(writer: LogWriter, group: WrittenGroup, _error: OSError | None) -> None:
    _short_synced(writer, group, None)


@mutation("a short group is acknowledged before its sync", (LogWriter, "_write_short"))
def acknowledges_before_async_sync(writer: LogWriter, items: Any) -> bool:
    is_written = _write_short(writer, items)
    group = writer._in_flight
    if is_written and group is not None:
        callbacks, group.callbacks = group.callbacks, []
        for done in callbacks:
            done()
    return is_written


@mutation("the last group is not rewritten after a failed sync", (log_reader, "_read_last"))
def believes_the_page_cache(*segment: Any) -> DecodedSegment:
    return log_reader.decode_file(*segment)


_short_synced = LogWriter._short_synced
_write_short = LogWriter._write_short


# -- writes that share an entry


class _HiddenRows(dict[Any, Any]):
    """Ignores the rows that are stored in it."""

    def __bool__(self) -> bool:
        return False


@mutation("a write does not see earlier writes of its batch", (PendingWrites, "drop"))
def hides_gathered_rows(pending: PendingWrites) -> None:
    _drop_pending(pending)
    pending.batched = _HiddenRows()


@mutation("rejected batched writes are acknowledged", (Replica, "_refuse"))
def confirms_refused_writes(replica: Replica, batch: WriteBatch, _error: Exception) -> None:
    _refuse(replica, batch, None)


@mutation("a batch is proposed after later writes", (Replica, "_close_batch"))
def proposes_gathered_writes_late(_replica: Replica) -> None: ...


_drop_pending = PendingWrites.drop
_refuse: Any = Replica._refuse
