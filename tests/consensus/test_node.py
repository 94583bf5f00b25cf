"""The Raft node: proposals are synced, applied and acknowledged in that order, and each step may fail."""

import errno
import random
import threading
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from rewinddb.consensus import logstore
from rewinddb.consensus.core import RaftConfig, Role
from rewinddb.consensus.flush_policy import FlushPolicy
from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Kind,
    MemberChange,
    Message,
    Snapshot,
    encode_conf_change,
)
from rewinddb.consensus.node import APPLY_BYTES, LEADERSHIP_LOST, STALL_RETRY_S, UNREADABLE_LIMIT_S, Node, NodeListeners
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.consensus.tracker import Flow
from rewinddb.model.errors import (
    Corrupt,
    DiskFull,
    LeadershipLost,
    NoSpace,
    NotLeader,
    Overloaded,
    RewindError,
    SyncFailed,
    Unfinished,
)
from tests.consensus.manual_reactor import Links, ManualReactor, Member, cached_indexes
from tests.consensus.node_kit import Group
from tests.wal.lossy_disk import LossyDisk


@pytest.fixture
def reactor():
    reactor = ManualReactor()
    yield reactor
    reactor.end()


@pytest.fixture
def alone(reactor):
    member = Member(reactor)
    reactor.until(lambda: member.node.can_serve)
    return member


def propose(member, payload, results):
    """Proposes an entry. The result list gets (payload, None or error) once the outcome is known."""
    position = member.node.propose(payload)
    member.node.when_applied(*position, lambda error: results.append((payload, error)))
    return position


class GatedDisk(LossyDisk):
    """A disk whose syncs block until the gate opens."""

    def __init__(self):
        super().__init__()
        self.gate = threading.Event()
        self.gate.set()

    def datasync(self, handle):
        assert self.gate.wait(60)
        super().datasync(handle)


# -- a single member


def test_single_member_elects_itself_and_applies_proposals(reactor, alone):
    results = []
    positions = [propose(alone, payload, results) for payload in (b"a", b"b", b"c")]
    assert positions == [(2, 1), (3, 1), (4, 1)]
    assert (alone.node.applied_index, alone.node.last_index) == (1, 4)
    reactor.until(lambda: len(results) == 3)
    assert results == [(b"a", None), (b"b", None), (b"c", None)]
    assert alone.machine.payloads == [b"a", b"b", b"c"]
    assert (alone.node.applied_index, alone.node.leader_id, alone.node.is_leader) == (4, 1, True)


def test_single_member_ticks_rarely_until_another_is_added(reactor):
    member = Member(reactor, links=Links(reactor))

    def ticks_in(seconds):
        before = member.node.core.ticks
        for _ in range(seconds * 20):
            reactor.advance(0.05)
        return member.node.core.ticks - before

    ticks_in(3)
    assert ticks_in(5) <= 5 and member.node.can_read()
    member.node.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),)))
    reactor.until(lambda: member.node.core.others)
    assert ticks_in(1) >= 9


def test_proposals_of_one_iteration_share_write_and_apply(reactor, alone):
    results = []
    groups, calls = alone.disk.sync_calls, alone.machine.calls
    for number in range(20):
        propose(alone, b"%d" % number, results)
    reactor.until(lambda: len(results) == 20)
    assert alone.disk.sync_calls == groups + 1
    assert alone.machine.calls == calls + 1


def test_before_iteration_proposal_joins_that_iteration(reactor, alone):
    results, groups = [], alone.disk.sync_calls
    propose(alone, b"a", results)
    alone.node.before_iteration(lambda: propose(alone, b"b", results))
    reactor.until(lambda: len(results) == 2)
    assert alone.machine.payloads == [b"a", b"b"]
    assert alone.disk.sync_calls == groups + 1
    alone.node.before_iteration(lambda: propose(alone, b"c", results))
    reactor.until(lambda: len(results) == 3)
    assert results == [(b"a", None), (b"b", None), (b"c", None)]


def test_before_iteration_callback_can_reschedule(reactor, alone):
    started = []

    def first():
        started.append(1)
        alone.node.before_iteration(lambda: started.append(2))

    alone.node.before_iteration(first)
    reactor.until(lambda: started == [1, 2])


def test_before_iteration_runs_after_node_stops(reactor, alone):
    started = []
    alone.node.before_iteration(lambda: started.append(1))
    alone.node.fail(RewindError("over"))
    reactor.until(lambda: started)
    alone.node.before_iteration(lambda: started.append(2))
    reactor.until(lambda: started == [1, 2])


def test_nothing_is_applied_or_acknowledged_before_sync(reactor):
    member = Member(reactor, disk=GatedDisk())
    reactor.until(lambda: member.node.can_serve)
    results = []
    member.disk.gate.clear()
    propose(member, b"first", results)
    reactor.iterate()
    propose(member, b"second", results)
    while reactor.iterate():
        pass
    assert (results, member.machine.payloads, member.node.last_index) == ([], [], 3)
    member.disk.gate.set()
    reactor.until(lambda: len(results) == 2)
    assert member.machine.payloads == [b"first", b"second"]


def test_entries_survive_restart(reactor, alone):
    results = []
    for number in range(30):
        propose(alone, b"%d" % number, results)
        reactor.until(lambda number=number: len(results) > number)
        if number == 9:
            alone.machine.flush()
    expected = [b"%d" % number for number in range(30)]
    alone.crash(random.Random(1))
    alone.begin()
    assert alone.machine.payloads == expected[:10]
    reactor.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads == expected


def test_clean_stop_applies_and_flushes_proposals(reactor, alone):
    results, ended = [], []
    propose(alone, b"a", results)
    alone.node.stop().addCallback(ended.append)
    with pytest.raises(NotLeader):
        alone.node.propose(b"b")
    while not ended:
        reactor.advance(0.02)
    assert results == [(b"a", None)]
    assert alone.machine.durable == (2, (b"a",))
    with pytest.raises(NotLeader):
        alone.node.propose(b"b")
    alone.begin()
    assert alone.store.initial_state()[0].commit == 2
    reactor.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads == [b"a"]
    assert alone.fatal == []


def test_stop_times_out_on_stuck_disk(reactor):
    member = Member(reactor, disk=GatedDisk())
    reactor.until(lambda: member.node.can_serve)
    results, ended = [], []
    member.disk.gate.clear()
    propose(member, b"a", results)
    reactor.iterate()
    reactor.in_thread = None
    member.node._in_thread = lambda call: (member.disk.gate.set(), ManualReactor().in_thread(call))[1]
    reactor.members.clear()
    member.node.stop(drain_s=1.0).addCallback(ended.append)
    reactor.advance(0.5)
    assert (results, ended) == ([], [])
    reactor.advance(0.6)
    assert [type(error) for _, error in results] == [LeadershipLost]
    assert ended == [None]


def test_requests_are_rejected_before_start(reactor):
    member = Member(reactor, starts=False)
    results = []
    with pytest.raises(NotLeader):
        member.node.propose(b"x")
    with pytest.raises(NotLeader):
        member.node.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2),)))
    member.node.when_applied(9, 1, results.append)
    member.node.read_index(results.append)
    assert results == []
    reactor.iterate()
    assert [type(error) for error in results] == [LeadershipLost, NotLeader]
    member.node.stop()
    assert len(results) == 2


def test_member_stopped_before_start_can_restart(reactor):
    """A server may be stopped while it waits for the others."""
    member, ended = Member(reactor, starts=False), []
    member.node.stop().addCallback(ended.append)
    reactor.settle()
    assert (ended, member.fatal) == ([None], [])
    member.starts = True
    member.begin()
    reactor.until(lambda: member.node.can_serve)


def test_disk_failure_before_start_is_reported(reactor):
    member, results = Member(reactor, starts=False), []
    member.node.fail(OSError(errno.EIO, "the disk is gone"))
    assert member.fatal == [member.node.failed]
    member.node.read_index(results.append)
    reactor.iterate()
    assert results == [member.node.failed]


def test_when_applied_checks_term_of_applied_entry(reactor, alone):
    results = []
    position = propose(alone, b"a", results)
    reactor.until(lambda: results)
    alone.node.when_applied(*position, results.append)
    alone.node.when_applied(position[0], position[1] + 1, results.append)
    reactor.settle()
    assert results[1] is None
    assert isinstance(results[2], LeadershipLost)


def test_write_queue_is_limited(reactor):
    member = Member(reactor, disk=GatedDisk(), queue_bytes=1000)
    reactor.until(lambda: member.node.can_serve)
    member.disk.gate.clear()
    member.node.propose(bytes(1001))
    reactor.iterate()
    with pytest.raises(Overloaded, match="limit is 1000"):
        member.node.propose(b"more")
    member.disk.gate.set()
    reactor.settle()
    member.node.propose(b"more")


def test_stalled_state_machine_is_retried(reactor, alone):
    results = []
    alone.machine.stalls = 3
    for number in range(3):
        propose(alone, b"%d" % number, results)
        reactor.settle()
    assert results == []
    reactor.advance(0.05)
    assert results == [(b"0", None), (b"1", None), (b"2", None)]
    assert alone.machine.payloads == [b"0", b"1", b"2"]
    assert alone.fatal == []


def test_stall_has_one_pending_retry(reactor, alone):
    results, requested = [], []

    def stall(entries):
        requested.append(len(entries))
        raise Overloaded("no room in memory")

    alone.machine.apply = stall
    for number in range(20):
        propose(alone, b"%d" % number, results)
        reactor.settle()
    requested.clear()
    reactor.advance(STALL_RETRY_S)
    assert len(requested) == 1


def test_unfinished_apply_resumes_in_later_iterations(reactor, alone):
    results, apply, pauses = [], alone.machine.apply, [Unfinished("more is to be done")] * 3

    def in_steps(entries):
        if pauses:
            raise pauses.pop()
        apply(entries)

    alone.machine.apply = in_steps
    propose(alone, b"a", results)
    reactor.settle()
    assert results == []
    reactor.advance(0)
    assert results == [(b"a", None)]


def test_large_backlog_yields_to_reactor(reactor, alone):
    results, seen = [], []
    for number in range(6):
        propose(alone, b"%d" % number * 600_000, results)
        reactor.until(lambda number=number: len(results) > number)
    alone.crash(random.Random(1))
    alone.begin()
    apply = alone.machine.apply

    def slowly(entries):
        reactor.now += 1.0
        seen.append(reactor.taken)
        apply(entries)

    alone.machine.apply = slowly
    reactor.until(lambda: alone.node.can_serve)
    assert len(alone.machine.payloads) == 6
    assert len(set(seen)) > 4


def test_an_entry_that_cannot_be_applied_ends_the_node(reactor, alone):
    results = []
    alone.machine.error = Corrupt("no such table")
    propose(alone, b"a", results)
    reactor.until(lambda: alone.fatal)
    assert alone.fatal == [alone.machine.error]
    assert isinstance(results[0][1], LeadershipLost)
    with pytest.raises(Corrupt):
        alone.node.propose(b"b")
    assert not alone.node.can_serve
    ended = []
    alone.node.stop().addCallback(ended.append)
    assert ended == [None]


@pytest.mark.parametrize(("code", "error"), [(errno.ENOSPC, DiskFull), (errno.EIO, SyncFailed)])
def test_disk_failure_stops_node_and_keeps_acknowledged_entries(reactor, alone, code, error):
    results = []
    propose(alone, b"kept", results)
    reactor.until(lambda: results)
    alone.disk.fail_with, alone.disk.fail_at = code, alone.disk.operations + 1
    propose(alone, b"unknown", results)
    reactor.until(lambda: alone.fatal)
    assert [type(fatal) for fatal in alone.fatal] == [error]
    assert [type(answer) for _, answer in results] == [type(None), LeadershipLost]
    with pytest.raises(error):
        alone.node.propose(b"refused")
    alone.node.read_index(results.append)
    reactor.settle()
    assert isinstance(results[-1], error)
    alone.node.stop()
    alone.disk.fail_at = None
    alone.begin()
    reactor.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads[0] == b"kept"


def test_failing_waiter_does_not_block_others(reactor, alone):
    results = []

    def broken(error):
        raise ValueError("a mistake of the caller")

    position = propose(alone, b"a", results)
    alone.node.when_applied(*position, broken)
    alone.node.when_applied(*position, lambda error: results.append("third"))
    reactor.until(lambda: len(results) == 2)
    assert alone.fatal == []


def test_a_waiter_may_propose(reactor, alone):
    order = []

    def again(error):
        order.append(alone.node.applied_index)
        if len(order) < 5:
            alone.node.when_applied(*alone.node.propose(b"x"), again)

    again(None)
    reactor.until(lambda: len(order) == 5)
    assert order == [1, 2, 3, 4, 5]


def test_on_applied_runs_before_waiters(reactor, alone):
    order = []
    alone.node.on_applied = lambda index: order.append(("applied", index))
    position = alone.node.propose(b"a")
    alone.node.when_applied(*position, lambda error: order.append(("waiter", position[0])))
    reactor.until(lambda: len(order) == 2)
    assert order == [("applied", 2), ("waiter", 2)]


# -- flushing and log release


def test_the_log_is_released_once_the_state_is_durable(reactor):
    policy = FlushPolicy(every_bytes=20_000)
    member = Member(reactor, flush_policy=policy)
    reactor.until(lambda: member.node.can_serve)
    results = []
    for number in range(60):
        propose(member, b"%d" % number * 500, results)
        reactor.settle()
    assert member.machine.durable[0] > 10
    assert 1 < member.store.first_index() <= member.machine.durable[0] + 1
    kept = policy.durable_index
    policy.keep_from = lambda: 20
    for number in range(60):
        propose(member, b"%d" % number * 500, results)
        reactor.settle()
    assert policy.durable_index > kept
    assert member.store.first_index() <= 20 or member.store.first_index() <= kept + 1
    member.crash(random.Random(2))
    member.begin()
    reactor.until(lambda: member.node.can_serve)
    assert len(member.machine.payloads) == 120


def test_periodic_flush_needs_new_entries(reactor):
    member = Member(reactor, flush_policy=FlushPolicy(every_s=10.0))
    reactor.until(lambda: member.node.can_serve)
    member.node.propose(b"a")
    reactor.advance(9.0)
    assert member.machine.durable == (0, ())
    reactor.advance(1.5)
    assert member.machine.durable == (2, (b"a",))


def test_early_flush_is_rate_limited(reactor, alone):
    flushes = []
    alone.machine.flush = lambda: flushes.append(reactor.now) or alone.machine.applied_index
    alone.node.flusher.flush_early(alone.node.applied_index)
    for _ in range(20):
        alone.node.propose(b"a")
        reactor.advance(0.5)
        alone.node.flusher.flush_early(alone.node.applied_index)
    assert [at - flushes[0] for at in flushes] == [0.0, 5.0, 10.0]
    reactor.advance(10.0)
    alone.node.flusher.flush_early(alone.node.applied_index)
    assert len(flushes) == 3, "there is nothing new"


def test_a_failed_flush_ends_the_node(reactor, alone):
    alone.machine.flush = lambda: (_ for _ in ()).throw(DiskFull("no room"))
    alone.node.propose(b"a")
    reactor.settle()
    alone.node.flush()
    assert [type(fatal) for fatal in alone.fatal] == [DiskFull]


def test_flush_after_byte_threshold(reactor):
    member = Member(reactor, flush_policy=FlushPolicy(every_bytes=1000, every_s=1e9))
    reactor.until(lambda: member.node.can_serve)
    flush, flushes = member.machine.flush, []
    member.machine.flush = lambda: flushes.append(member.machine.applied_index) or flush()
    for _ in range(10):
        member.node.propose(b"x" * 300)
        reactor.settle()
    assert 2 <= len(flushes) <= 3


def test_flush_without_space_is_retried(reactor):
    """The data is still in the log."""
    member = Member(reactor, flush_policy=FlushPolicy(every_s=60.0))
    reactor.until(lambda: member.node.can_serve)
    flush, tried = member.machine.flush, []

    def flush_on_a_full_disk():
        tried.append(reactor.now)
        if len(tried) < 3:
            raise NoSpace("no room")
        return flush()

    member.machine.flush = flush_on_a_full_disk
    member.node.propose(b"a")
    reactor.advance(90.0)
    assert (member.fatal, member.machine.durable) == ([], (2, (b"a",)))
    assert [round(at - tried[0]) for at in tried] == [0, 5, 10]


def test_concurrent_flush_requests_share_one_flush(reactor, alone):
    started, results, flush = [], [], Deferred()
    alone.node.flusher._flush = lambda: started.append(1) or flush
    for _ in range(2):
        alone.node.flush().addCallback(results.append)
    assert (started, results) == ([1], [])
    flush.callback(alone.node.applied_index)
    assert (started, results) == ([1], [None, None])


def test_error_after_flush_stops_node(reactor):
    member = Member(reactor, flush_policy=FlushPolicy(keep_from=lambda: 1 / 0))
    reactor.until(lambda: member.node.can_serve)
    flushed = []
    member.node.flush().addCallback(flushed.append)
    reactor.settle()
    assert flushed == [None]
    assert "division by zero" in str(member.fatal[0])


def test_error_before_iteration_stops_node(reactor, alone):
    alone.node.before_iteration(lambda: 1 / 0)
    reactor.settle()
    assert "division by zero" in str(alone.fatal[0])


def test_entries_for_lagging_members_are_kept_up_to_limit():
    policy = FlushPolicy(keep_entries=100)
    assert policy.release_point(500, None) == 501
    assert policy.release_point(500, 480) == 481
    assert policy.release_point(500, 10) == 401
    assert policy.release_point(500, 600) == 501
    policy.keep_from = lambda: 90
    assert policy.release_point(500, 10) == 90


# -- with scripted peers


class ScriptedMember(Member):
    """Member 1 of three. `sent` collects its messages, `installs` the (snapshot, done) of each installation."""

    def __init__(self, reactor, **options):
        self.sent, self.installs = [], []
        snapshots = SimpleNamespace(newest=None, install=lambda *call: self.installs.append(call))
        links = SimpleNamespace(members={}, send=self.sent.extend)
        super().__init__(reactor, 1, (1, 2, 3), links, GatedDisk(), snapshots=snapshots, **options)

    def deliver(self, kind, raft_term=1, sender=2, **fields):
        self.node.on_message(Message(kind, 1, sender, raft_term, **fields))
        self.work()

    def work(self):
        """Runs the iterations that do not depend on a blocked disk."""
        if self.disk.gate.is_set():
            self.reactor.settle()
        while self.reactor.iterate():
            pass

    def lead(self):
        """Wins term 1. No member has acknowledged its first entry."""
        self.deliver(Kind.TIMEOUT_NOW, 0)
        self.deliver(Kind.VOTE_REPLY)

    def answers(self):
        return [message.index for message in self.sent if message.kind is Kind.APPEND_REPLY]


def test_replies_wait_only_for_earlier_writes(reactor):
    member = ScriptedMember(reactor)
    member.deliver(Kind.APPEND, entries=[Entry(1, 1)])
    member.deliver(Kind.APPEND, index=1, log_term=1)
    assert (member.answers(), member.store.synced_index) == ([1, 1], 1)
    member.disk.gate.clear()
    member.deliver(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)])
    member.deliver(Kind.APPEND, index=2, log_term=1)
    member.deliver(Kind.HEARTBEAT)
    assert (member.answers(), member.sent[-1].kind) == ([1, 1], Kind.HEARTBEAT_REPLY)
    member.disk.gate.set()
    reactor.settle()
    assert (member.answers(), member.store.synced_index) == ([1, 1, 2, 2], 2)


def test_the_sync_of_one_write_does_not_count_for_the_next(reactor):
    member = ScriptedMember(reactor)
    member.node.on_message(Message(Kind.APPEND, 1, 2, 1, entries=[Entry(1, 1)]))
    reactor.iterate()
    first_is_synced = reactor._posted.get(timeout=60)
    member.disk.gate.clear()
    member.deliver(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)])
    first_is_synced()
    answers = member.answers()
    member.disk.gate.set()
    reactor.settle()
    assert (answers, member.answers()) == ([1], [1, 2])


def test_failed_node_stops_with_twisted_timers(reactor):
    member = Member(reactor, starts=False)
    clock = Clock()
    clock.callFromThread = reactor.callFromThread
    node = member.node = Node(RaftConfig(1), member.store, member.machine, reactor=clock, in_thread=reactor.in_thread)
    node.start()
    node.fail(RewindError("over"))
    assert node.stop().called


def test_stopped_member_sends_and_applies_nothing(reactor):
    member = ScriptedMember(reactor)
    member.disk.gate.clear()
    member.deliver(Kind.APPEND, entries=[Entry(1, 1, data=b"a")], commit=1)
    member.node.on_message(Message(Kind.HEARTBEAT, 1, 2, 1))
    for error in (DiskFull("the first"), Corrupt("the second")):
        member.node.fail(error)
    member.disk.gate.set()
    member.store.close()
    member.deliver(Kind.HEARTBEAT, 2)
    reactor.advance(5.0)
    assert (member.sent, member.machine.payloads, member.node.core.raft_term) == ([], [], 1)
    assert ([type(error) for error in member.fatal], type(member.node.failed)) == ([DiskFull], DiskFull)


def test_member_stopped_during_iteration_does_no_more_work(reactor, alone):
    alone.node.on_applied = lambda index: (alone.node.propose(b"b"), alone.node.fail(RewindError("over")))
    alone.node.propose(b"a")
    reactor.settle()
    assert alone.store.last_index() == 2


def test_message_revealing_lost_log_stops_member(reactor, caplog):
    member = ScriptedMember(reactor)
    member.deliver(Kind.HEARTBEAT, commit=5)
    assert [type(error) for error in member.fatal] == [Corrupt]
    assert "Index 5" in caplog.text


def test_leader_serves_from_first_commit_until_stop(reactor):
    member = ScriptedMember(reactor)
    node, states = member.node, []
    for step in (
        member.lead,
        lambda: member.deliver(Kind.HEARTBEAT_REPLY),
        lambda: member.deliver(Kind.APPEND_REPLY, index=1),
        lambda: node.fail(RewindError("over")),
    ):
        step()
        states.append((node.can_serve, node.accepts_proposals, node.can_read()))
    assert states == [(False,) * 3, (False,) * 3, (True,) * 3, (False,) * 3]


def test_only_leader_messages_reset_silence(reactor):
    member = ScriptedMember(reactor)
    reactor.now += 0.5
    assert member.node.silent_ms == 500, "since its start"
    member.deliver(Kind.HEARTBEAT)
    reactor.now += 0.25
    member.deliver(Kind.PRE_VOTE, sender=3)
    assert member.node.silent_ms == 250
    member.deliver(Kind.TIMEOUT_NOW)
    member.deliver(Kind.VOTE_REPLY, 2)
    reactor.now += 0.25
    assert (member.node.is_leader, member.node.silent_ms) == (True, 0)


def test_read_completes_when_its_index_is_applied(reactor):
    member, results = ScriptedMember(reactor), []
    member.deliver(Kind.APPEND, entries=[Entry(1, 1), Entry(2, 1)])
    member.node.read_index(results.append)
    member.work()
    member.deliver(Kind.READ_INDEX_REPLY, index=2, entries=member.sent[-1].entries)
    member.deliver(Kind.HEARTBEAT, commit=1)
    assert results == []
    member.deliver(Kind.HEARTBEAT, commit=2)
    assert results == [None]


def test_commit_index_needs_no_write_of_its_own(reactor):
    member = ScriptedMember(reactor)
    member.deliver(Kind.APPEND, entries=[Entry(1, 1)])
    operations = member.disk.operations
    member.deliver(Kind.HEARTBEAT, commit=1)
    assert member.disk.operations == operations
    member.deliver(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)], commit=1)
    member.crash(random.Random(1))
    member.begin()
    assert member.node.status().hard_state.commit == 1


def test_read_confirmed_together_with_snapshot_is_not_lost(reactor):
    member, results = ScriptedMember(reactor), []
    member.deliver(Kind.HEARTBEAT)
    member.node.read_index(results.append)
    member.work()
    [request] = [message for message in member.sent if message.kind is Kind.READ_INDEX]
    member.node.on_message(Message(Kind.READ_INDEX_REPLY, 1, 2, 1, index=20, entries=request.entries))
    member.deliver(Kind.SNAPSHOT, snapshot=Snapshot(20, 1, ConfState((1, 2, 3))))  # both are in one Ready
    assert results == []
    member.machine.applied_index = 20
    member.installs[0][1](None)
    member.work()
    assert results == [None]


def test_snapshot_install_blocks_other_work_and_reply_waits_for_sync(reactor):
    member, results = ScriptedMember(reactor), []
    member.lead()
    propose(member, b"lost", results)
    member.work()
    member.deliver(Kind.SNAPSHOT, 2, snapshot=Snapshot(20, 2, ConfState((1, 2))))
    member.deliver(Kind.APPEND, 2, index=20, log_term=2, entries=[Entry(21, 2)])
    assert (member.node.is_installing, member.store.last_index(), results) == (True, 2, [])
    member.disk.gate.clear()
    member.machine.applied_index = 20
    member.machine.flush()
    member.installs[0][1](None)
    member.work()
    assert (member.node.is_installing, member.node.applied_index, member.answers()) == (False, 20, [])
    assert [type(error) for _, error in results] == [LeadershipLost]
    member.disk.gate.set()
    reactor.settle()
    assert member.answers() == [20, 21]
    member.crash(random.Random(1))
    member.begin()
    assert (member.store.initial_state(), member.node.last_index) == ((HardState(2, 0, 20), ConfState((1, 2))), 21)


def test_stop_drains_pending_proposals_until_deadline(reactor):
    member, results = ScriptedMember(reactor), []
    member.lead()
    propose(member, b"a", results)
    reactor.settle()
    stopped = member.node.stop()
    with pytest.raises(NotLeader):
        member.node.propose_conf_change(ConfChange())
    reactor.advance(0.5)
    assert (member.node.stop(), stopped.called) == (stopped, False)
    member.deliver(Kind.APPEND_REPLY, index=2)
    reactor.advance(0.05)
    assert (results, stopped.called, member.machine.durable) == ([(b"a", None)], True, (2, (b"a",)))
    member.sent.clear()
    reactor.advance(1.0)
    assert (member.sent, reactor._later) == ([], [])


def test_stop_waits_for_pending_writes(reactor):
    member = ScriptedMember(reactor)
    member.node.on_message(Message(Kind.APPEND, 1, 2, 1, entries=[Entry(1, 1, data=b"a")], commit=1))
    reactor.iterate()
    member.node.stop()
    reactor.advance(0.05)
    assert (member.answers(), member.machine.durable) == ([1], (1, (b"a",)))


def test_stop_after_failure_does_not_flush(reactor, alone):
    """The applied state may contain part of an entry."""
    alone.node.fail(Corrupt("an entry cannot be applied"))
    assert alone.node.stop().called
    assert alone.machine.durable == (0, ())


@pytest.mark.parametrize(
    ("conf", "campaigns"),
    [(ConfState((1,), (2,)), True), (ConfState((1, 2)), False), (ConfState((1,), (), (1, 2)), False)],
)
def test_only_sole_voter_campaigns_at_start(reactor, conf, campaigns):
    member = Member(reactor, voters=(), starts=False)
    member.store.bootstrap(conf)
    member.node.stop()
    member.starts = True
    member.begin()
    reactor.settle()
    assert bool(member.leadership) is campaigns


def test_a_start_makes_no_flush_due(reactor):
    member = Member(reactor)
    reactor.until(lambda: member.node.can_serve)
    member.node.stop()
    member.begin()
    reactor.advance(1.0)
    assert (member.node.applied_index, member.machine.durable[0], member.node.flusher.policy.durable_index) == (
        2,
        1,
        1,
    )


def test_node_works_with_defaults_and_calls_listeners(reactor):
    member, received = Member(reactor, starts=False), []
    listeners = NodeListeners(
        lambda index: received.append(index),
        lambda state: received.append(state.role),
        lambda change, conf: received.append((change, conf)),
        received.append,
    )
    node = member.node = Node(
        RaftConfig(1), member.store, member.machine, reactor=reactor, in_thread=reactor.in_thread, listeners=listeners
    )
    node.start()
    reactor.advance(0)
    change, error = ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),)), RewindError("over")
    node.propose_conf_change(change)
    reactor.advance(0)
    node.fail(error)
    assert received[-5:] == [Role.LEADER, 1, (change, ConfState((1,), (2,))), 2, error]
    assert member.machine.payloads == [], "a conf change is not passed to the state machine"


def test_snapshot_report_reaches_core(reactor):
    member = ScriptedMember(reactor)
    member.lead()
    progress = member.node.status().progress[2]
    for delivered, following in ((False, 1), (True, 10)):
        progress.become_snapshot(9)
        member.node.report_snapshot(2, delivered)
        assert (progress.flow, progress.next) == (Flow.PROBE, following)


def test_quick_work_fits_in_one_iteration(reactor):
    member = Member(reactor)
    reactor.settle()
    member.node.read_index(lambda error: member.node.propose(b"a"))
    reactor.iterate()
    assert member.store.last_index() == 2


def test_at_most_one_iteration_is_scheduled(reactor):
    member = ScriptedMember(reactor)
    reactor.settle()
    for _ in range(3):
        member.node.on_message(Message(Kind.HEARTBEAT, 1, 2, 1))
    assert len(reactor._soon) == 1


# -- with real peers


@pytest.fixture
def group(reactor):
    return Group(reactor)


def test_all_members_apply_the_same_entries(reactor, group):
    first, second, third = group.members
    results = []
    for number in range(20):
        propose(first, b"%d" % number, results)
    reactor.advance(0.3)
    assert len(results) == 20
    expected = [b"%d" % number for number in range(20)]
    assert first.machine.payloads == second.machine.payloads == third.machine.payloads == expected
    assert (second.node.leader_id, second.node.can_serve) == (1, False)
    with pytest.raises(NotLeader):
        second.node.propose(b"x")


def test_batched_writes_are_proposed_before_transfer(reactor, group):
    leader, results = group.leader, []
    leader.node.before_iteration(lambda: propose(leader, b"last", results))
    assert leader.node.accepts_proposals
    leader.node.transfer_leadership(next(member.id for member in group.members if member is not leader))
    assert not leader.node.accepts_proposals
    with pytest.raises(NotLeader):
        leader.node.propose(b"too late")
    reactor.until(lambda: results)
    assert results == [(b"last", None)]


def test_single_member_caches_no_applied_entries(reactor, group, alone, monkeypatch):
    monkeypatch.setattr(logstore, "SINGLE_MEMBER_CACHE_BYTES", 0)
    results = []
    for member in (alone, group.members[0]):
        for number in range(20):
            propose(member, b"%d" % number, results)
    reactor.until(lambda: len(results) == 40)
    assert cached_indexes(alone.store, alone.disk) == []
    assert len(cached_indexes(group.members[0].store, group.members[0].disk)) >= 20
    alone.node.when_applied(
        *alone.node.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),))), results.append
    )
    reactor.until(lambda: len(results) == 41)
    propose(alone, b"more", results)
    reactor.until(lambda: len(results) == 42)
    assert cached_indexes(alone.store, alone.disk)[-1:] == [alone.store.last_index()]


def test_entry_is_acknowledged_after_quorum(reactor, group):
    results = []
    group.links.cut = {3}
    propose(group.members[0], b"two of three", results)
    reactor.advance(0.1)
    assert results == [(b"two of three", None)]
    group.links.cut = {2, 3}
    propose(group.members[0], b"alone", results)
    reactor.advance(0.1)
    assert len(results) == 1


def test_partitioned_leader_reports_indeterminate_outcome(reactor, group):
    first, second, _ = group.members
    results = []
    group.links.cut = {1}
    for payload in (b"lost", b"too"):
        propose(first, payload, results)
    reactor.advance(5.0)
    assert not first.node.is_leader  # it stepped down after the quorum check
    assert [type(error) for _, error in results] == []
    group.elect(second)
    propose(second, b"new", results)
    reactor.advance(0.3)
    group.links.cut = set()
    reactor.advance(1.0)
    assert [payload for payload, error in results if error is None] == [b"new"]
    assert [payload for payload, error in results if isinstance(error, LeadershipLost)] == [b"lost", b"too"]
    assert first.machine.payloads == second.machine.payloads == [b"new"]
    assert first.leadership[-1].leader_id == 2


def test_waiters_of_lost_term_can_be_failed(reactor, group):
    first, results = group.members[0], []
    group.links.cut = {1}
    position = propose(first, b"lost", results)
    reactor.advance(5.0)
    first.node.fail_waiters(position[1] - 1)
    assert results == []
    first.node.fail_waiters(position[1])
    assert [(payload, str(error)) for payload, error in results] == [(b"lost", LEADERSHIP_LOST)]


def test_lost_entries_are_reported_without_new_writes(reactor, group):
    first, second, _ = group.members
    results = []
    group.links.cut = {1}
    for number in range(3):  # the new leader has one entry of its own
        propose(first, b"%d" % number, results)
    reactor.advance(5.0)
    group.elect(second)
    group.links.cut = set()
    reactor.advance(1.0)
    assert [type(error) for _, error in results] == [LeadershipLost] * 3


def test_silence_is_measured_across_elections(reactor, group):
    first, _, third = group.members
    assert (first.node.silent_ms, third.node.silent_ms < 300) == (0, True)
    group.links.cut = {1, 3}
    reactor.advance(20.0)
    assert first.node.leader_id is third.node.leader_id is None
    assert 18_000 < first.node.silent_ms <= 20_300  # it was the leader until the quorum check
    assert 19_900 < third.node.silent_ms <= 20_300
    group.links.cut = set()
    reactor.advance(5.0)
    assert third.node.silent_ms < 300


def test_restarted_member_catches_up(reactor, group):
    first, _, third = group.members
    results = []
    for number in range(10):
        propose(first, b"%d" % number, results)
        reactor.advance(0.1)
    third.crash(random.Random(3))
    for number in range(10, 20):
        propose(first, b"%d" % number, results)
    reactor.advance(0.1)
    third.begin()
    reactor.advance(2.0)
    assert third.machine.payloads == first.machine.payloads == [b"%d" % number for number in range(20)]


def fail_read(*_):
    raise OSError(errno.EIO, "Input/output error")


def restart_unreadable(member):
    """Restarts a member that has flushed nothing. Its log opens, and then fails reads until `del member.disk.pread`."""
    member.crash(random.Random(1))
    member.starts = False
    member.begin()
    member.disk.pread = fail_read
    member.node.start()


def commit_each(reactor, leader, *payloads):
    for payload in payloads:
        propose(leader, payload, [])
        reactor.advance(0.3)


@pytest.mark.parametrize("is_alone", [True, False])
def test_replay_continues_after_a_brief_read_error(reactor, request, is_alone):
    members = [request.getfixturevalue("alone")] if is_alone else request.getfixturevalue("group").members
    commit_each(reactor, members[0], b"a", b"b")
    restart_unreadable(member := members[-1])
    reactor.advance(5.0)
    assert (member.fatal, member.machine.payloads) == ([], [])
    del member.disk.pread
    reactor.advance(5.0)
    commit_each(reactor, members[0], b"c")
    assert (member.fatal, member.machine.payloads) == ([], [b"a", b"b", b"c"])


def test_lasting_read_error_stops_the_replay(reactor, alone):
    commit_each(reactor, alone, b"a", b"b")
    restart_unreadable(alone)
    reactor.advance(UNREADABLE_LIMIT_S - 1)
    assert alone.fatal == []
    reactor.advance(2.0)
    assert "Input/output error" in str(*alone.fatal)


def test_leader_sends_entries_after_a_brief_read_error(reactor, group):
    first, _, third = group.members
    group.links.cut = {3}
    commit_each(reactor, first, b"a", b"b")
    first.store._shrink_cache(0, first.node.last_index)
    first.disk.pread = fail_read
    group.links.cut = set()
    reactor.advance(1.0)
    assert (first.fatal, third.machine.payloads) == ([], [])
    del first.disk.pread
    reactor.advance(1.0)
    assert third.machine.payloads == [b"a", b"b"]


def test_leader_that_cannot_read_its_next_entry_transfers_leadership(reactor, group):
    first = group.leader
    first.store._cache_limit, first.disk.pread = 0, fail_read
    commit_each(reactor, first, b"a")
    reactor.advance(1.0)
    assert (first.fatal, first.machine.payloads, group.leader.machine.payloads) == ([], [], [b"a"])


def test_slowest_match(reactor, group, alone):
    first, second, third = group.members
    reactor.advance(0.3)
    has = third.node.last_index
    group.links.cut = {3}
    propose(first, b"a", [])
    reactor.advance(0.3)
    assert (first.node.last_index, second.node.last_index) == (has + 1, has + 1)
    assert [member.node.slowest_match for member in (first, second, alone)] == [has, None, None]


def test_unreachable_member_is_probed(reactor, group):
    leader, results = group.members[0], []
    group.links.cut.add(3)
    propose(leader, b"lost", results)
    reactor.until(lambda: results)
    assert leader.node.core.tracker.progress[3].flow is Flow.REPLICATE
    leader.node.report_unreachable(3)
    assert leader.node.core.tracker.progress[3].flow is Flow.PROBE
    group.links.cut.clear()
    propose(leader, b"next", results)
    reactor.until(lambda: group.members[2].machine.payloads == [b"lost", b"next"])
    assert leader.node.core.tracker.progress[3].flow is Flow.REPLICATE
    assert leader.node.failed is None


def test_read_index_waits_for_earlier_commits(reactor, group):
    first, second, _ = group.members
    results, reads = [], []
    group.links.cut = {2}
    propose(first, b"a", results)
    reactor.advance(0.1)
    assert results
    second.node.read_index(reads.append)
    reactor.advance(0.1)
    assert reads == []
    group.links.cut = set()
    reactor.advance(3.0)
    assert reads == [None]
    assert second.machine.payloads == [b"a"]
    first.node.read_index(reads.append)
    first.node.read_index(reads.append)
    reactor.advance(0.1)
    assert reads == [None] * 3


@pytest.mark.slow
def test_unconfirmed_read_times_out(reactor, group):
    reads = []
    group.links.cut = {1, 2, 3}
    group.members[0].node.read_index(reads.append)
    reactor.advance(10.0)
    assert [type(error) for error in reads] == [NotLeader]
    group.members[1].node.read_index(reads.append)
    reactor.advance(0.1)
    assert [type(error) for error in reads] == [NotLeader] * 2


def test_pending_read_fails_when_node_stops(reactor, group):
    results = []
    group.links.cut = {1, 2, 3}
    member = group.members[1]
    member.node.read_index(results.append)
    reactor.settle()
    assert results == []
    member.node.fail(SyncFailed("The disk is gone."))
    assert [type(error) for error in results] == [NotLeader]


def test_partitioned_leader_reads_only_within_lease(reactor, group):
    node = group.members[0].node
    reactor.advance(0.5)
    assert node.can_read()
    assert node.can_read(node.applied_index) and not node.can_read(node.applied_index + 1)
    group.links.cut = {1}
    while node.core.has_lease:
        reactor.advance(0.01)
    assert node.can_serve
    assert not node.can_read()


def test_a_follower_whose_disk_fails_leaves_the_others_working(reactor, group):
    first, _, third = group.members
    third.disk.fail_at = third.disk.operations + 1
    results = []
    propose(first, b"a", results)
    reactor.advance(0.5)
    assert [type(fatal) for fatal in third.fatal] == [SyncFailed]
    assert results == [(b"a", None)]
    assert first.node.can_serve


class Copies:
    """Snapshots that hold the state machine's payloads. If `error` is set, installation fails with it."""

    def __init__(self):
        self.member = None
        self.installed = []
        self.error = None

    def newest(self):
        machine, core = self.member.machine, self.member.node.core
        if not machine.durable[0]:
            raise SnapshotUnavailable("nothing is durable yet")
        index = machine.durable[0]
        conf = ConfState(tuple(sorted(core.tracker.membership.voters)))
        return Snapshot(index, self.member.store.term(index), conf, b"|".join(machine.durable[1]))

    def install(self, snapshot, done):
        if self.error is None:
            machine = self.member.machine
            machine.applied_index = snapshot.index
            machine.payloads = snapshot.data.split(b"|")
            machine.flush()
            self.installed.append(snapshot.index)
        self.member.reactor.soon(lambda: done(self.error))


@pytest.fixture
def left_behind(reactor):
    """Three members. The first is the leader; the third was partitioned and needs a snapshot."""
    links = Links(reactor)
    members = []
    for number in (1, 2, 3):
        copies = Copies()
        policy = FlushPolicy(every_bytes=8000, keep_entries=3)
        member = Member(reactor, number, (1, 2, 3), links, snapshots=copies, flush_policy=policy)
        copies.member = member
        members.append(member)
    first = members[0]
    while not first.node.can_serve:
        reactor.advance(0.1)
        if not any(member.node.is_leader for member in members):
            first.node._guard(first.node.core.campaign)
    links.cut = {3}
    for number in range(60):
        first.node.propose(b"%02d" % number * 150)
        reactor.advance(0.02)
    assert first.store.first_index() > 10
    return members


def test_lagging_member_catches_up_by_snapshot(reactor, left_behind):
    first, _, third = left_behind
    first.links.cut = set()
    reactor.advance(5.0)
    assert third.options["snapshots"].installed
    propose(first, b"after", [])
    reactor.advance(0.5)
    assert third.machine.payloads == first.machine.payloads
    third.machine.flush()
    third.crash(random.Random(4))
    third.begin()
    reactor.advance(2.0)
    assert third.machine.payloads == first.machine.payloads
    assert third.fatal == []


def test_snapshot_completes_pending_read(reactor, left_behind):
    """There may be no later write that would complete it."""
    first, _, third = left_behind
    results, newest = [], first.store.snapshot_source

    def none_yet():
        raise SnapshotUnavailable("it is being made")

    first.store.snapshot_source = none_yet
    first.links.cut = set()
    reactor.advance(3.0)
    third.node.read_index(results.append)
    reactor.advance(0.5)
    assert results == []
    first.machine.flush()
    first.store.snapshot_source = newest
    reactor.advance(1.0)
    assert third.options["snapshots"].installed == [first.node.applied_index]
    assert results == [None]


@pytest.mark.slow
def test_failed_install_stops_member_and_succeeds_after_restart(reactor, left_behind):
    first, _, third = left_behind
    third.options["snapshots"].error = DiskFull("no room for the snapshot")
    applied, log = third.node.applied_index, (third.store.first_index(), third.store.last_index())
    first.links.cut = set()
    reactor.advance(5.0)
    first.node.report_snapshot(3, delivered=True)  # the link reports delivery, independently of the installation
    assert third.fatal == [third.options["snapshots"].error]
    assert (third.node.applied_index, third.store.first_index(), third.store.last_index()) == (applied, *log)
    third.crash(random.Random(5))
    third.options["snapshots"].error = None
    third.begin()
    reactor.advance(5.0)
    assert third.options["snapshots"].installed
    assert third.machine.payloads == first.machine.payloads


@pytest.mark.parametrize("goes_on", ["amid", "after"])
def test_stalled_entries_do_not_undo_snapshot(reactor, goes_on):
    """The state machine resumes during or after the installation."""
    member, heads = ScriptedMember(reactor), []
    node, machine, apply = member.node, member.machine, member.machine.apply
    node.on_applied = heads.append
    machine.stalls = 1
    machine.apply = lambda entries: apply([each for each in entries if each[0] > machine.applied_index])
    added = encode_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
    entries = [Entry(1, 1, EntryKind.CONF_CHANGE_V2, added), Entry(2, 1, data=bytes(APPLY_BYTES - 24 - len(added)))]
    member.deliver(Kind.APPEND, commit=2, entries=entries)  # one apply call's worth
    snapshot = Snapshot(20, 1, ConfState((1, 2, 3)))  # member 4 has been removed again
    member.deliver(Kind.SNAPSHOT, snapshot=snapshot)
    reactor.advance(STALL_RETRY_S if goes_on == "amid" else 0)
    machine.applied_index, machine.payloads = 20, []
    member.installs[0][1](None)
    reactor.advance(STALL_RETRY_S)
    assert (node.applied_index, node.status().membership.conf_state()) == (20, snapshot.conf)
    member.deliver(Kind.APPEND, index=20, log_term=1, commit=21, entries=[Entry(21, 1, data=b"next")])
    assert (heads, machine.payloads, member.fatal) == ([21], [b"next"], [])


def test_snapshot_without_snapshot_support_stops_member(reactor, group):
    third = group.members[2]
    leader, raft_term = third.node.leader_id, third.node.core.raft_term
    snapshot = Snapshot(100, raft_term, ConfState((1, 2, 3)))
    third.node.on_message(Message(Kind.SNAPSHOT, 3, leader, raft_term, snapshot=snapshot))
    reactor.settle()
    assert "index 100" in str(third.fatal[0])
    assert third.node.status().member_id == 3


def test_added_member_survives_restart(reactor, alone):
    changed = []
    alone.node.on_conf_change = lambda change, conf: changed.append(conf)
    change = ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),), context=b"host:29015")
    results = []
    alone.node.when_applied(*alone.node.propose_conf_change(change), results.append)
    reactor.settle()
    assert results == [None]
    assert changed == [ConfState((1,), (2,))]
    alone.machine.flush()
    alone.node.stop()
    alone.begin()
    reactor.until(lambda: alone.node.can_serve)
    assert alone.store.initial_state()[1] == ConfState((1,), (2,))
