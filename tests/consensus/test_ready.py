"""`Ready`: each change is reported once, and acknowledgements wait for the write that they depend on."""

from collections.abc import Callable

import pytest

from rewinddb.consensus.core import RaftCore, RaftStatus, Role, SoftState
from rewinddb.consensus.messages import STORAGE, ConfState, Entry, HardState, Kind, Message, Snapshot
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.tracker import Membership
from tests.consensus.single_member import SingleMember

TERM = 5
NEW = Entry(3, TERM, data=b"new")
SNAPSHOT = Snapshot(9, TERM, ConfState((1, 2, 3)))


def forget_leader(core):
    core.leader_id = 0


def delivered(kind: Kind, raft_term: int = TERM, sender: int = 2, **fields: object) -> Callable[[RaftCore], object]:
    return lambda core: core.step(Message(kind, 1, sender, raft_term, **fields))  # type: ignore[arg-type]


def follower(**changes: object) -> SingleMember:
    """An idle follower of member 2 with two uncommitted entries."""
    member = SingleMember(terms=(1, 1), hard_state=HardState(TERM), **changes)  # type: ignore[arg-type]
    assert not member.core.has_ready()
    member.deliver(Kind.HEARTBEAT, 2, TERM)
    return member


NOBODY = SoftState(0, Role.FOLLOWER)
CASES: dict[str, tuple[Callable[[RaftCore], object], dict[str, object]]] = {  # the event, and the fields that it sets
    "a heartbeat": (delivered(Kind.HEARTBEAT), {"messages": [Kind.HEARTBEAT_REPLY], "is_only_commit": True}),
    "a commit": (
        delivered(Kind.HEARTBEAT, commit=1),
        {
            "messages": [Kind.HEARTBEAT_REPLY],
            "hard_state": HardState(TERM, 0, 1),
            "committed_entries": [Entry(1, 1, data=b"old")],
            "is_only_commit": True,
            "needs_write": True,
        },
    ),
    "entries": (
        delivered(Kind.APPEND, index=2, log_term=1, entries=[NEW]),
        {"entries": [NEW], "must_sync": True, "messages_after_sync": [Kind.APPEND_REPLY], "needs_write": True},
    ),
    "entries that are there": (
        delivered(Kind.APPEND, index=2, log_term=1),
        {"messages_after_sync": [Kind.APPEND_REPLY], "needs_write": True},
    ),
    "a snapshot": (
        delivered(Kind.SNAPSHOT, snapshot=SNAPSHOT),
        {
            "snapshot": SNAPSHOT,
            "hard_state": HardState(TERM, 0, 9),
            "messages_after_sync": [Kind.APPEND_REPLY],
            "needs_write": True,
        },
    ),
    "a newer term": (
        delivered(Kind.APPEND_REPLY, TERM + 1),
        {"soft_state": NOBODY, "hard_state": HardState(TERM + 1), "must_sync": True, "needs_write": True},
    ),
    "the answer to a read": (
        delivered(Kind.READ_INDEX_REPLY, index=2, entries=[Entry(0, 0, data=b"read")]),
        {"read_states": [ReadState(2, b"read")], "is_only_commit": True},
    ),
    "no leader any more": (forget_leader, {"soft_state": NOBODY, "is_only_commit": True}),
    "a vote in the same term": (
        lambda core: (forget_leader(core), delivered(Kind.VOTE, sender=3, index=2, log_term=1)(core)),
        {
            "soft_state": NOBODY,
            "hard_state": HardState(TERM, 3),
            "must_sync": True,
            "messages_after_sync": [Kind.VOTE_REPLY],
            "needs_write": True,
        },
    ),
    "the promise of a vote": (
        delivered(Kind.PRE_VOTE, TERM + 1, index=2, log_term=1),
        {"messages_after_sync": [Kind.PRE_VOTE_REPLY], "needs_write": True},
    ),
    "the question for votes": (
        RaftCore.campaign,
        {"soft_state": SoftState(0, Role.PRE_CANDIDATE), "messages": [Kind.PRE_VOTE] * 2, "needs_write": True},
    ),
}
FIELDS = ("soft_state", "hard_state", "must_sync", "entries", "snapshot", "committed_entries", "read_states")


@pytest.mark.parametrize("case", CASES)
def test_each_event_is_reported_once(case: str) -> None:
    core = follower(pre_vote=True).core
    happen, expected = CASES[case]
    happen(core)
    assert core.has_ready()
    ready = core.ready()
    found = {name: getattr(ready, name) for name in (*FIELDS, "is_only_commit", "needs_write")}
    found |= {name: [each.kind for each in getattr(ready, name)] for name in ("messages", "messages_after_sync")}
    assert {name: value for name, value in found.items() if value} == expected
    assert not core.has_ready()
    again = core.ready()
    assert not any(getattr(again, name) for name in (*FIELDS, "messages", "needs_write"))


def test_term_change_makes_core_ready() -> None:
    core = SingleMember(hard_state=HardState(TERM)).core
    delivered(Kind.APPEND_REPLY, TERM + 1)(core)
    assert core.has_ready()


def test_lost_election_makes_core_ready() -> None:
    member = SingleMember(voters=(1, 2))
    member.core.campaign()
    member.settle()
    delivered(Kind.VOTE_REPLY, 1, reject=True)(member.core)
    assert member.core.has_ready()
    assert member.core.ready().soft_state == NOBODY


def test_own_messages_are_separated_from_outgoing() -> None:
    core = follower().core
    core.campaign()
    delivered(Kind.VOTE, TERM + 1)(core)
    ready = core.ready()
    assert ([each.to for each in ready.own_messages], [each.to for each in ready.messages_after_sync]) == ([1], [2])


def test_sync_of_replaced_entry_does_not_release_its_successor() -> None:
    member = follower()
    core, written = member.core, []
    for raft_term, commit in ((TERM, 2), (TERM + 1, 3)):
        delivered(Kind.APPEND, raft_term, index=2, log_term=1, entries=[Entry(3, raft_term)], commit=commit)(core)
        written.append(core.ready())
        member.storage.append(written[-1].entries)
    core.synced(written[0])
    assert not core.has_ready()
    core.synced(written[1])
    assert core.has_ready()
    assert core.ready().committed_entries == [Entry(3, TERM + 1)]


def test_entries_synced_in_newer_term_wait_for_next_sync() -> None:
    member = follower()
    delivered(Kind.APPEND, index=2, log_term=1, entries=[NEW])(member.core)
    ready = member.core.ready()
    member.storage.append(ready.entries)
    delivered(Kind.HEARTBEAT, TERM + 1, commit=3)(member.core)
    member.core.synced(ready)
    member.settle()
    assert member.applied[-1] == NEW


def test_synchronous_ready_writes_and_applies_together() -> None:
    member = SingleMember(terms=(1, 1), hard_state=HardState(TERM), async_storage_writes=False)
    core = member.core
    for index in (3, 4):
        entry = Entry(index, TERM)
        delivered(Kind.APPEND, index=index - 1, log_term=core.log.last_term, entries=[entry], commit=index)(core)
        ready = core.ready()
        assert ready.entries == ready.committed_entries[-1:] == [entry]
        member.storage.append(ready.entries)
        core.synced(ready)
        core.applied(ready)
        assert (core.status().applied, core.log.entries, core.has_ready()) == (index, [], False)


def test_storage_applied_message() -> None:
    core = follower().core
    delivered(Kind.HEARTBEAT, commit=2)(core)
    for entries, applied in (([], 0), (core.ready().committed_entries, 2)):
        assert delivered(Kind.STORAGE_APPLIED, 0, STORAGE, entries=entries)(core)
        assert core.status().applied == applied


def test_late_apply_does_not_undo_snapshot() -> None:
    member = follower()
    delivered(Kind.HEARTBEAT, commit=2)(member.core)
    late = member.core.ready()
    member.deliver(Kind.SNAPSHOT, 2, TERM, snapshot=SNAPSHOT)
    member.core.applied(late)
    assert member.core.status().applied == 9


def test_status_has_progress_only_on_leader() -> None:
    member = follower()
    member.deliver(Kind.HEARTBEAT, 2, TERM, commit=1)
    group = Membership(frozenset({1, 2, 3}))
    assert member.core.status() == RaftStatus(1, HardState(TERM, 0, 1), SoftState(2, Role.FOLLOWER), 1, 2, 0, group, {})
    member.lead(TERM + 1)
    member.acknowledge([3])
    status = member.core.status()
    assert (status.hard_state, status.soft_state) == (HardState(TERM + 1, 1, 3), SoftState(1, Role.LEADER))
    assert {member_id: each.match for member_id, each in status.progress.items()} == {1: 3, 2: 0, 3: 3}
