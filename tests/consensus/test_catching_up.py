"""How a leader finds the point where a member's log matches its own, and when it sends a snapshot instead."""

import pytest

from rewinddb.consensus.messages import ConfState, Kind, Message, Snapshot
from rewinddb.consensus.raftlog import SnapshotUnavailable
from tests.consensus.single_member import SingleMember, of


def messages_until_equal(leader: SingleMember, follower: SingleMember) -> int:
    """The number of append messages that the leader sends until the logs match."""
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
        ([1] * 5, [1] * 5 + [2] * 300),  # the member was a leader that replicated nothing
        ([1] * 5 + [4] * 300, [1] * 5 + [2] * 300),
        ([1] * 300, [1] * 5),
        ([1] * 5 + [2, 4] * 1 + [4] * 300, [1] * 5 + [3] * 300),
        ([1] * 5 + [3] * 300, [1] * 300),
        ([5] * 300, []),
    ],
)
def test_long_divergent_suffix_needs_few_probes(own: list[int], others: list[int]) -> None:
    leader, follower = SingleMember(terms=own), SingleMember(terms=others, member_id=2)
    while leader.core.raft_term < 6:
        leader.core.campaign()
        leader.settle()
    leader.sent = []
    leader.core.step(Message(Kind.VOTE_REPLY, 1, 3, leader.core.raft_term))
    assert messages_until_equal(leader, follower) <= 6


def talk(leader: SingleMember, follower: SingleMember, waiting: list[Message]) -> None:
    """Exchanges messages between the two until both are idle."""
    while waiting:
        message = waiting.pop(0)
        for one, other in ((leader, follower), (follower, leader)):
            if message.to == other.core.id and message.sender == one.core.id:
                other.core.step(message)
                waiting += other.take()


@pytest.mark.parametrize("window", [1, 3, 100])
@pytest.mark.parametrize("is_known", [True, False])
def test_lost_entries_are_resent(window: int, is_known: bool) -> None:
    """Heartbeat replies make the leader retry although its window is full."""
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


def test_late_reply_is_answered_with_commit_index() -> None:
    leader = SingleMember()
    leader.lead()
    leader.acknowledge([2])
    assert [message.commit for message in of(leader.acknowledge([3]), Kind.APPEND)] == [1]


def test_member_waits_until_snapshot_is_ready() -> None:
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
    assert not leader.deliver(Kind.APPEND_REPLY, 3, 2, index=3)
    ready.append(snapshot)
    (sent,) = of(leader.deliver(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)
    assert sent.snapshot == snapshot
