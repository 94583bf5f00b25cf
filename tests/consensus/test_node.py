"""The node: what is proposed is synced, then applied, then told; and what happens when something of that fails."""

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
from rewinddb.consensus.listeners import NodeListeners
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
from rewinddb.consensus.node import APPLY_BYTES, LEADERSHIP_LOST, STALL_RETRY_S, Node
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
from tests.consensus.manual_reactor import Links, ManualReactor, Member
from tests.wal.lossy_disk import LossyDisk


@pytest.fixture
def turns():
    turns = ManualReactor()
    yield turns
    turns.end()


@pytest.fixture
def alone(turns):
    member = Member(turns)
    turns.until(lambda: member.node.can_serve)
    return member


def propose(member, payload, told):
    """Proposes; `told` gets (payload, None or the error) once the fate is known."""
    place = member.node.propose(payload)
    member.node.when_applied(*place, lambda error: told.append((payload, error)))
    return place


class GatedDisk(LossyDisk):
    """A disk whose syncs wait until they are let through."""

    def __init__(self):
        super().__init__()
        self.gate = threading.Event()
        self.gate.set()

    def datasync(self, handle):
        assert self.gate.wait(60)
        super().datasync(handle)


# -- alone


def test_a_group_of_one_leads_at_once_and_applies_what_is_proposed(turns, alone):
    told = []
    places = [propose(alone, payload, told) for payload in (b"a", b"b", b"c")]
    assert places == [(2, 1), (3, 1), (4, 1)]
    assert (alone.node.applied_index, alone.node.last_index) == (1, 4)
    turns.until(lambda: len(told) == 3)
    assert told == [(b"a", None), (b"b", None), (b"c", None)]
    assert alone.machine.payloads == [b"a", b"b", b"c"]
    assert (alone.node.applied_index, alone.node.leader_id, alone.node.is_leader) == (4, 1, True)


def test_the_proposals_of_one_turn_are_one_write_and_one_apply(turns, alone):
    told = []
    groups, calls = alone.store._writer.synced_groups, alone.machine.calls
    for number in range(20):
        propose(alone, b"%d" % number, told)
    turns.until(lambda: len(told) == 20)
    assert alone.store._writer.synced_groups == groups + 1
    assert alone.machine.calls == calls + 1


def test_what_is_proposed_as_a_turn_begins_is_of_that_turn(turns, alone):
    told, groups = [], alone.store._writer.synced_groups
    propose(alone, b"a", told)
    alone.node.before_iteration(lambda: propose(alone, b"b", told))
    turns.until(lambda: len(told) == 2)
    assert alone.machine.payloads == [b"a", b"b"]
    assert alone.store._writer.synced_groups == groups + 1
    alone.node.before_iteration(lambda: propose(alone, b"c", told))
    turns.until(lambda: len(told) == 3)
    assert told == [(b"a", None), (b"b", None), (b"c", None)]


def test_who_is_told_as_a_turn_begins_may_wait_for_the_next_one(turns, alone):
    begun = []

    def first():
        begun.append(1)
        alone.node.before_iteration(lambda: begun.append(2))

    alone.node.before_iteration(first)
    turns.until(lambda: begun == [1, 2])


def test_a_turn_begins_even_where_the_node_has_ended(turns, alone):
    begun = []
    alone.node.before_iteration(lambda: begun.append(1))
    alone.node.fail(RewindError("over"))
    turns.until(lambda: begun)
    alone.node.before_iteration(lambda: begun.append(2))
    turns.until(lambda: begun == [1, 2])


def test_nothing_is_applied_or_told_before_it_is_synced(turns):
    member = Member(turns, disk=GatedDisk())
    turns.until(lambda: member.node.can_serve)
    told = []
    member.disk.gate.clear()
    propose(member, b"first", told)
    turns.turn()
    propose(member, b"second", told)
    while turns.turn():
        pass
    assert (told, member.machine.payloads, member.node.last_index) == ([], [], 3)
    member.disk.gate.set()
    turns.until(lambda: len(told) == 2)
    assert member.machine.payloads == [b"first", b"second"]


def test_after_a_restart_everything_is_there_again(turns, alone):
    told = []
    for number in range(30):
        propose(alone, b"%d" % number, told)
        turns.until(lambda number=number: len(told) > number)
        if number == 9:
            alone.machine.flush()
    expected = [b"%d" % number for number in range(30)]
    alone.crash(random.Random(1))
    alone.begin()
    assert alone.machine.payloads == expected[:10]
    turns.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads == expected


def test_a_regular_stop_applies_what_was_proposed_and_makes_it_durable(turns, alone):
    told, ended = [], []
    propose(alone, b"a", told)
    alone.node.stop().addCallback(ended.append)
    with pytest.raises(NotLeader):
        alone.node.propose(b"b")
    while not ended:
        turns.advance(0.02)
    assert told == [(b"a", None)]
    assert alone.machine.durable == (2, (b"a",))
    with pytest.raises(NotLeader):
        alone.node.propose(b"b")
    alone.begin()
    assert alone.store.initial_state()[0].commit == 2
    turns.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads == [b"a"]
    assert alone.fatal == []


def test_a_stop_waits_for_a_stuck_disk_only_so_long(turns):
    member = Member(turns, disk=GatedDisk())
    turns.until(lambda: member.node.can_serve)
    told, ended = [], []
    member.disk.gate.clear()
    propose(member, b"a", told)
    turns.turn()
    turns.in_thread = None
    member.node._in_thread = lambda call: (member.disk.gate.set(), ManualReactor().in_thread(call))[1]
    turns.members.clear()
    member.node.stop(drain_s=1.0).addCallback(ended.append)
    turns.advance(0.5)
    assert (told, ended) == ([], [])
    turns.advance(0.6)
    assert [type(error) for _, error in told] == [LeadershipLost]
    assert ended == [None]


def test_before_the_start_nothing_is_promised(turns):
    member = Member(turns, starts=False)
    told = []
    with pytest.raises(NotLeader):
        member.node.propose(b"x")
    with pytest.raises(NotLeader):
        member.node.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2),)))
    member.node.when_applied(9, 1, told.append)
    member.node.read_index(told.append)
    assert told == []
    turns.turn()
    assert [type(error) for error in told] == [LeadershipLost, NotLeader]
    member.node.stop()
    assert len(told) == 2


def test_a_member_that_was_stopped_before_its_start_can_begin_again(turns):
    """A server may be stopped while it waits for the others."""
    member, ended = Member(turns, starts=False), []
    member.node.stop().addCallback(ended.append)
    turns.settle()
    assert (ended, member.fatal) == ([None], [])
    member.starts = True
    member.begin()
    turns.until(lambda: member.node.can_serve)


def test_a_disk_that_fails_before_the_start_is_told(turns):
    member, told = Member(turns, starts=False), []
    member.node.fail(OSError(errno.EIO, "the disk is gone"))
    assert member.fatal == [member.node.failed]
    member.node.read_index(told.append)
    turns.turn()
    assert told == [member.node.failed]


def test_an_entry_that_is_applied_already_is_told_so_unless_it_is_another(turns, alone):
    told = []
    place = propose(alone, b"a", told)
    turns.until(lambda: told)
    alone.node.when_applied(*place, told.append)
    alone.node.when_applied(place[0], place[1] + 1, told.append)
    turns.settle()
    assert told[1] is None
    assert isinstance(told[2], LeadershipLost)


def test_too_much_that_waits_for_the_disk_is_refused(turns):
    member = Member(turns, disk=GatedDisk(), queue_bytes=1000)
    turns.until(lambda: member.node.can_serve)
    member.disk.gate.clear()
    member.node.propose(bytes(1001))
    turns.turn()
    with pytest.raises(Overloaded, match="bytes wait for the disk; the limit is 1000"):
        member.node.propose(b"more")
    member.disk.gate.set()
    turns.settle()
    member.node.propose(b"more")


def test_a_stalled_state_machine_gets_its_entries_again(turns, alone):
    told = []
    alone.machine.stalls = 3
    for number in range(3):
        propose(alone, b"%d" % number, told)
        turns.settle()
    assert told == []
    turns.advance(0.05)
    assert told == [(b"0", None), (b"1", None), (b"2", None)]
    assert alone.machine.payloads == [b"0", b"1", b"2"]
    assert alone.fatal == []


def test_however_many_writes_come_a_stalled_state_machine_is_asked_again_once_at_a_time(turns, alone):
    told, asked = [], []

    def stall(entries):
        asked.append(len(entries))
        raise Overloaded("no room in memory")

    alone.machine.apply = stall
    for number in range(20):
        propose(alone, b"%d" % number, told)
        turns.settle()
    asked.clear()
    turns.advance(STALL_RETRY_S)
    assert len(asked) == 1


def test_a_state_machine_with_much_to_do_goes_on_in_the_next_turns(turns, alone):
    told, apply, pauses = [], alone.machine.apply, [Unfinished("more is to be done")] * 3

    def in_steps(entries):
        if pauses:
            raise pauses.pop()
        apply(entries)

    alone.machine.apply = in_steps
    propose(alone, b"a", told)
    turns.settle()
    assert told == []
    turns.advance(0)
    assert told == [(b"a", None)]


def test_others_have_their_turn_while_much_is_applied(turns, alone):
    told, seen = [], []
    for number in range(6):
        propose(alone, b"%d" % number * 600_000, told)
        turns.until(lambda number=number: len(told) > number)
    alone.crash(random.Random(1))
    alone.begin()
    apply = alone.machine.apply

    def slowly(entries):
        turns.now += 1.0
        seen.append(turns.taken)
        apply(entries)

    alone.machine.apply = slowly
    turns.until(lambda: alone.node.can_serve)
    assert len(alone.machine.payloads) == 6
    assert len(set(seen)) > 4


def test_an_entry_that_cannot_be_applied_ends_the_node(turns, alone):
    told = []
    alone.machine.error = Corrupt("no such table")
    propose(alone, b"a", told)
    turns.until(lambda: alone.fatal)
    assert alone.fatal == [alone.machine.error]
    assert isinstance(told[0][1], LeadershipLost)
    with pytest.raises(Corrupt):
        alone.node.propose(b"b")
    assert not alone.node.can_serve
    ended = []
    alone.node.stop().addCallback(ended.append)
    assert ended == [None]


@pytest.mark.parametrize(("code", "error"), [(errno.ENOSPC, DiskFull), (errno.EIO, SyncFailed)])
def test_a_failing_disk_ends_the_node_and_what_was_acknowledged_stays(turns, alone, code, error):
    told = []
    propose(alone, b"kept", told)
    turns.until(lambda: told)
    alone.disk.fail_with, alone.disk.fail_at = code, alone.disk.operations + 1
    propose(alone, b"unknown", told)
    turns.until(lambda: alone.fatal)
    assert [type(fatal) for fatal in alone.fatal] == [error]
    assert [type(answer) for _, answer in told] == [type(None), LeadershipLost]
    with pytest.raises(error):
        alone.node.propose(b"refused")
    alone.node.read_index(told.append)
    turns.settle()
    assert isinstance(told[-1], error)
    alone.node.stop()
    alone.disk.fail_at = None
    alone.begin()
    turns.until(lambda: alone.node.can_serve)
    assert alone.machine.payloads[0] == b"kept"


def test_a_waiter_that_fails_keeps_nobody_else_waiting(turns, alone):
    told = []

    def broken(error):
        raise ValueError("a mistake of the caller")

    place = propose(alone, b"a", told)
    alone.node.when_applied(*place, broken)
    alone.node.when_applied(*place, lambda error: told.append("third"))
    turns.until(lambda: len(told) == 2)
    assert alone.fatal == []


def test_a_waiter_may_propose(turns, alone):
    order = []

    def again(error):
        order.append(alone.node.applied_index)
        if len(order) < 5:
            alone.node.when_applied(*alone.node.propose(b"x"), again)

    again(None)
    turns.until(lambda: len(order) == 5)
    assert order == [1, 2, 3, 4, 5]


def test_the_head_is_told_before_the_waiters(turns, alone):
    order = []
    alone.node.on_applied = lambda index: order.append(("applied", index))
    place = alone.node.propose(b"a")
    alone.node.when_applied(*place, lambda error: order.append(("told", place[0])))
    turns.until(lambda: len(order) == 2)
    assert order == [("applied", 2), ("told", 2)]


# -- making durable, letting go


def test_the_log_is_released_once_the_state_is_durable(turns):
    policy = FlushPolicy(every_bytes=20_000)
    member = Member(turns, flush_policy=policy)
    turns.until(lambda: member.node.can_serve)
    told = []
    for number in range(60):
        propose(member, b"%d" % number * 500, told)
        turns.settle()
    assert member.machine.durable[0] > 10
    assert 1 < member.store.first_index() <= member.machine.durable[0] + 1
    kept = policy.durable_index
    policy.keep_from = lambda: 20
    for number in range(60):
        propose(member, b"%d" % number * 500, told)
        turns.settle()
    assert policy.durable_index > kept
    assert member.store.first_index() <= 20 or member.store.first_index() <= kept + 1
    member.crash(random.Random(2))
    member.begin()
    turns.until(lambda: member.node.can_serve)
    assert len(member.machine.payloads) == 120


def test_a_flush_comes_after_a_time_if_there_is_anything_to_flush(turns):
    member = Member(turns, flush_policy=FlushPolicy(every_s=10.0))
    turns.until(lambda: member.node.can_serve)
    member.node.propose(b"a")
    turns.advance(9.0)
    assert member.machine.durable == (0, ())
    turns.advance(1.5)
    assert member.machine.durable == (2, (b"a",))


def test_where_space_is_short_a_flush_comes_at_once_but_not_again_and_again(turns, alone):
    flushes = []
    alone.machine.flush = lambda: flushes.append(turns.now) or alone.machine.applied_index
    alone.node.flusher.hurry(alone.node.applied_index)
    for _ in range(20):
        alone.node.propose(b"a")
        turns.advance(0.5)
        alone.node.flusher.hurry(alone.node.applied_index)
    assert [at - flushes[0] for at in flushes] == [0.0, 5.0, 10.0]
    turns.advance(10.0)
    alone.node.flusher.hurry(alone.node.applied_index)
    assert len(flushes) == 3, "there is nothing new"


def test_a_failed_flush_ends_the_node(turns, alone):
    alone.machine.flush = lambda: (_ for _ in ()).throw(DiskFull("no room"))
    alone.node.propose(b"a")
    turns.settle()
    alone.node.flush()
    assert [type(fatal) for fatal in alone.fatal] == [DiskFull]


def test_a_flush_comes_each_time_that_so_many_bytes_were_applied(turns):
    member = Member(turns, flush_policy=FlushPolicy(every_bytes=1000, every_s=1e9))
    turns.until(lambda: member.node.can_serve)
    flush, flushes = member.machine.flush, []
    member.machine.flush = lambda: flushes.append(member.machine.applied_index) or flush()
    for _ in range(10):
        member.node.propose(b"x" * 300)
        turns.settle()
    assert 2 <= len(flushes) <= 3


def test_a_flush_that_finds_no_space_is_tried_again_after_a_while(turns):
    """The log has all of it."""
    member = Member(turns, flush_policy=FlushPolicy(every_s=60.0))
    turns.until(lambda: member.node.can_serve)
    flush, tried = member.machine.flush, []

    def flush_on_a_full_disk():
        tried.append(turns.now)
        if len(tried) < 3:
            raise NoSpace("no room")
        return flush()

    member.machine.flush = flush_on_a_full_disk
    member.node.propose(b"a")
    turns.advance(90.0)
    assert (member.fatal, member.machine.durable) == ([], (2, (b"a",)))
    assert [round(at - tried[0]) for at in tried] == [0, 5, 10]


def test_who_asks_for_a_flush_while_one_is_under_way_waits_for_that(turns, alone):
    begun, told, flush = [], [], Deferred()
    alone.node.flusher._flush = lambda: begun.append(1) or flush
    for _ in range(2):
        alone.node.flush().addCallback(told.append)
    assert (begun, told) == ([1], [])
    flush.callback(alone.node.applied_index)
    assert (begun, told) == ([1], [None, None])


def test_a_mistake_after_a_flush_ends_the_node_and_a_stop_does_not_wait_for_it(turns):
    member = Member(turns, flush_policy=FlushPolicy(keep_from=lambda: 1 / 0))
    turns.until(lambda: member.node.can_serve)
    flushed = []
    member.node.flush().addCallback(flushed.append)
    turns.settle()
    assert flushed == [None]
    assert "division by zero" in str(member.fatal[0])


def test_a_mistake_as_a_turn_begins_ends_the_node(turns, alone):
    alone.node.before_iteration(lambda: 1 / 0)
    turns.settle()
    assert "division by zero" in str(alone.fatal[0])


def test_what_lagging_members_need_is_kept_within_a_limit():
    policy = FlushPolicy(keep_entries=100)
    assert policy.release_point(500, None) == 501
    assert policy.release_point(500, 480) == 481
    assert policy.release_point(500, 10) == 401
    assert policy.release_point(500, 600) == 501
    policy.keep_from = lambda: 90
    assert policy.release_point(500, 10) == 90


# -- with others whom the test plays


class Played(Member):
    """Member 1 of three; `sent`: what it says to the others, `installs`: (snapshot, done) for each that it takes."""

    def __init__(self, turns, **options):
        self.sent, self.installs = [], []
        snapshots = SimpleNamespace(newest=None, install=lambda *call: self.installs.append(call))
        links = SimpleNamespace(members={}, send=self.sent.extend)
        super().__init__(turns, 1, (1, 2, 3), links, GatedDisk(), snapshots=snapshots, **options)

    def tell(self, kind, raft_term=1, sender=2, **fields):
        self.node.on_message(Message(kind, 1, sender, raft_term, **fields))
        self.work()

    def work(self):
        """Takes the turns that do not wait for a disk which is held up."""
        if self.disk.gate.is_set():
            self.turns.settle()
        while self.turns.turn():
            pass

    def lead(self):
        """Is elected for term 1; nobody has answered its first entry."""
        self.tell(Kind.TIMEOUT_NOW, 0)
        self.tell(Kind.VOTE_REPLY)

    def answers(self):
        return [message.index for message in self.sent if message.kind is Kind.APPEND_REPLY]


def test_answers_wait_for_the_writes_before_them_and_for_nothing_else(turns):
    member = Played(turns)
    member.tell(Kind.APPEND, entries=[Entry(1, 1)])
    member.tell(Kind.APPEND, index=1, log_term=1)
    assert (member.answers(), member.store.synced_index) == ([1, 1], 1)
    member.disk.gate.clear()
    member.tell(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)])
    member.tell(Kind.APPEND, index=2, log_term=1)
    member.tell(Kind.HEARTBEAT)
    assert (member.answers(), member.sent[-1].kind) == ([1, 1], Kind.HEARTBEAT_REPLY)
    member.disk.gate.set()
    turns.settle()
    assert (member.answers(), member.store.synced_index) == ([1, 1, 2, 2], 2)


def test_the_sync_of_one_write_does_not_count_for_the_next(turns):
    member = Played(turns)
    member.node.on_message(Message(Kind.APPEND, 1, 2, 1, entries=[Entry(1, 1)]))
    turns.turn()
    first_is_synced = turns._posted.get(timeout=60)
    member.disk.gate.clear()
    member.tell(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)])
    first_is_synced()
    answers = member.answers()
    member.disk.gate.set()
    turns.settle()
    assert (answers, member.answers()) == ([1], [1, 2])


def test_a_node_that_has_failed_can_be_stopped_with_the_timers_of_twisted(turns):
    member = Member(turns, starts=False)
    clock = Clock()
    clock.callFromThread = turns.callFromThread
    node = member.node = Node(RaftConfig(1), member.store, member.machine, reactor=clock, in_thread=turns.in_thread)
    node.start()
    node.fail(RewindError("over"))
    assert node.stop().called


def test_a_member_that_has_ended_promises_and_applies_nothing_more(turns):
    member = Played(turns)
    member.disk.gate.clear()
    member.tell(Kind.APPEND, entries=[Entry(1, 1, data=b"a")], commit=1)
    member.node.on_message(Message(Kind.HEARTBEAT, 1, 2, 1))
    for error in (DiskFull("the first"), Corrupt("the second")):
        member.node.fail(error)
    member.disk.gate.set()
    member.store.close()
    member.tell(Kind.HEARTBEAT, 2)
    turns.advance(5.0)
    assert (member.sent, member.machine.payloads, member.node.core.raft_term) == ([], [], 1)
    assert ([type(error) for error in member.fatal], type(member.node.failed)) == ([DiskFull], DiskFull)


def test_a_member_that_is_ended_amid_a_turn_takes_no_further_step(turns, alone):
    alone.node.on_applied = lambda index: (alone.node.propose(b"b"), alone.node.fail(RewindError("over")))
    alone.node.propose(b"a")
    turns.settle()
    assert alone.store.last_index() == 2


def test_a_message_that_shows_a_lost_log_ends_the_member(turns, caplog):
    member = Played(turns)
    member.tell(Kind.HEARTBEAT, commit=5)
    assert [type(error) for error in member.fatal] == [Corrupt]
    assert "this member stops taking part: Index 5 is committed" in caplog.text


def test_a_new_leader_serves_and_reads_from_its_first_commit_until_it_ends(turns):
    member = Played(turns)
    node, states = member.node, []
    for step in (
        member.lead,
        lambda: member.tell(Kind.HEARTBEAT_REPLY),
        lambda: member.tell(Kind.APPEND_REPLY, index=1),
        lambda: node.fail(RewindError("over")),
    ):
        step()
        states.append((node.can_serve, node.accepts_proposals, node.can_read()))
    assert states == [(False,) * 3, (False,) * 3, (True,) * 3, (False,) * 3]


def test_only_the_leader_counts_as_heard_of(turns):
    member = Played(turns)
    turns.now += 0.5
    assert member.node.silent_ms == 500, "since its start"
    member.tell(Kind.HEARTBEAT)
    turns.now += 0.25
    member.tell(Kind.PRE_VOTE, sender=3)
    assert member.node.silent_ms == 250
    member.tell(Kind.TIMEOUT_NOW)
    member.tell(Kind.VOTE_REPLY, 2)
    turns.now += 0.25
    assert (member.node.is_leader, member.node.silent_ms) == (True, 0)


def test_a_read_is_told_as_soon_as_what_the_leader_names_is_applied(turns):
    member, told = Played(turns), []
    member.tell(Kind.APPEND, entries=[Entry(1, 1), Entry(2, 1)])
    member.node.read_index(told.append)
    member.work()
    member.tell(Kind.READ_INDEX_REPLY, index=2, entries=member.sent[-1].entries)
    member.tell(Kind.HEARTBEAT, commit=1)
    assert told == []
    member.tell(Kind.HEARTBEAT, commit=2)
    assert told == [None]


def test_the_commit_index_costs_no_write_and_goes_with_the_next_entries(turns):
    member = Played(turns)
    member.tell(Kind.APPEND, entries=[Entry(1, 1)])
    operations = member.disk.operations
    member.tell(Kind.HEARTBEAT, commit=1)
    assert member.disk.operations == operations
    member.tell(Kind.APPEND, index=1, log_term=1, entries=[Entry(2, 1)], commit=1)
    member.crash(random.Random(1))
    member.begin()
    assert member.node.status().hard_state.commit == 1


def test_while_a_snapshot_is_installed_all_else_waits_and_its_answer_waits_for_the_disk(turns):
    member, told = Played(turns), []
    member.lead()
    propose(member, b"lost", told)
    member.work()
    member.tell(Kind.SNAPSHOT, 2, snapshot=Snapshot(20, 2, ConfState((1, 2))))
    member.tell(Kind.APPEND, 2, index=20, log_term=2, entries=[Entry(21, 2)])
    assert (member.node.is_installing, member.store.last_index(), told) == (True, 2, [])
    member.disk.gate.clear()
    member.machine.applied_index = 20
    member.machine.flush()
    member.installs[0][1](None)
    member.work()
    assert (member.node.is_installing, member.node.applied_index, member.answers()) == (False, 20, [])
    assert [type(error) for _, error in told] == [LeadershipLost]
    member.disk.gate.set()
    turns.settle()
    assert member.answers() == [20, 21]
    member.crash(random.Random(1))
    member.begin()
    assert (member.store.initial_state(), member.node.last_index) == ((HardState(2, 0, 20), ConfState((1, 2))), 21)


def test_a_stop_waits_for_those_who_wait_for_a_quorum_and_no_longer(turns):
    member, told = Played(turns), []
    member.lead()
    propose(member, b"a", told)
    turns.settle()
    stopped = member.node.stop()
    with pytest.raises(NotLeader, match="not running"):
        member.node.propose_conf_change(ConfChange())
    turns.advance(0.5)
    assert (member.node.stop(), stopped.called) == (stopped, False)
    member.tell(Kind.APPEND_REPLY, index=2)
    turns.advance(0.05)
    assert (told, stopped.called, member.machine.durable) == ([(b"a", None)], True, (2, (b"a",)))
    member.sent.clear()
    turns.advance(1.0)
    assert (member.sent, turns._later) == ([], [])


def test_a_stop_waits_for_what_is_on_its_way_to_the_disk(turns):
    member = Played(turns)
    member.node.on_message(Message(Kind.APPEND, 1, 2, 1, entries=[Entry(1, 1, data=b"a")], commit=1))
    turns.turn()
    member.node.stop()
    turns.advance(0.05)
    assert (member.answers(), member.machine.durable) == ([1], (1, (b"a",)))


def test_after_a_failure_a_stop_makes_nothing_durable(turns, alone):
    """What is applied may be half of an entry."""
    alone.node.fail(Corrupt("an entry cannot be applied"))
    assert alone.node.stop().called
    assert alone.machine.durable == (0, ())


@pytest.mark.parametrize(
    ("conf", "campaigns"),
    [(ConfState((1,), (2,)), True), (ConfState((1, 2)), False), (ConfState((1,), (), (1, 2)), False)],
)
def test_only_who_votes_alone_does_not_wait_for_a_timeout(turns, conf, campaigns):
    member = Member(turns, voters=(), starts=False)
    member.store.bootstrap(conf)
    member.node.stop()
    member.starts = True
    member.begin()
    turns.settle()
    assert bool(member.leadership) is campaigns


def test_a_start_makes_no_flush_due(turns):
    member = Member(turns)
    turns.until(lambda: member.node.can_serve)
    member.node.stop()
    member.begin()
    turns.advance(1.0)
    assert (member.node.applied_index, member.machine.durable[0], member.node.flusher.policy.durable_index) == (
        2,
        1,
        1,
    )


def test_a_node_needs_no_more_than_a_reactor_and_tells_the_listeners_that_it_was_given(turns):
    member, heard = Member(turns, starts=False), []
    listeners = NodeListeners(
        lambda index: heard.append(index),
        lambda state: heard.append(state.role),
        lambda change, conf: heard.append((change, conf)),
        heard.append,
    )
    node = member.node = Node(
        RaftConfig(1), member.store, member.machine, reactor=turns, in_thread=turns.in_thread, listeners=listeners
    )
    node.start()
    turns.advance(0)
    change, error = ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),)), RewindError("over")
    node.propose_conf_change(change)
    turns.advance(0)
    node.fail(error)
    assert heard[-5:] == [Role.LEADER, 1, (change, ConfState((1,), (2,))), 2, error]
    assert member.machine.payloads == [], "a change of the members is not for the state machine"


def test_what_is_reported_of_a_snapshot_reaches_the_core(turns):
    member = Played(turns)
    member.lead()
    progress = member.node.status().progress[2]
    for delivered, following in ((False, 1), (True, 10)):
        progress.become_snapshot(9)
        member.node.report_snapshot(2, delivered)
        assert (progress.flow, progress.next) == (Flow.PROBE, following)


def test_what_takes_no_time_is_done_in_one_turn(turns):
    member = Member(turns)
    turns.settle()
    member.node.read_index(lambda error: member.node.propose(b"a"))
    turns.turn()
    assert member.store.last_index() == 2


def test_however_much_comes_in_one_turn_one_more_is_asked_for(turns):
    member = Played(turns)
    turns.settle()
    for _ in range(3):
        member.node.on_message(Message(Kind.HEARTBEAT, 1, 2, 1))
    assert len(turns._soon) == 1


# -- with others


class Group:
    """Three members, the first elected."""

    def __init__(self, turns, **options):
        self.turns = turns
        self.links = Links(turns)
        self.members = [Member(turns, number, (1, 2, 3), self.links, **options) for number in (1, 2, 3)]
        self.elect(self.members[0])

    def elect(self, member):
        while not member.node.can_serve:
            self.turns.advance(0.1)
            if self.leader is None:
                member.node._guard(member.node.core.campaign)
            elif not member.node.is_leader:
                self.leader.node.transfer_leadership(member.id)
        self.turns.advance(0.3)

    @property
    def leader(self):
        return next((member for member in self.members if member.node.is_leader), None)


@pytest.fixture
def group(turns):
    return Group(turns)


def test_all_members_apply_the_same(turns, group):
    first, second, third = group.members
    told = []
    for number in range(20):
        propose(first, b"%d" % number, told)
    turns.advance(0.3)
    assert len(told) == 20
    expected = [b"%d" % number for number in range(20)]
    assert first.machine.payloads == second.machine.payloads == third.machine.payloads == expected
    assert (second.node.leader_id, second.node.can_serve) == (1, False)
    with pytest.raises(NotLeader):
        second.node.propose(b"x")


def test_what_waits_for_the_turn_is_proposed_before_the_lead_is_handed_over(turns, group):
    leader, told = group.leader, []
    leader.node.before_iteration(lambda: propose(leader, b"last", told))
    assert leader.node.accepts_proposals
    leader.node.transfer_leadership(next(member.id for member in group.members if member is not leader))
    assert not leader.node.accepts_proposals
    with pytest.raises(NotLeader):
        leader.node.propose(b"too late")
    turns.until(lambda: told)
    assert told == [(b"last", None)]


def test_who_has_no_followers_keeps_no_applied_entries_in_memory(turns, group, alone, monkeypatch):
    monkeypatch.setattr(logstore, "SINGLE_MEMBER_CACHE_BYTES", 0)
    told = []
    for member in (alone, group.members[0]):
        for number in range(20):
            propose(member, b"%d" % number, told)
    turns.until(lambda: len(told) == 40)
    assert alone.store._cache == [] and len(group.members[0].store._cache) >= 20
    alone.node.when_applied(
        *alone.node.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),))), told.append
    )
    turns.until(lambda: len(told) == 41)
    propose(alone, b"more", told)
    turns.until(lambda: len(told) == 42)
    assert [entry.data for entry in alone.store._cache][-1:] == [b"more"]


def test_an_entry_is_told_once_a_quorum_has_it(turns, group):
    told = []
    group.links.cut = {3}
    propose(group.members[0], b"two of three", told)
    turns.advance(0.1)
    assert told == [(b"two of three", None)]
    group.links.cut = {2, 3}
    propose(group.members[0], b"alone", told)
    turns.advance(0.1)
    assert len(told) == 1


def test_a_leader_that_was_cut_off_does_not_know_the_fate_of_its_entries(turns, group):
    first, second, _ = group.members
    told = []
    group.links.cut = {1}
    for payload in (b"lost", b"too"):
        propose(first, payload, told)
    turns.advance(5.0)
    assert not first.node.is_leader  # it noticed itself that no quorum hears it
    assert [type(error) for _, error in told] == []
    group.elect(second)
    propose(second, b"new", told)
    turns.advance(0.3)
    group.links.cut = set()
    turns.advance(1.0)
    assert [payload for payload, error in told if error is None] == [b"new"]
    assert [payload for payload, error in told if isinstance(error, LeadershipLost)] == [b"lost", b"too"]
    assert first.machine.payloads == second.machine.payloads == [b"new"]
    assert first.leadership[-1].leader_id == 2


def test_who_waits_for_an_entry_of_a_lost_lead_may_be_told_so(turns, group):
    first, told = group.members[0], []
    group.links.cut = {1}
    place = propose(first, b"lost", told)
    turns.advance(5.0)
    first.node.fail_waiters(place[1] - 1)
    assert told == []
    first.node.fail_waiters(place[1])
    assert [(payload, str(error)) for payload, error in told] == [(b"lost", LEADERSHIP_LOST)]


def test_the_fate_of_lost_entries_is_told_though_nobody_writes_any_more(turns, group):
    first, second, _ = group.members
    told = []
    group.links.cut = {1}
    for number in range(3):  # the new leader has one entry of its own
        propose(first, b"%d" % number, told)
    turns.advance(5.0)
    group.elect(second)
    group.links.cut = set()
    turns.advance(1.0)
    assert [type(error) for _, error in told] == [LeadershipLost] * 3


def test_it_is_known_how_long_no_leader_was_heard_of_however_often_an_election_was_tried(turns, group):
    first, _, third = group.members
    assert (first.node.silent_ms, third.node.silent_ms < 300) == (0, True)
    group.links.cut = {1, 3}
    turns.advance(20.0)
    assert first.node.leader_id is third.node.leader_id is None
    assert 18_000 < first.node.silent_ms <= 20_300  # it led until it noticed
    assert 19_900 < third.node.silent_ms <= 20_300
    group.links.cut = set()
    turns.advance(5.0)
    assert third.node.silent_ms < 300


def test_a_member_that_was_away_catches_up_from_its_own_disk_and_the_leader(turns, group):
    first, _, third = group.members
    told = []
    for number in range(10):
        propose(first, b"%d" % number, told)
        turns.advance(0.1)
    third.crash(random.Random(3))
    for number in range(10, 20):
        propose(first, b"%d" % number, told)
    turns.advance(0.1)
    third.begin()
    turns.advance(2.0)
    assert third.machine.payloads == first.machine.payloads == [b"%d" % number for number in range(20)]


def test_a_leader_knows_what_all_members_have(turns, group, alone):
    first, second, third = group.members
    turns.advance(0.3)
    has = third.node.last_index
    group.links.cut = {3}
    propose(first, b"a", [])
    turns.advance(0.3)
    assert (first.node.last_index, second.node.last_index) == (has + 1, has + 1)
    assert [member.node.slowest_match for member in (first, second, alone)] == [has, None, None]


def test_a_member_whose_messages_are_lost_is_asked_what_it_has(turns, group):
    leader, told = group.members[0], []
    group.links.cut.add(3)
    propose(leader, b"lost", told)
    turns.until(lambda: told)
    assert leader.node.core.tracker.progress[3].flow is Flow.REPLICATE
    leader.node.report_unreachable(3)
    assert leader.node.core.tracker.progress[3].flow is Flow.PROBE
    group.links.cut.clear()
    propose(leader, b"next", told)
    turns.until(lambda: group.members[2].machine.payloads == [b"lost", b"next"])
    assert leader.node.core.tracker.progress[3].flow is Flow.REPLICATE
    assert leader.node.failed is None


def test_a_read_index_waits_for_what_was_committed_before(turns, group):
    first, second, _ = group.members
    told, reads = [], []
    group.links.cut = {2}
    propose(first, b"a", told)
    turns.advance(0.1)
    assert told
    second.node.read_index(reads.append)
    turns.advance(0.1)
    assert reads == []
    group.links.cut = set()
    turns.advance(3.0)
    assert reads == [None]
    assert second.machine.payloads == [b"a"]
    first.node.read_index(reads.append)
    first.node.read_index(reads.append)
    turns.advance(0.1)
    assert reads == [None] * 3


def test_a_read_that_no_leader_confirms_is_given_up(turns, group):
    reads = []
    group.links.cut = {1, 2, 3}
    group.members[0].node.read_index(reads.append)
    turns.advance(10.0)
    assert [type(error) for error in reads] == [NotLeader]
    group.members[1].node.read_index(reads.append)
    turns.advance(0.1)
    assert [type(error) for error in reads] == [NotLeader] * 2


def test_a_read_that_waits_as_the_node_ends_is_told_so(turns, group):
    told = []
    group.links.cut = {1, 2, 3}
    member = group.members[1]
    member.node.read_index(told.append)
    turns.settle()
    assert told == []
    member.node.fail(SyncFailed("The disk is gone."))
    assert [type(error) for error in told] == [NotLeader]


def test_a_leader_that_hears_of_nobody_may_read_no_longer_than_its_lease(turns, group):
    node = group.members[0].node
    turns.advance(0.5)
    assert node.can_read()
    assert node.can_read(node.applied_index) and not node.can_read(node.applied_index + 1)
    group.links.cut = {1}
    while node.core.has_lease:
        turns.advance(0.01)
    assert node.can_serve
    assert not node.can_read()


def test_a_follower_whose_disk_fails_leaves_the_others_working(turns, group):
    first, _, third = group.members
    third.disk.fail_at = third.disk.operations + 1
    told = []
    propose(first, b"a", told)
    turns.advance(0.5)
    assert [type(fatal) for fatal in third.fatal] == [SyncFailed]
    assert told == [(b"a", None)]
    assert first.node.can_serve


class Copies:
    """Snapshots of one member: the machine's payloads as bytes. `error`: why none can be installed."""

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
        self.member.turns.soon(lambda: done(self.error))


@pytest.fixture
def left_behind(turns):
    """Three members. The first leads; the third was cut off, and needs a snapshot once it is not."""
    links = Links(turns)
    members = []
    for number in (1, 2, 3):
        copies = Copies()
        policy = FlushPolicy(every_bytes=8000, keep_entries=3)
        member = Member(turns, number, (1, 2, 3), links, snapshots=copies, flush_policy=policy)
        copies.member = member
        members.append(member)
    first = members[0]
    while not first.node.can_serve:
        turns.advance(0.1)
        if not any(member.node.is_leader for member in members):
            first.node._guard(first.node.core.campaign)
    links.cut = {3}
    for number in range(60):
        first.node.propose(b"%02d" % number * 150)
        turns.advance(0.02)
    assert first.store.first_index() > 10
    return members


def test_a_member_that_is_far_behind_gets_a_snapshot_and_goes_on(turns, left_behind):
    first, _, third = left_behind
    first.links.cut = set()
    turns.advance(5.0)
    assert third.options["snapshots"].installed
    propose(first, b"after", [])
    turns.advance(0.5)
    assert third.machine.payloads == first.machine.payloads
    third.machine.flush()
    third.crash(random.Random(4))
    third.begin()
    turns.advance(2.0)
    assert third.machine.payloads == first.machine.payloads
    assert third.fatal == []


def test_a_read_that_waits_is_answered_by_a_snapshot(turns, left_behind):
    """Nobody may write afterwards."""
    first, _, third = left_behind
    told, newest = [], first.store.snapshot_source

    def none_yet():
        raise SnapshotUnavailable("it is being made")

    first.store.snapshot_source = none_yet
    first.links.cut = set()
    turns.advance(3.0)
    third.node.read_index(told.append)
    turns.advance(0.5)
    assert told == []
    first.machine.flush()
    first.store.snapshot_source = newest
    turns.advance(1.0)
    assert third.options["snapshots"].installed == [first.node.applied_index]
    assert told == [None]


def test_a_snapshot_that_cannot_be_installed_ends_the_member_which_goes_on_once_there_is_room(turns, left_behind):
    first, _, third = left_behind
    third.options["snapshots"].error = DiskFull("no room for the snapshot")
    applied, log = third.node.applied_index, (third.store.first_index(), third.store.last_index())
    first.links.cut = set()
    turns.advance(5.0)
    first.node.report_snapshot(3, delivered=True)  # as a link does, which has nothing to do with the installation
    assert third.fatal == [third.options["snapshots"].error]
    assert (third.node.applied_index, third.store.first_index(), third.store.last_index()) == (applied, *log)
    third.crash(random.Random(5))
    third.options["snapshots"].error = None
    third.begin()
    turns.advance(5.0)
    assert third.options["snapshots"].installed
    assert third.machine.payloads == first.machine.payloads


@pytest.mark.parametrize("goes_on", ["amid", "after"])
def test_entries_that_had_to_wait_take_nothing_back_that_a_snapshot_brings(turns, goes_on):
    """The state machine goes on while the snapshot is installed, or after that."""
    member, heads = Played(turns), []
    node, machine, apply = member.node, member.machine, member.machine.apply
    node.on_applied = heads.append
    machine.stalls = 1
    machine.apply = lambda entries: apply([each for each in entries if each[0] > machine.applied_index])
    added = encode_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
    entries = [Entry(1, 1, EntryKind.CONF_CHANGE_V2, added), Entry(2, 1, data=bytes(APPLY_BYTES - 24 - len(added)))]
    member.tell(Kind.APPEND, commit=2, entries=entries)  # as much as is applied at a time
    snapshot = Snapshot(20, 1, ConfState((1, 2, 3)))  # 4 has left again
    member.tell(Kind.SNAPSHOT, snapshot=snapshot)
    turns.advance(STALL_RETRY_S if goes_on == "amid" else 0)
    machine.applied_index, machine.payloads = 20, []
    member.installs[0][1](None)
    turns.advance(STALL_RETRY_S)
    assert (node.applied_index, node.status().membership.conf_state()) == (20, snapshot.conf)
    member.tell(Kind.APPEND, index=20, log_term=1, commit=21, entries=[Entry(21, 1, data=b"next")])
    assert (heads, machine.payloads, member.fatal) == ([21], [b"next"], [])


def test_a_snapshot_for_a_member_that_takes_none_ends_it(turns, group):
    third = group.members[2]
    leader, raft_term = third.node.leader_id, third.node.core.raft_term
    snapshot = Snapshot(100, raft_term, ConfState((1, 2, 3)))
    third.node.on_message(Message(Kind.SNAPSHOT, 3, leader, raft_term, snapshot=snapshot))
    turns.settle()
    assert "this member takes none" in str(third.fatal[0])
    assert third.node.status().member_id == 3


def test_a_member_joins_and_the_configuration_is_found_again(turns, alone):
    changed = []
    alone.node.on_conf_change = lambda change, conf: changed.append(conf)
    change = ConfChange((MemberChange(ChangeKind.ADD_LEARNER, 2),), context=b"host:29015")
    told = []
    alone.node.when_applied(*alone.node.propose_conf_change(change), told.append)
    turns.settle()
    assert told == [None]
    assert changed == [ConfState((1,), (2,))]
    alone.machine.flush()
    alone.node.stop()
    alone.begin()
    turns.until(lambda: alone.node.can_serve)
    assert alone.store.initial_state()[1] == ConfState((1,), (2,))
