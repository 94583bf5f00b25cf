"""A follower serves a read only once it has applied what the leader had committed or acknowledged."""

import pytest

from rewinddb.consensus.follower_reads import MAX_GATHER_S
from rewinddb.consensus.messages import Kind
from rewinddb.model.errors import NotLeader, RewindError
from tests.consensus.manual_reactor import ManualReactor
from tests.consensus.node_kit import Group

TIMEOUT_S = 0.65  # half an election timeout, and a tick


@pytest.fixture
def reactor():
    reactor = ManualReactor()
    yield reactor
    reactor.end()


@pytest.fixture
def group(reactor):
    return Group(reactor)


def read(member, outcomes, **options):
    """Starts a read, whose outcome is the member's payloads at that time, or the class of its error."""
    member.node.follower_reads.confirm(
        lambda error: outcomes.append(list(member.machine.payloads) if error is None else type(error)), **options
    )


def record_messages(group):
    """Returns a list that collects the kinds of the messages that the leader receives."""
    kinds, on_message = [], group.leader.node.on_message
    group.leader.node.on_message = lambda message: (kinds.append(message.kind), on_message(message))
    return kinds


def test_reads_share_requests(reactor, group):
    follower, outcomes, received = group.members[1], [], record_messages(group)
    for _ in range(10):
        read(follower, outcomes)
    reactor.iterate()
    for _ in range(10):
        read(follower, outcomes)  # too late for the request in flight
    reactor.advance(MAX_GATHER_S)
    assert outcomes == [[]] * 20
    assert received == [Kind.READ_INDEX] * 2


@pytest.mark.parametrize("clients", [1, 2, 20])
def test_busy_clients_need_one_request_per_round_and_no_timer(reactor, group, clients):
    reads, received, errors = group.members[1].node.follower_reads, record_messages(group), []

    def read_again(error):
        errors.append(error)
        if len(errors) <= 5 * clients:
            reactor.soon(lambda: reads.confirm(read_again))

    reads.confirm(read_again)
    reactor.iterate()
    for _ in range(clients - 1):
        reads.confirm(read_again)
    reactor.settle()
    assert len(errors) > 5 * clients
    assert set(errors) == {None}
    assert len(received) <= 7


def test_read_waits_until_committed_entries_are_applied(reactor, group):
    follower, outcomes = group.members[1], []
    follower.machine.stalls = 3
    group.leader.node.propose(b"hard")
    reactor.settle()
    read(follower, outcomes)
    reactor.settle()
    assert outcomes == []
    reactor.advance(0.05)
    assert outcomes == [[b"hard"]]


def test_read_waits_for_an_uncommitted_soft_write(reactor, group):
    leader, outcomes = group.leader.node, []
    read(group.members[1], outcomes)
    reactor.iterate()
    position = leader.propose(b"soft")
    leader.follower_reads.newest_soft = lambda: position
    reactor.settle()
    assert outcomes == [[b"soft"]]


def test_lagging_follower_fails_reads_until_it_has_caught_up(reactor, group):
    follower, outcomes = group.members[1], []
    follower.machine.stalls = 1_000_000
    group.leader.node.propose(b"hard")
    reactor.settle()
    read(follower, outcomes)
    reactor.advance(TIMEOUT_S)
    read(follower, outcomes)
    assert outcomes == [NotLeader, NotLeader]
    follower.machine.stalls = 0
    reactor.advance(0.05)
    read(follower, outcomes)
    reactor.settle()
    assert outcomes[2:] == [[b"hard"]]


def test_partitioned_follower_fails_its_reads(reactor, group):
    follower, outcomes = group.members[1], []
    group.links.cut.add(follower.id)
    read(follower, outcomes)
    reactor.iterate()
    read(follower, outcomes)
    reactor.advance(TIMEOUT_S)
    assert outcomes == [NotLeader, NotLeader]


def test_majority_read_waits_for_a_round_of_heartbeats(reactor, group):
    outcomes, received = [], record_messages(group)
    read(group.members[1], outcomes, needs_quorum=True)
    reactor.settle()
    assert outcomes == [[]]
    assert Kind.HEARTBEAT_REPLY in received


def test_leader_without_a_lease_asks_a_quorum(reactor, group):
    outcomes, received = [], record_messages(group)
    group.leader.node.core.lease_until = -1
    read(group.members[1], outcomes)
    reactor.settle()
    assert outcomes == [[]]
    assert Kind.HEARTBEAT_REPLY in received


def test_leader_does_not_read_older_state_than_a_follower_has_returned(reactor, group):
    leader, outcomes = group.leader, []
    read(group.members[1], outcomes)
    reactor.settle()
    leader.machine.stalls = 3
    leader.node.propose(b"hard")
    reactor.settle()
    assert (group.members[1].machine.payloads, leader.node.can_read()) == ([b"hard"], False)
    reactor.advance(0.05)
    assert leader.node.can_read()


def test_stopped_member_fails_its_reads(reactor, group):
    follower, outcomes = group.members[1], []
    read(follower, outcomes)
    follower.node.fail(RewindError("over"))
    read(follower, outcomes)
    assert outcomes == [NotLeader, NotLeader]
