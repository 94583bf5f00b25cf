"""What a leader sends and when: every missing entry is sent, and none twice."""

import pytest

from rewinddb.consensus.messages import (
    STORAGE,
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Kind,
    MemberChange,
    Message,
    encode_conf_change,
)
from rewinddb.consensus.state import Role
from rewinddb.model.errors import Corrupt, NotLeader, Overloaded
from tests.consensus.single_member import SingleMember, of

TERM = 2


def leading(**changes: object) -> SingleMember:
    """The leader of term 2, with all members caught up."""
    leader = SingleMember(hard_state=HardState(TERM - 1), **changes)  # type: ignore[arg-type]
    leader.lead(TERM)
    leader.acknowledge()
    return leader


def appends(sent: list[Message], to: int = 3) -> list[list[int]]:
    """The entries of each append message to a member."""
    return [[entry.index for entry in message.entries] for message in of(sent, Kind.APPEND) if message.to == to]


def propose(leader: SingleMember, count: int = 1, size: int = 10) -> list[Message]:
    for _ in range(count):
        leader.core.propose(bytes(size))
    return leader.take()


def change(kind: ChangeKind, member_id: int) -> ConfChange:
    return ConfChange((MemberChange(kind, member_id),))


def entry_of(conf_change: ConfChange) -> Entry:
    return Entry(0, 0, EntryKind.CONF_CHANGE_V2, encode_conf_change(conf_change))


def answered_reads(member: SingleMember) -> list[tuple[int, bytes]]:
    return [(state.index, state.context) for state in member.core.ready().read_states]


class TestProposals:
    @pytest.mark.parametrize("group_sends", [False, True])
    @pytest.mark.parametrize("is_change", [False, True])
    def test_each_proposal_kind_is_sent_once_immediately(self, group_sends: bool, is_change: bool) -> None:
        leader = leading(group_sends=group_sends)
        if is_change:
            assert leader.core.propose_conf_change(change(ChangeKind.ADD_LEARNER, 4)) == 2
        else:
            assert leader.core.propose(b"x") == 2
        sent = leader.take()
        assert (appends(sent, 2), appends(sent, 3)) == ([[2]], [[2]])
        assert [message.kind for message in leader.tick()] == [Kind.HEARTBEAT] * 2

    @pytest.mark.parametrize(("is_checked", "last"), [(True, EntryKind.NORMAL), (False, EntryKind.CONF_CHANGE_V2)])
    def test_second_conf_change_in_a_proposal_is_dropped(self, is_checked: bool, last: EntryKind) -> None:
        leader = leading(validate_conf_changes=is_checked)
        entries = [Entry(0, 0, data=b"x"), *(entry_of(change(ChangeKind.ADD_LEARNER, new)) for new in (4, 5))]
        leader.deliver(Kind.PROPOSE, 2, 0, entries=entries)
        kinds = [entry.kind for entry in leader.storage.entries(2, 5, 999)]
        assert kinds == [EntryKind.NORMAL, EntryKind.CONF_CHANGE_V2, last]

    @pytest.mark.parametrize(("applied", "kind"), [(2, EntryKind.NORMAL), (3, EntryKind.CONF_CHANGE_V2)])
    def test_next_conf_change_is_accepted_after_apply(self, applied: int, kind: EntryKind) -> None:
        leader = leading()
        entries = [Entry(0, 0, data=b"x"), entry_of(change(ChangeKind.ADD_LEARNER, 4)), Entry(0, 0, data=b"y")]
        leader.deliver(Kind.PROPOSE, 2, 0, entries=entries)
        leader.deliver(Kind.APPEND_REPLY, 2, TERM, index=applied)
        assert leader.core.propose_conf_change(change(ChangeKind.ADD_LEARNER, 5)) == 5
        leader.settle()
        assert leader.storage.entries(5, 6, 999)[0].kind is kind

    @pytest.mark.parametrize("is_passed_on", [False, True])
    @pytest.mark.parametrize(
        ("sizes", "taken"),
        [
            ([60, 40, 1, 0], [True, True, False, True]),
            ([60, 41, 30, 11, 10], [True, False, True, False, True]),
            ([500, 0, 1], [True, True, False]),
        ],
    )
    def test_uncommitted_size_is_limited(self, sizes: list[int], taken: list[bool], is_passed_on: bool) -> None:
        """An empty entry always fits, and so does any entry while nothing is uncommitted."""
        leader = leading(max_uncommitted_bytes=100)

        def is_taken(data: bytes) -> bool:
            if is_passed_on:
                return leader.core.step(Message(Kind.PROPOSE, 1, 2, entries=[Entry(0, 0, data=data)]))
            try:
                return bool(leader.core.propose(data))
            except Overloaded:
                return False

        assert [is_taken(bytes(size)) for size in sizes] == taken
        assert leader.core.last_index == 1 + sum(taken)

    def test_entries_of_earlier_terms_free_no_quota(self) -> None:
        leader = SingleMember(terms=[1] * 10, max_uncommitted_bytes=20)
        leader.lead(TERM)
        propose(leader, size=5)
        leader.acknowledge()
        propose(leader, size=20)
        with pytest.raises(Overloaded):
            leader.core.propose(b"x")

    def test_deposed_leader_sends_no_pending_entries(self) -> None:
        leader = leading(group_sends=True)
        leader.core.propose(b"x")
        assert [message.kind for message in leader.deliver(Kind.HEARTBEAT, 2, TERM + 1)] == [Kind.HEARTBEAT_REPLY]

    def test_own_acks_of_one_iteration_are_coalesced(self) -> None:
        leader = leading(group_sends=True)
        for _ in range(3):
            leader.core.propose(b"x")
        assert [message.index for message in leader.core.ready().own_messages] == [4]

    def test_malformed_conf_change_is_dropped(self) -> None:
        leader = leading()
        noise = Entry(0, 0, EntryKind.CONF_CHANGE_V2, b"noise")
        assert not leader.core.step(Message(Kind.PROPOSE, 1, 2, entries=[noise]))
        assert leader.core.last_index == 1

    def test_own_ack_is_coalesced_among_other_pending_messages(self) -> None:
        leader = leading(group_sends=True)
        leader.core.propose(b"x")
        leader.core.step(Message(Kind.VOTE, 1, 3, TERM))
        for _ in range(2):
            leader.core.propose(b"y")
        assert [(message.to, message.index) for message in of(leader.take(), Kind.VOTE_REPLY)] == [(3, 0)]
        leader.acknowledge([2])
        assert leader.core.log.committed == 4


class TestFlow:
    @pytest.mark.parametrize("window", [{"max_inflight_messages": 3}, {"max_inflight_bytes": 30}])
    def test_each_reply_frees_inflight_window(self, window: dict[str, int]) -> None:
        leader = leading(max_message_bytes=30, **window)
        assert appends(propose(leader, 8)) == [[2], [3], [4]]
        assert appends(leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[]], "in case that all was lost"
        assert appends(leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=2)) == [[5]]
        assert appends(leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=5)) == [[6], [7], [8]]
        assert appends(leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=8)) == [[9]]

    def test_caught_up_member_gets_only_heartbeats(self) -> None:
        leader = leading()
        assert leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM) == []
        assert leader.acknowledge() == []

    def test_commit_index_is_sent_once_per_member(self) -> None:
        leader = leading()
        propose(leader)
        assert [(message.to, message.commit) for message in leader.acknowledge([2])] == [(2, 2), (3, 2)]
        assert leader.acknowledge([3]) == []

    def test_commit_index_is_resent_after_capped_heartbeat(self) -> None:
        leader = leading()
        propose(leader)
        leader.acknowledge([2])
        assert [(message.to, message.commit) for message in leader.tick()] == [(2, 2), (3, 1)]
        assert [(message.to, message.commit) for message in leader.acknowledge([3])] == [(3, 2)]

    def test_message_loss_switches_to_probing(self) -> None:
        leader = leading()
        propose(leader)
        leader.acknowledge()
        propose(leader)
        leader.core.report_unreachable(3)
        assert appends(propose(leader, 2)) == [[3, 4]]
        leader.core.report_unreachable(3)
        assert appends(propose(leader)) == []
        assert leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=1) == [], "an old answer"
        assert appends(leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[3, 4, 5, 6]]
        assert appends(leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=2)) == [[3, 4, 5, 6]]
        assert appends(propose(leader, 2)) == [[7], [8]]

    def test_unreachable_without_loss_switches_to_probing(self) -> None:
        leader = leading()
        leader.core.report_unreachable(3)
        assert appends(leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[]]
        leader.acknowledge([3])
        assert appends(propose(leader, 2)) == [[2], [3]]

    def test_rejections_after_one_loss_cause_one_probe(self) -> None:
        leader = leading()
        propose(leader, 4)
        answers = [leader.deliver(Kind.APPEND_REPLY, 3, TERM, reject=True, index=index, hint=1) for index in (2, 3, 4)]
        assert [appends(sent) for sent in answers] == [[[2, 3, 4, 5]], [], []]
        assert (appends(propose(leader)), leader.core.log.committed) == ([], 1)

    def test_reports_about_non_members_are_ignored(self) -> None:
        leader = leading()
        leader.core.report_unreachable(9)
        leader.core.report_snapshot(9, delivered=True)
        for kind in (Kind.APPEND_REPLY, Kind.HEARTBEAT_REPLY):
            assert leader.deliver(kind, STORAGE, TERM, index=1) == []

    def test_heartbeats_keep_their_interval(self) -> None:
        leader = leading(heartbeat_ticks=3)
        assert [tick for tick in range(1, 14) if leader.tick()] == [3, 6, 9, 12]
        assert [(message.kind, message.to) for message in leader.deliver(Kind.BEAT, STORAGE, 0)] == [
            (Kind.HEARTBEAT, 2),
            (Kind.HEARTBEAT, 3),
        ]

    def test_new_leader_gets_full_timeout_for_quorum_check(self) -> None:
        leader = SingleMember(check_quorum=True)
        leader.core.campaign()
        leader.tick(9)
        leader.core.step(Message(Kind.VOTE_REPLY, 1, 2, 1))
        for tick in range(10):
            if tick == 9:
                leader.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 2, 1))
            leader.core.tick()
        assert leader.core.is_leader

    def test_leader_without_quorum_stops_at_second_check(self) -> None:
        leader = leading(check_quorum=True)
        assert [tick for tick in range(1, 25) if leader.tick()] == list(range(1, 20))
        assert (leader.core.role, leader.core.raft_term, leader.core.leader_id) == (Role.FOLLOWER, TERM, 0)


class TestSnapshots:
    def sending(self) -> SingleMember:
        """A leader with entries 11 and 12, whose snapshot at 10 is in flight to member 3."""
        leader = SingleMember(terms=[1] * 10, max_message_bytes=1)
        leader.lead(TERM)
        propose(leader)
        leader.acknowledge([2])
        leader.storage.create_snapshot(10, ConfState((1, 2, 3)))
        leader.storage.compact(10)
        sent = leader.deliver(Kind.APPEND_REPLY, 3, TERM, reject=True, index=10)
        assert [(message.kind, message.to) for message in sent] == [(Kind.SNAPSHOT, 3)]
        return leader

    def test_nothing_is_sent_during_snapshot_transfer(self) -> None:
        leader = self.sending()
        leader.core.report_unreachable(3)
        sent = leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM) + leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=9)
        assert [message for message in sent + propose(leader) if message.to == 3] == []

    def test_entries_follow_installed_snapshot_immediately(self) -> None:
        leader = self.sending()
        assert appends(leader.deliver(Kind.APPEND_REPLY, 3, TERM, index=10)) == [[11], [12]]

    @pytest.mark.parametrize(("delivered", "kind"), [(True, Kind.APPEND), (False, Kind.SNAPSHOT)])
    def test_leader_waits_for_reply_after_snapshot_status(self, delivered: bool, kind: Kind) -> None:
        """Otherwise each write would retry a snapshot that has just failed."""
        leader = self.sending()
        leader.core.report_snapshot(3, delivered)
        assert [message for message in propose(leader) if message.to == 3] == []
        assert [message.kind for message in leader.deliver(Kind.HEARTBEAT_REPLY, 3, TERM)] == [kind]

    def test_compacted_log_without_snapshot_is_corrupt(self) -> None:
        leader = SingleMember(terms=[1] * 10)
        leader.lead(TERM)
        leader.acknowledge([2])
        leader.storage.compact(10)
        with pytest.raises(Corrupt):
            leader.deliver(Kind.APPEND_REPLY, 3, TERM, reject=True, index=10)


class TestLeadershipTransfer:
    def test_timeout_now_is_sent_once_target_has_caught_up(self) -> None:
        """A target that is behind would lose the election, which has already deposed this leader."""
        leader = leading()
        propose(leader, 2)
        leader.core.transfer_leadership(3)
        assert appends(leader.take()) == [[]], "it is probed immediately"
        answers = [(2, 3), (3, 2), (3, 3), (3, 3)]
        sent = [leader.deliver(Kind.APPEND_REPLY, member, TERM, index=index) for member, index in answers]
        assert [[message.to for message in of(each, Kind.TIMEOUT_NOW)] for each in sent] == [[], [], [3], []]

    def test_transfer_times_out_from_first_request(self) -> None:
        leader = leading()
        leader.tick(7)
        for _ in range(10):
            leader.core.transfer_leadership(3)
            with pytest.raises(NotLeader):
                leader.core.propose(b"x")
            leader.tick()
        assert leader.core.propose(b"x") == 2

    def test_transfer_survives_removal_of_another_member(self) -> None:
        leader = leading()
        leader.core.transfer_leadership(3)
        leader.core.apply_conf_change(change(ChangeKind.REMOVE, 2))
        assert leader.core.status().transferee == 3


class TestLease:
    def leased(self, voters: tuple[int, ...] = (1, 2, 3), **changes: object) -> tuple[SingleMember, list[int]]:
        """A leader with a lease of 50, and its clock."""
        now = [1000]
        return leading(voters=voters, clock=lambda: now[0], lease=50, **{"check_quorum": True, **changes}), now

    @pytest.mark.parametrize("kind", [Kind.APPEND, Kind.HEARTBEAT])
    def test_lease_runs_from_newest_quorum_stamp(self, kind: Kind) -> None:
        leader, now = self.leased((1, 2, 3, 4, 5))
        reply = Kind.APPEND_REPLY if kind is Kind.APPEND else Kind.HEARTBEAT_REPLY
        stamps = []
        for now[0] in (1000, 1010, 1020):
            stamps.append(of(propose(leader) + leader.tick(), kind)[0].stamp)
        for member, stamp in ((2, stamps[2]), (3, stamps[1]), (3, stamps[0]), (4, stamps[0])):
            leader.deliver(reply, member, TERM, stamp=stamp)
        assert [leader.core.has_lease for now[0] in (1059, 1060)] == [True, False]

    def test_no_lease_before_quorum_replies(self) -> None:
        leader = SingleMember(check_quorum=True)
        leader.lead()
        assert not leader.core.has_lease

    def test_no_lease_without_check_quorum(self) -> None:
        leader, now = self.leased(check_quorum=False)
        leader.deliver(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        assert not leader.core.has_lease

    @pytest.mark.parametrize("end", ["hand over", "newer term", "no voter"])
    def test_lease_ends_when_election_becomes_possible(self, end: str) -> None:
        leader, now = self.leased()
        leader.deliver(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        assert leader.core.has_lease
        if end == "hand over":
            leader.core.transfer_leadership(3)
        elif end == "newer term":
            leader.core.step(Message(Kind.HEARTBEAT, 1, 2, TERM + 1))
        else:
            leader.core.apply_conf_change(change(ChangeKind.ADD_LEARNER, 1))
        assert (leader.core.has_lease, leader.core.is_leader) == (False, end == "hand over")
        assert leader.core.lease_until < 0, "readers in other processes depend on it"

    def test_single_member_lease_ends_with_second_voter(self) -> None:
        leader, _ = self.leased((1,))
        leases = []
        for kind in (ChangeKind.ADD_LEARNER, ChangeKind.ADD_VOTER, ChangeKind.REMOVE):
            leader.core.apply_conf_change(change(kind, 2))
            leases.append(leader.core.has_lease)
        assert leases == [True, False, True]

    @pytest.mark.parametrize("lease_reads", [False, True])
    def test_read_uses_lease_only_if_configured(self, lease_reads: bool) -> None:
        leader, now = self.leased(lease_reads=lease_reads)
        leader.deliver(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        leader.core.read_index(b"read")
        ready = leader.core.ready()
        assert (len(ready.read_states), len(ready.messages)) == ((1, 0) if lease_reads else (0, 2))


class TestReads:
    def test_read_gets_commit_index_at_arrival(self) -> None:
        leader, contexts = leading(voters=(1, 2, 3, 4, 5)), []
        for name in (b"a", b"b", b"c"):
            leader.core.read_index(name)
            contexts.append(leader.take()[0].context)
            propose(leader)
            leader.acknowledge()
        answered = []
        for member, read in ((2, 2), (2, 0), (3, 1), (4, 0), (5, 2), (3, 2)):
            leader.core.step(Message(Kind.HEARTBEAT_REPLY, 1, member, TERM, context=contexts[read]))
            answered.append(answered_reads(leader))
        assert answered == [[], [], [(1, b"a"), (2, b"b")], [], [(3, b"c")], []]
        assert [message.context for message in leader.tick()] == [b""] * 4

    def test_excess_read_sequence_confirms_no_later_read(self) -> None:
        leader = leading(voters=(1, 2, 3, 4, 5))
        leader.deliver(Kind.HEARTBEAT_REPLY, 2, TERM, context=b"\xff" * 8)
        leader.core.read_index(b"read")
        leader.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 3, TERM, context=leader.take()[0].context))
        assert answered_reads(leader) == []

    def test_joint_read_needs_outgoing_voters(self) -> None:
        leader = leading()
        leader.core.apply_conf_change(
            ConfChange((MemberChange(ChangeKind.REMOVE, 2), MemberChange(ChangeKind.REMOVE, 3)))
        )
        leader.core.read_index(b"read")
        assert answered_reads(leader) == []
        leader.core.apply_conf_change(ConfChange())
        assert answered_reads(leader) == [(1, b"read")]

    def test_early_read_is_answered_once(self) -> None:
        leader = SingleMember(voters=(1, 2))
        leader.lead(TERM)
        leader.core.step(Message(Kind.READ_INDEX, 1, 2, entries=[Entry(0, 0, data=b"early")]))
        context = of(leader.acknowledge(), Kind.HEARTBEAT)[0].context
        (reply,) = leader.deliver(Kind.HEARTBEAT_REPLY, 2, TERM, context=context)
        assert (reply.kind, reply.index) == (Kind.READ_INDEX_REPLY, 1)
        assert not of(propose(leader) + leader.acknowledge(), Kind.HEARTBEAT)

    @pytest.mark.parametrize("is_early", [False, True])
    def test_pending_reads_are_dropped_on_step_down(self, is_early: bool) -> None:
        """Their commit index does not cover the writes of a later leader."""
        leader = SingleMember()
        leader.lead(TERM)
        if not is_early:
            leader.acknowledge()
        leader.core.read_index(b"read")
        leader.deliver(Kind.HEARTBEAT, 2, TERM + 1)
        leader.lead(TERM + 2)
        assert {message.context for message in leader.acknowledge() + leader.tick()} == {b""}


class TestChanges:
    def test_conf_change_resends_nothing(self) -> None:
        leader = leading()
        assert leader.core.apply_conf_change(change(ChangeKind.ADD_LEARNER, 4)) == ConfState((1, 2, 3), (4,))
        assert [(message.to, message.index) for message in leader.take()] == [(4, 0)]

    def test_commit_caused_by_removal_is_broadcast(self) -> None:
        leader = leading(voters=(1, 2, 3, 4))
        propose(leader)
        leader.acknowledge([2])
        leader.core.apply_conf_change(change(ChangeKind.REMOVE, 4))
        assert [(message.to, message.commit) for message in leader.take()] == [(2, 2), (3, 2)]

    def test_follower_applying_conf_change_sends_nothing(self) -> None:
        follower = SingleMember(terms=[1])
        follower.deliver(Kind.HEARTBEAT, 2, TERM)
        assert follower.core.apply_conf_change(change(ChangeKind.ADD_VOTER, 4)) == ConfState((1, 2, 3, 4))
        assert follower.take() == []

    def test_self_removed_leader_keeps_its_term(self) -> None:
        leader = leading()
        assert leader.core.apply_conf_change(change(ChangeKind.REMOVE, 1)) == ConfState((2, 3))
        assert (leader.core.role, leader.core.raft_term, leader.core.leader_id) == (Role.FOLLOWER, TERM, 0)

    def test_joint_configuration_is_left_only_once(self) -> None:
        leader = leading()
        leader.core.propose_conf_change(ConfChange(tuple(MemberChange(ChangeKind.ADD_LEARNER, new) for new in (4, 5))))
        propose(leader, 2)
        for index in (2, 3, 4):
            leader.deliver(Kind.APPEND_REPLY, 2, TERM, index=index)
        assert leader.storage.entries(5, leader.core.last_index + 1, 999) == [Entry(5, TERM, EntryKind.CONF_CHANGE_V2)]
