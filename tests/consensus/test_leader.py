"""What a leader sends, to whom and when: nothing that a member lacks stays back, and nothing goes twice."""

from __future__ import annotations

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
    """The leader of term 2, whose members have all of its log."""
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
    def test_each_kind_leaves_at_once_and_once(self, group_sends: bool, is_change: bool) -> None:
        leader = leading(group_sends=group_sends)
        if is_change:
            assert leader.core.propose_conf_change(change(ChangeKind.ADD_LEARNER, 4)) == 2
        else:
            assert leader.core.propose(b"x") == 2
        sent = leader.take()
        assert (appends(sent, 2), appends(sent, 3)) == ([[2]], [[2]])
        assert [message.kind for message in leader.tick()] == [Kind.HEARTBEAT] * 2

    @pytest.mark.parametrize(("is_checked", "last"), [(True, EntryKind.NORMAL), (False, EntryKind.CONF_CHANGE_V2)])
    def test_of_two_changes_in_one_proposal_the_first_counts(self, is_checked: bool, last: EntryKind) -> None:
        leader = leading(validate_conf_changes=is_checked)
        entries = [Entry(0, 0, data=b"x"), *(entry_of(change(ChangeKind.ADD_LEARNER, new)) for new in (4, 5))]
        leader.tell(Kind.PROPOSE, 2, 0, entries=entries)
        kinds = [entry.kind for entry in leader.storage.entries(2, 5, 999)]
        assert kinds == [EntryKind.NORMAL, EntryKind.CONF_CHANGE_V2, last]

    @pytest.mark.parametrize(("applied", "kind"), [(2, EntryKind.NORMAL), (3, EntryKind.CONF_CHANGE_V2)])
    def test_the_next_change_is_taken_as_soon_as_the_last_is_applied(self, applied: int, kind: EntryKind) -> None:
        leader = leading()
        entries = [Entry(0, 0, data=b"x"), entry_of(change(ChangeKind.ADD_LEARNER, 4)), Entry(0, 0, data=b"y")]
        leader.tell(Kind.PROPOSE, 2, 0, entries=entries)
        leader.tell(Kind.APPEND_REPLY, 2, TERM, index=applied)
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
    def test_what_waits_for_a_quorum_is_limited(self, sizes: list[int], taken: list[bool], is_passed_on: bool) -> None:
        """An empty one always fits, and so does one of any size while nothing waits."""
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

    def test_what_earlier_leaders_left_makes_no_room(self) -> None:
        leader = SingleMember(terms=[1] * 10, max_uncommitted_bytes=20)
        leader.lead(TERM)
        propose(leader, size=5)
        leader.acknowledge()
        propose(leader, size=20)
        with pytest.raises(Overloaded):
            leader.core.propose(b"x")

    def test_what_a_deposed_leader_had_not_sent_is_not_sent_in_the_term_of_another(self) -> None:
        leader = leading(group_sends=True)
        leader.core.propose(b"x")
        assert [message.kind for message in leader.tell(Kind.HEARTBEAT, 2, TERM + 1)] == [Kind.HEARTBEAT_REPLY]

    def test_those_of_a_turn_are_counted_on_the_own_disk_in_one_step(self) -> None:
        leader = leading(group_sends=True)
        for _ in range(3):
            leader.core.propose(b"x")
        assert [message.index for message in leader.core.ready().own_messages] == [4]

    def test_a_change_that_is_none_is_dropped(self) -> None:
        leader = leading()
        noise = Entry(0, 0, EntryKind.CONF_CHANGE_V2, b"noise")
        assert not leader.core.step(Message(Kind.PROPOSE, 1, 2, entries=[noise]))
        assert leader.core.last_index == 1

    def test_the_own_disk_counts_for_all_of_a_turn_beside_what_waits_for_it_too(self) -> None:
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
    def test_a_window_of_messages_is_under_way_and_each_answer_makes_room(self, window: dict[str, int]) -> None:
        leader = leading(max_message_bytes=30, **window)
        assert appends(propose(leader, 8)) == [[2], [3], [4]]
        assert appends(leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[]], "in case that all was lost"
        assert appends(leader.tell(Kind.APPEND_REPLY, 3, TERM, index=2)) == [[5]]
        assert appends(leader.tell(Kind.APPEND_REPLY, 3, TERM, index=5)) == [[6], [7], [8]]
        assert appends(leader.tell(Kind.APPEND_REPLY, 3, TERM, index=8)) == [[9]]

    def test_a_member_that_has_all_gets_only_heartbeats(self) -> None:
        leader = leading()
        assert leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM) == []
        assert leader.acknowledge() == []

    def test_each_member_is_told_once_what_is_committed(self) -> None:
        leader = leading()
        propose(leader)
        assert [(message.to, message.commit) for message in leader.acknowledge([2])] == [(2, 2), (3, 2)]
        assert leader.acknowledge([3]) == []

    def test_it_is_told_again_where_a_heartbeat_could_not(self) -> None:
        leader = leading()
        propose(leader)
        leader.acknowledge([2])
        assert [(message.to, message.commit) for message in leader.tick()] == [(2, 2), (3, 1)]
        assert [(message.to, message.commit) for message in leader.acknowledge([3])] == [(3, 2)]

    def test_after_a_loss_one_message_goes_at_a_time_until_one_is_answered(self) -> None:
        leader = leading()
        propose(leader)
        leader.acknowledge()
        propose(leader)
        leader.core.report_unreachable(3)
        assert appends(propose(leader, 2)) == [[3, 4]]
        leader.core.report_unreachable(3)
        assert appends(propose(leader)) == []
        assert leader.tell(Kind.APPEND_REPLY, 3, TERM, index=1) == [], "an old answer"
        assert appends(leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[3, 4, 5, 6]]
        assert appends(leader.tell(Kind.APPEND_REPLY, 3, TERM, index=2)) == [[3, 4, 5, 6]]
        assert appends(propose(leader, 2)) == [[7], [8]]

    def test_so_it_does_after_a_loss_of_nothing(self) -> None:
        leader = leading()
        leader.core.report_unreachable(3)
        assert appends(leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM)) == [[]]
        leader.acknowledge([3])
        assert appends(propose(leader, 2)) == [[2], [3]]

    def test_all_refusals_after_one_loss_make_one_message(self) -> None:
        leader = leading()
        propose(leader, 4)
        answers = [leader.tell(Kind.APPEND_REPLY, 3, TERM, reject=True, index=index, hint=1) for index in (2, 3, 4)]
        assert [appends(sent) for sent in answers] == [[[2, 3, 4, 5]], [], []]
        assert (appends(propose(leader)), leader.core.log.committed) == ([], 1)

    def test_what_is_said_of_a_stranger_changes_nothing(self) -> None:
        leader = leading()
        leader.core.report_unreachable(9)
        leader.core.report_snapshot(9, delivered=True)
        for kind in (Kind.APPEND_REPLY, Kind.HEARTBEAT_REPLY):
            assert leader.tell(kind, STORAGE, TERM, index=1) == []

    def test_heartbeats_keep_their_interval(self) -> None:
        leader = leading(heartbeat_ticks=3)
        assert [tick for tick in range(1, 14) if leader.tick()] == [3, 6, 9, 12]
        assert [(message.kind, message.to) for message in leader.tell(Kind.BEAT, STORAGE, 0)] == [
            (Kind.HEARTBEAT, 2),
            (Kind.HEARTBEAT, 3),
        ]

    def test_who_is_elected_late_has_a_whole_timeout_to_hear_of_a_quorum_however_slow_its_disk(self) -> None:
        leader = SingleMember(check_quorum=True)
        leader.core.campaign()
        leader.tick(9)
        leader.core.step(Message(Kind.VOTE_REPLY, 1, 2, 1))
        for tick in range(10):
            if tick == 9:
                leader.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 2, 1))
            leader.core.tick()
        assert leader.core.is_leader

    def test_the_last_heartbeat_of_a_leader_without_a_quorum_is_before_its_second_check(self) -> None:
        leader = leading(check_quorum=True)
        assert [tick for tick in range(1, 25) if leader.tick()] == list(range(1, 20))
        assert (leader.core.role, leader.core.raft_term, leader.core.leader_id) == (Role.FOLLOWER, TERM, 0)


class TestSnapshots:
    def sending(self) -> SingleMember:
        """A leader whose log has 11 and 12, and whose snapshot of 10 is on its way to member 3."""
        leader = SingleMember(terms=[1] * 10, max_message_bytes=1)
        leader.lead(TERM)
        propose(leader)
        leader.acknowledge([2])
        leader.storage.create_snapshot(10, ConfState((1, 2, 3)))
        leader.storage.compact(10)
        sent = leader.tell(Kind.APPEND_REPLY, 3, TERM, reject=True, index=10)
        assert [(message.kind, message.to) for message in sent] == [(Kind.SNAPSHOT, 3)]
        return leader

    def test_while_one_is_on_its_way_nothing_else_goes_whatever_is_lost(self) -> None:
        leader = self.sending()
        leader.core.report_unreachable(3)
        sent = leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM) + leader.tell(Kind.APPEND_REPLY, 3, TERM, index=9)
        assert [message for message in sent + propose(leader) if message.to == 3] == []

    def test_who_has_taken_it_gets_all_that_follows_without_waiting(self) -> None:
        leader = self.sending()
        assert appends(leader.tell(Kind.APPEND_REPLY, 3, TERM, index=10)) == [[11], [12]]

    @pytest.mark.parametrize(("delivered", "kind"), [(True, Kind.APPEND), (False, Kind.SNAPSHOT)])
    def test_after_one_the_next_word_is_the_members(self, delivered: bool, kind: Kind) -> None:
        """Else each write would try a snapshot that has just failed."""
        leader = self.sending()
        leader.core.report_snapshot(3, delivered)
        assert [message for message in propose(leader) if message.to == 3] == []
        assert [message.kind for message in leader.tell(Kind.HEARTBEAT_REPLY, 3, TERM)] == [kind]

    def test_a_log_that_begins_late_without_one_is_damaged(self) -> None:
        leader = SingleMember(terms=[1] * 10)
        leader.lead(TERM)
        leader.acknowledge([2])
        leader.storage.compact(10)
        with pytest.raises(Corrupt, match="there is no snapshot"):
            leader.tell(Kind.APPEND_REPLY, 3, TERM, reject=True, index=10)


class TestHandOver:
    def test_the_heir_is_told_once_and_only_when_it_has_all(self) -> None:
        """With less it would lose the election, which has ended this lead."""
        leader = leading()
        propose(leader, 2)
        leader.core.transfer_leadership(3)
        assert appends(leader.take()) == [[]], "it is asked at once what it has"
        answers = [(2, 3), (3, 2), (3, 3), (3, 3)]
        sent = [leader.tell(Kind.APPEND_REPLY, member, TERM, index=index) for member, index in answers]
        assert [[message.to for message in of(each, Kind.TIMEOUT_NOW)] for each in sent] == [[], [], [3], []]

    def test_it_has_one_election_timeout_from_when_it_was_first_asked_for(self) -> None:
        leader = leading()
        leader.tick(7)
        for _ in range(10):
            leader.core.transfer_leadership(3)
            with pytest.raises(NotLeader, match="handed over"):
                leader.core.propose(b"x")
            leader.tick()
        assert leader.core.propose(b"x") == 2

    def test_it_goes_on_where_another_member_is_removed(self) -> None:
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
    def test_it_runs_from_the_newest_message_that_a_quorum_has_answered(self, kind: Kind) -> None:
        leader, now = self.leased((1, 2, 3, 4, 5))
        reply = Kind.APPEND_REPLY if kind is Kind.APPEND else Kind.HEARTBEAT_REPLY
        stamps = []
        for now[0] in (1000, 1010, 1020):
            stamps.append(of(propose(leader) + leader.tick(), kind)[0].stamp)
        for member, stamp in ((2, stamps[2]), (3, stamps[1]), (3, stamps[0]), (4, stamps[0])):
            leader.tell(reply, member, TERM, stamp=stamp)
        assert [leader.core.has_lease for now[0] in (1059, 1060)] == [True, False]

    def test_there_is_none_before_a_quorum_has_answered_however_young_the_clock(self) -> None:
        leader = SingleMember(check_quorum=True)
        leader.lead()
        assert not leader.core.has_lease

    def test_there_is_none_where_followers_may_vote_at_any_time(self) -> None:
        leader, now = self.leased(check_quorum=False)
        leader.tell(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        assert not leader.core.has_lease

    @pytest.mark.parametrize("end", ["hand over", "newer term", "no voter"])
    def test_it_ends_in_the_moment_in_which_another_may_be_elected(self, end: str) -> None:
        leader, now = self.leased()
        leader.tell(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        assert leader.core.has_lease
        if end == "hand over":
            leader.core.transfer_leadership(3)
        elif end == "newer term":
            leader.core.step(Message(Kind.HEARTBEAT, 1, 2, TERM + 1))
        else:
            leader.core.apply_conf_change(change(ChangeKind.ADD_LEARNER, 1))
        assert (leader.core.has_lease, leader.core.is_leader) == (False, end == "hand over")
        assert leader.core.lease_until < 0, "readers in other processes go by it"

    def test_the_endless_one_of_a_group_of_one_ends_with_a_second_voter(self) -> None:
        leader, _ = self.leased((1,))
        leases = []
        for kind in (ChangeKind.ADD_LEARNER, ChangeKind.ADD_VOTER, ChangeKind.REMOVE):
            leader.core.apply_conf_change(change(kind, 2))
            leases.append(leader.core.has_lease)
        assert leases == [True, False, True]

    @pytest.mark.parametrize("lease_reads", [False, True])
    def test_a_read_trusts_it_only_where_that_is_set(self, lease_reads: bool) -> None:
        leader, now = self.leased(lease_reads=lease_reads)
        leader.tell(Kind.HEARTBEAT_REPLY, 2, TERM, stamp=now[0])
        leader.core.read_index(b"read")
        ready = leader.core.ready()
        assert (len(ready.read_states), len(ready.messages)) == ((1, 0) if lease_reads else (0, 2))


class TestReads:
    def test_each_is_answered_once_with_what_was_committed_as_it_came(self) -> None:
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

    def test_an_answer_for_more_reads_than_there_are_confirms_no_later_one(self) -> None:
        leader = leading(voters=(1, 2, 3, 4, 5))
        leader.tell(Kind.HEARTBEAT_REPLY, 2, TERM, context=b"\xff" * 8)
        leader.core.read_index(b"read")
        leader.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 3, TERM, context=leader.take()[0].context))
        assert answered_reads(leader) == []

    def test_one_voter_does_not_confirm_alone_while_the_old_ones_count(self) -> None:
        leader = leading()
        leader.core.apply_conf_change(
            ConfChange((MemberChange(ChangeKind.REMOVE, 2), MemberChange(ChangeKind.REMOVE, 3)))
        )
        leader.core.read_index(b"read")
        assert answered_reads(leader) == []
        leader.core.apply_conf_change(ConfChange())
        assert answered_reads(leader) == [(1, b"read")]

    def test_one_that_came_early_is_answered_once(self) -> None:
        leader = SingleMember(voters=(1, 2))
        leader.lead(TERM)
        leader.core.step(Message(Kind.READ_INDEX, 1, 2, entries=[Entry(0, 0, data=b"early")]))
        context = of(leader.acknowledge(), Kind.HEARTBEAT)[0].context
        (reply,) = leader.tell(Kind.HEARTBEAT_REPLY, 2, TERM, context=context)
        assert (reply.kind, reply.index) == (Kind.READ_INDEX_REPLY, 1)
        assert not of(propose(leader) + leader.acknowledge(), Kind.HEARTBEAT)

    @pytest.mark.parametrize("is_early", [False, True])
    def test_those_of_a_lost_lead_are_forgotten(self, is_early: bool) -> None:
        """What was committed as they came says nothing of what another leader has done."""
        leader = SingleMember()
        leader.lead(TERM)
        if not is_early:
            leader.acknowledge()
        leader.core.read_index(b"read")
        leader.tell(Kind.HEARTBEAT, 2, TERM + 1)
        leader.lead(TERM + 2)
        assert {message.context for message in leader.acknowledge() + leader.tick()} == {b""}


class TestChanges:
    def test_a_change_sends_the_old_members_nothing_that_they_have(self) -> None:
        leader = leading()
        assert leader.core.apply_conf_change(change(ChangeKind.ADD_LEARNER, 4)) == ConfState((1, 2, 3), (4,))
        assert [(message.to, message.index) for message in leader.take()] == [(4, 0)]

    def test_what_a_removal_commits_is_told_at_once(self) -> None:
        leader = leading(voters=(1, 2, 3, 4))
        propose(leader)
        leader.acknowledge([2])
        leader.core.apply_conf_change(change(ChangeKind.REMOVE, 4))
        assert [(message.to, message.commit) for message in leader.take()] == [(2, 2), (3, 2)]

    def test_a_follower_that_applies_one_sends_nothing(self) -> None:
        follower = SingleMember(terms=[1])
        follower.tell(Kind.HEARTBEAT, 2, TERM)
        assert follower.core.apply_conf_change(change(ChangeKind.ADD_VOTER, 4)) == ConfState((1, 2, 3, 4))
        assert follower.take() == []

    def test_a_leader_that_removes_itself_keeps_its_term_and_knows_no_leader(self) -> None:
        leader = leading()
        assert leader.core.apply_conf_change(change(ChangeKind.REMOVE, 1)) == ConfState((2, 3))
        assert (leader.core.role, leader.core.raft_term, leader.core.leader_id) == (Role.FOLLOWER, TERM, 0)

    def test_a_joint_configuration_is_left_once_however_much_is_applied_meanwhile(self) -> None:
        leader = leading()
        leader.core.propose_conf_change(ConfChange(tuple(MemberChange(ChangeKind.ADD_LEARNER, new) for new in (4, 5))))
        propose(leader, 2)
        for index in (2, 3, 4):
            leader.tell(Kind.APPEND_REPLY, 2, TERM, index=index)
        assert leader.storage.entries(5, leader.core.last_index + 1, 999) == [Entry(5, TERM, EntryKind.CONF_CHANGE_V2)]
