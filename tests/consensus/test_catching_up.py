"""How a leader finds out where a member's log agrees with its own, and what it sends where its log begins later."""

from __future__ import annotations

import pytest

from rewinddb.consensus.messages import ConfState, Kind, Message, Snapshot
from rewinddb.consensus.raftlog import SnapshotUnavailable
from tests.consensus.single_member import SingleMember, of


def messages_until_equal(leader: SingleMember, follower: SingleMember) -> int:
    """How many messages with entries, or the question where the logs agree, a leader sends until they do."""
    count, waiting = 0, leader.take()
    while waiting:
        message = waiting.pop(0)
        if message.to != follower.core.id:
            continue
        count += message.kind is Kind.APPEND
        follower.core.step(message)
        for reply in follower.take():
            leader.core.step(reply)
        waiting += leader.take()
    assert follower.log_terms() == leader.log_terms()
    return count


@pytest.mark.parametrize(
    ("own", "others"),
    [
        ([1] * 5, [1] * 5 + [2] * 300),  # the member led, and nobody heard of it
        ([1] * 5 + [4] * 300, [1] * 5 + [2] * 300),
        ([1] * 300, [1] * 5),
        ([1] * 5 + [2, 4] * 1 + [4] * 300, [1] * 5 + [3] * 300),
        ([1] * 5 + [3] * 300, [1] * 300),
        ([5] * 300, []),
    ],
)
def test_a_long_end_that_differs_takes_a_few_messages(own: list[int], others: list[int]) -> None:
    leader, follower = SingleMember(terms=own), SingleMember(terms=others, member_id=2)
    while leader.core.raft_term < 6:
        leader.core.campaign()
        leader.settle()
    leader.sent = []
    leader.core.step(Message(Kind.VOTE_REPLY, 1, 3, leader.core.raft_term))
    assert messages_until_equal(leader, follower) <= 6


def talk(leader: SingleMember, follower: SingleMember, waiting: list[Message]) -> None:
    """Passes on what the two say to each other, until they have nothing more to say."""
    while waiting:
        message = waiting.pop(0)
        for one, other in ((leader, follower), (follower, leader)):
            if message.to == other.core.id and message.sender == one.core.id:
                other.core.step(message)
                waiting += other.take()


@pytest.mark.parametrize("window", [1, 3, 100])
@pytest.mark.parametrize("is_known", [True, False])
def test_what_was_lost_on_the_way_is_sent_again(window: int, is_known: bool) -> None:
    """The answers to heartbeats make a leader try again, though its window of messages is full."""
    leader, follower = SingleMember(max_inflight_messages=window, max_message_bytes=40), SingleMember(member_id=2)
    first = leader.lead()
    talk(leader, follower, first if is_known else [])
    for _ in range(5):
        leader.core.propose(b"x" * 20)
    leader.take()  # lost
    for _ in range(4):
        talk(leader, follower, leader.tick())
    assert follower.log_terms() == leader.log_terms() == [1] * 6
    assert follower.core.log.committed == 6


def test_who_answers_late_learns_at_once_what_is_committed() -> None:
    leader = SingleMember()
    leader.lead()
    leader.acknowledge([2])
    assert [message.commit for message in of(leader.acknowledge([3]), Kind.APPEND)] == [1]


def test_where_no_snapshot_is_ready_a_member_waits_for_one() -> None:
    leader = SingleMember(terms=[1] * 9)
    leader.lead(2)
    leader.acknowledge([2])
    leader.storage.compact(8)
    snapshot = Snapshot(8, 1, ConfState((1, 2, 3)))
    ready: list[Snapshot] = []

    def newest() -> Snapshot:
        if not ready:
            raise SnapshotUnavailable("nothing is durable yet")
        return ready[0]

    leader.storage.snapshot = newest  # type: ignore[method-assign]
    assert not leader.tell(Kind.APPEND_REPLY, 3, 2, index=3)
    ready.append(snapshot)
    (sent,) = of(leader.tell(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)
    assert sent.snapshot == snapshot
