"""The protections beyond figure 2: pre-vote, quorum checks, leases, reads, hand-over, limits, grouping."""

from __future__ import annotations

import pytest

from rewinddb.consensus.core import RaftConfig, Role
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
    Transition,
    encode_conf_change,
)
from rewinddb.consensus.raftlog import SnapshotUnavailable
from rewinddb.consensus.tracker import Flow
from rewinddb.model.errors import BadSetting, Corrupt, NotLeader, Overloaded
from tests.consensus.single_member import SingleMember, of

SAFE = RaftConfig(1)
"""RewindDB's own settings."""


class TestPreVote:
    def test_a_member_that_was_cut_off_does_not_raise_its_term(self) -> None:
        member = SingleMember(pre_vote=True)
        for _ in range(5):
            sent = member.tick(member.core.election_timeout)
            assert {message.kind for message in sent} == {Kind.PRE_VOTE}
        assert (member.core.raft_term, member.core.vote) == (0, 0)

    def test_with_a_majority_behind_it_the_real_election_follows(self) -> None:
        member = SingleMember(pre_vote=True)
        member.tick(member.core.election_timeout)
        sent = member.tell(Kind.PRE_VOTE_REPLY, 2, 1)
        assert {(message.kind, message.raft_term) for message in sent} == {(Kind.VOTE, 1)}

    def test_asking_changes_nothing_at_who_is_asked(self) -> None:
        member = SingleMember(pre_vote=True, hard_state=HardState(3, 2))
        reply = member.tell(Kind.PRE_VOTE, 3, 4)[0]
        assert (reply.kind, reply.raft_term, reply.reject) == (Kind.PRE_VOTE_REPLY, 4, False)
        assert (member.core.raft_term, member.core.vote) == (3, 2)


class TestCheckQuorum:
    def test_a_leader_that_hears_of_no_quorum_steps_down(self) -> None:
        member = SingleMember(check_quorum=True)
        member.lead()
        member.acknowledge([2])
        member.tick(10)
        assert member.core.role is Role.LEADER
        roles = []
        member.tick(10)
        roles.append(member.core.role)
        assert roles == [Role.FOLLOWER]

    def test_a_follower_of_a_living_leader_votes_for_nobody(self) -> None:
        member = SingleMember(check_quorum=True)
        member.tell(Kind.HEARTBEAT, 2, 1)
        assert not member.tell(Kind.VOTE, 3, 2)
        assert member.core.raft_term == 1
        member.tick(10)
        assert of(member.tell(Kind.VOTE, 3, 2), Kind.VOTE_REPLY)

    def test_unless_the_leader_itself_hands_over(self) -> None:
        member = SingleMember(check_quorum=True)
        member.tell(Kind.HEARTBEAT, 2, 1)
        assert not of(member.tell(Kind.VOTE, 3, 2, context=b"transfer"), Kind.VOTE_REPLY)[0].reject

    def test_after_a_restart_no_vote_is_given_for_an_election_timeout(self) -> None:
        """What was promised to a leader's lease before the crash is forgotten."""
        member = SingleMember(config=SAFE, hard_state=HardState(1))
        assert not member.tell(Kind.VOTE, 3, 2)
        member.tick(9)
        assert not member.tell(Kind.VOTE, 3, 2)
        member.tick(1)
        assert of(member.tell(Kind.VOTE, 3, 2), Kind.VOTE_REPLY)

    @pytest.mark.parametrize("lease_reads", [False, True])
    def test_or_the_follower_gives_it_up_which_no_lease_may_rely_on(self, lease_reads: bool) -> None:
        member = SingleMember(check_quorum=True, lease_reads=lease_reads)
        member.tell(Kind.HEARTBEAT, 2, 1)
        member.core.forget_leader()
        assert bool(of(member.tell(Kind.VOTE, 3, 2), Kind.VOTE_REPLY)) is not lease_reads


class TestLease:
    def lead(self) -> SingleMember:
        member = SingleMember(config=SAFE)
        while member.core.role is not Role.LEADER:
            member.core.campaign()
            member.settle()
            for kind in (Kind.PRE_VOTE_REPLY, Kind.VOTE_REPLY):
                for sender in member.core.others:
                    member.tell(kind, sender, 1)
        return member

    def test_it_lasts_while_a_quorum_answers(self) -> None:
        member = self.lead()
        assert not member.core.has_lease
        for message in of(member.tick(), Kind.HEARTBEAT):
            member.tell(Kind.HEARTBEAT_REPLY, message.to, 1, stamp=message.stamp)
        assert member.core.has_lease
        member.tick(7)
        assert member.core.has_lease
        leases = []
        member.tick(1)
        leases.append(member.core.has_lease)
        assert leases == [False]

    def test_it_counts_from_when_the_heartbeat_was_sent(self) -> None:
        member = self.lead()
        old = of(member.tick(), Kind.HEARTBEAT)[0]
        member.tick(8)
        member.tell(Kind.HEARTBEAT_REPLY, old.to, 1, stamp=old.stamp)
        assert not member.core.has_lease

    def test_a_stamp_from_the_future_counts_as_now(self) -> None:
        member = self.lead()
        member.tell(Kind.HEARTBEAT_REPLY, 2, 1, stamp=10**9)
        assert member.core.has_lease
        member.tick(8)
        assert not member.core.has_lease

    def test_it_ends_when_another_member_is_told_to_start_an_election(self) -> None:
        member = self.lead()
        member.acknowledge()
        member.tell(Kind.HEARTBEAT_REPLY, 2, 1, stamp=1)
        member.core.transfer_leadership(2)
        assert of(member.take(), Kind.TIMEOUT_NOW)
        member.tick(10)
        member.tell(Kind.HEARTBEAT_REPLY, 2, 1, stamp=member.core.ticks)
        assert member.core.role is Role.LEADER
        assert not member.core.has_lease

    def test_a_group_of_one_always_has_it(self) -> None:
        member = SingleMember(voters=(1,), config=SAFE)
        member.core.campaign()
        member.settle()
        member.tick(100)
        assert member.core.has_lease

    def test_it_is_there_again_with_the_next_lead(self) -> None:
        member = self.lead()
        member.acknowledge()
        member.core.transfer_leadership(2)
        member.tell(Kind.HEARTBEAT, 2, 2)
        member.tick(member.core.election_timeout)
        member.tell(Kind.PRE_VOTE_REPLY, 3, 3)
        member.tell(Kind.VOTE_REPLY, 3, 3)
        assert member.core.role is Role.LEADER
        member.tell(Kind.HEARTBEAT_REPLY, 3, 3, stamp=member.core.ticks)
        assert member.core.has_lease


class TestReads:
    def test_a_read_waits_for_a_quorum_that_answers_a_later_heartbeat(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.read_index(b"read")
        heartbeat = of(member.take(), Kind.HEARTBEAT)[0]
        assert not member.core.ready().read_states
        member.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 2, 1, context=heartbeat.context))
        (state,) = member.core.ready().read_states
        assert (state.index, state.context) == (1, b"read")

    def test_several_reads_share_one_heartbeat(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        for name in (b"a", b"b", b"c"):
            member.core.read_index(name)
        context = of(member.take(), Kind.HEARTBEAT)[-1].context
        member.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 3, 1, context=context))
        assert [state.context for state in member.core.ready().read_states] == [b"a", b"b", b"c"]

    def test_an_answer_to_an_earlier_heartbeat_confirms_no_later_read(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.read_index(b"first")
        earlier = of(member.take(), Kind.HEARTBEAT)[0].context
        for _ in range(3):
            member.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 2, 1, context=earlier))
        assert [state.context for state in member.core.ready().read_states] == [b"first"]
        for name in (b"second", b"third"):
            member.core.read_index(name)
            later = of(member.take(), Kind.HEARTBEAT)[0].context
            member.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 2, 1, context=earlier))
            assert not member.core.ready().read_states
            member.core.step(Message(Kind.HEARTBEAT_REPLY, 1, 3, 1, context=later))
            assert [state.context for state in member.core.ready().read_states] == [name]
            earlier = later

    def test_a_read_before_the_first_commit_of_the_term_waits_for_it(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.read_index(b"early")
        assert not of(member.take(), Kind.HEARTBEAT)
        heartbeat = of(member.acknowledge(), Kind.HEARTBEAT)[0]
        assert heartbeat.context

    def test_it_goes_on_where_the_removal_of_a_member_commits_the_entry(self) -> None:
        member = SingleMember(voters=(1, 2))
        member.lead()
        member.core.read_index(b"early")
        member.settle()
        member.core.apply_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 2),)))
        (state,) = member.core.ready().read_states
        assert (state.index, state.context) == (1, b"early")

    def test_also_in_a_group_of_one_whose_commit_index_on_disk_is_old(self) -> None:
        member = SingleMember(voters=(1,), terms=[1, 1, 1], hard_state=HardState(1, 1, 1))
        member.core.campaign()
        member.core.synced(member.core.ready())
        member.core.read_index(b"read")
        ready = member.core.ready()
        assert not ready.read_states
        member.storage.append(ready.entries)
        member.core.synced(ready)
        (state,) = member.core.ready().read_states
        assert state.index == 4

    def test_a_follower_passes_reads_on(self) -> None:
        member = SingleMember()
        with pytest.raises(NotLeader):
            member.core.read_index(b"read")
        member.tell(Kind.HEARTBEAT, 2, 1)
        member.core.read_index(b"read")
        (request,) = member.take()
        assert (request.kind, request.to, request.sender) == (Kind.READ_INDEX, 2, 1)
        member.core.step(Message(Kind.READ_INDEX_REPLY, 1, 2, 1, index=7, entries=request.entries))
        (state,) = member.core.ready().read_states
        assert (state.index, state.context) == (7, b"read")

    def test_an_answer_is_something_to_do(self) -> None:
        """Else the read would wait until something else happens."""
        member = SingleMember()
        member.tell(Kind.HEARTBEAT, 2, 1)
        assert not member.core.has_ready()
        member.core.step(Message(Kind.READ_INDEX_REPLY, 1, 2, 1, index=7, entries=[Entry(0, 0, data=b"read")]))
        assert member.core.has_ready()

    def test_a_read_of_another_member_is_answered_to_it(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        request = Message(Kind.READ_INDEX, 1, 3, entries=[Entry(0, 0, data=b"theirs")])
        member.core.step(request)
        context = of(member.take(), Kind.HEARTBEAT)[0].context
        reply = of(member.tell(Kind.HEARTBEAT_REPLY, 2, 1, context=context), Kind.READ_INDEX_REPLY)[0]
        assert (reply.to, reply.index, reply.entries) == (3, 1, request.entries)

    def test_a_reply_with_a_position_never_given_out_confirms_no_later_read(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.tell(Kind.HEARTBEAT_REPLY, 2, 1, context=b"\xff" * 8)
        member.core.read_index(b"read")
        assert not member.core.ready().read_states

    def test_under_a_lease_reads_are_answered_at_once(self) -> None:
        member = SingleMember(check_quorum=True, lease_reads=True)
        member.lead()
        member.acknowledge()
        member.tell(Kind.HEARTBEAT_REPLY, 2, 1, stamp=0)
        member.core.read_index(b"read")
        assert [state.context for state in member.core.ready().read_states] == [b"read"]

    def test_without_one_they_go_the_long_way(self) -> None:
        member = SingleMember(check_quorum=True, lease_reads=True)
        member.lead()
        member.acknowledge()
        member.tick(9)
        member.core.read_index(b"read")
        assert of(member.take(), Kind.HEARTBEAT)[-1].context


class TestHandOver:
    def test_a_member_with_the_whole_log_is_told_at_once(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.transfer_leadership(3)
        assert [message.to for message in of(member.take(), Kind.TIMEOUT_NOW)] == [3]

    def test_another_one_once_it_has_caught_up(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        assert not of(member.take(), Kind.TIMEOUT_NOW)
        assert of(member.acknowledge([3]), Kind.TIMEOUT_NOW)

    def test_meanwhile_nothing_is_proposed(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        with pytest.raises(NotLeader, match="handed over"):
            member.core.propose(b"x")
        with pytest.raises(NotLeader, match="handed over"):
            member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
        member.tick(10)
        assert member.core.propose(b"x") == 2

    def test_it_is_over_once_the_leader_takes_it_back_or_leads_anew(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        member.core.transfer_leadership(1)
        assert member.core.propose(b"x") == 2
        member.core.transfer_leadership(3)
        member.tell(Kind.HEARTBEAT, 2, 2)
        member.lead(3)
        assert member.core.propose(b"x") == member.core.last_index

    def test_learners_and_strangers_are_no_heirs(self) -> None:
        member = SingleMember(voters=(1, 2), learners=(3,))
        member.lead()
        for successor in (1, 3, 9):
            member.core.transfer_leadership(successor)
        assert member.core.transferee == 0

    def test_a_follower_passes_the_wish_on(self) -> None:
        member = SingleMember()
        member.core.transfer_leadership(3)
        assert not member.take()
        member.tell(Kind.HEARTBEAT, 2, 1)
        member.core.transfer_leadership(3)
        [message] = member.take()
        assert (message.kind, message.to, message.sender) == (Kind.TRANSFER, 2, 3)

    def test_who_is_told_campaigns_without_asking_first(self) -> None:
        member = SingleMember(pre_vote=True)
        member.tell(Kind.HEARTBEAT, 2, 1)
        sent = member.tell(Kind.TIMEOUT_NOW, 2, 1)
        assert {(message.kind, message.context) for message in sent} == {(Kind.VOTE, b"transfer")}
        assert member.core.leader_id == 0

    def test_it_is_over_at_once_where_the_next_leader_is_removed(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 3),)))
        member.settle()
        member.core.transfer_leadership(3)
        with pytest.raises(NotLeader, match="handed over"):
            member.core.propose(b"x")
        member.acknowledge([2])
        assert member.core.propose(b"x") == member.core.last_index


class TestProposals:
    def test_only_a_leader_takes_them(self) -> None:
        member = SingleMember()
        with pytest.raises(NotLeader):
            member.core.propose(b"x")
        member.core.campaign()
        with pytest.raises(NotLeader):
            member.core.propose(b"x")

    def test_a_follower_may_pass_them_on(self) -> None:
        member = SingleMember(forward_proposals=True)
        member.tell(Kind.HEARTBEAT, 2, 1)
        assert member.core.propose(b"x") == 0
        (message,) = member.take()
        assert (message.kind, message.to, message.entries[0].data) == (Kind.PROPOSE, 2, b"x")

    def test_a_peers_proposal_that_cannot_be_taken_is_dropped(self) -> None:
        member = SingleMember()
        assert not member.core.step(Message(Kind.PROPOSE, 1, 2, entries=[Entry(0, 0, data=b"x")]))

    def test_too_many_uncommitted_bytes_are_refused(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(b"x" * 1000)  # whatever its size, one may wait
        with pytest.raises(Overloaded, match="limit"):
            member.core.propose(b"y")
        member.settle()
        member.acknowledge([2])
        assert member.core.propose(b"y") == 3

    def test_one_that_a_follower_passed_on_is_taken(self) -> None:
        member = SingleMember()
        member.lead()
        assert member.core.step(Message(Kind.PROPOSE, 1, 2, entries=[Entry(0, 0, data=b"theirs")]))
        member.acknowledge()
        assert member.applied[-1].data == b"theirs"

    def test_changes_of_members_count_too(self) -> None:
        member = SingleMember(max_uncommitted_bytes=10)
        member.lead()
        member.core.propose(bytes(10))
        with pytest.raises(Overloaded):
            member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
        assert member.core.last_index == 2

    def test_what_is_applied_makes_room_for_as_much(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(bytes(60))
        member.settle()
        first = member.core.last_index
        member.core.propose(bytes(30))
        member.settle()
        member.tell(Kind.APPEND_REPLY, 2, 1, index=first)
        assert member.core.log.applied == first
        member.core.propose(bytes(70))
        with pytest.raises(Overloaded, match="100 bytes of changes wait for a quorum; the limit is 100"):
            member.core.propose(b"x")

    def test_what_a_lost_lead_left_uncommitted_does_not_count_in_the_next_one(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(bytes(90))
        member.settle()
        member.tell(Kind.HEARTBEAT, 2, 2)
        member.lead(3)
        assert member.core.propose(bytes(90)) == member.core.last_index

    def test_proposals_of_one_turn_leave_in_one_message(self) -> None:
        member = SingleMember(group_sends=True)
        member.lead()
        member.acknowledge()
        assert [member.core.propose(b"x") for _ in range(3)] == [2, 3, 4]
        sent = of(member.take(), Kind.APPEND)
        assert [(message.to, len(message.entries)) for message in sent] == [(2, 3), (3, 3)]

    def test_without_grouping_each_leaves_alone(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        for _ in range(3):
            member.core.propose(b"x")
        assert len(of(member.take(), Kind.APPEND)) == 6


class TestMembership:
    def add(self, member_id: int) -> ConfChange:
        return ConfChange((MemberChange(ChangeKind.ADD_VOTER, member_id),))

    def test_one_change_at_a_time(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        first = member.core.propose_conf_change(self.add(4))
        second = member.core.propose_conf_change(self.add(5))
        member.acknowledge()
        kinds = [member.storage.entries(index, index + 1, 999)[0].kind for index in (first, second)]
        assert kinds == [EntryKind.CONF_CHANGE_V2, EntryKind.NORMAL]
        assert member.core.tracker.membership.voters == {1, 2, 3, 4}

    def test_a_joint_change_leaves_by_itself(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(
            ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4), MemberChange(ChangeKind.REMOVE, 3)), Transition.AUTO)
        )
        member.acknowledge()
        assert member.core.tracker.membership.is_joint
        member.acknowledge()
        assert str(member.core.tracker.membership) == "voters=(1 2 4)"

    def test_what_does_not_fit_the_configuration_changes_nothing(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        leave = ConfChange(())
        member.core.propose_conf_change(leave)
        member.acknowledge()
        assert str(member.core.tracker.membership) == "voters=(1 2 3)"
        changes = (MemberChange(ChangeKind.ADD_VOTER, 4), MemberChange(ChangeKind.REMOVE, 3))
        member.core.propose_conf_change(ConfChange(changes, Transition.JOINT_EXPLICIT))
        member.acknowledge()
        joint = str(member.core.tracker.membership)
        member.core.propose_conf_change(self.add(5))
        member.acknowledge()
        assert joint == str(member.core.tracker.membership) == "voters=(1 2 4)&&(1 2 3)"
        member.core.propose_conf_change(leave)
        member.acknowledge()
        assert str(member.core.tracker.membership) == "voters=(1 2 4)"

    def test_a_leader_that_was_removed_takes_no_proposals(self) -> None:
        member = SingleMember(step_down_on_removal=False)
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 1),)))
        member.acknowledge()
        assert member.core.is_leader
        with pytest.raises(NotLeader, match="was removed"):
            member.core.propose(b"x")
        with pytest.raises(NotLeader, match="was removed"):
            member.core.propose_conf_change(self.add(1))

    def test_no_change_before_what_an_earlier_leader_left_is_applied(self) -> None:
        """It may hold a change, too."""
        member = SingleMember(terms=[1, 1])
        member.lead(2)
        early = member.core.propose_conf_change(self.add(4))
        member.acknowledge()
        late = member.core.propose_conf_change(self.add(4))
        member.acknowledge()
        kinds = [member.storage.entries(index, index + 1, 999)[0].kind for index in (early, late)]
        assert kinds == [EntryKind.NORMAL, EntryKind.CONF_CHANGE_V2]
        assert member.core.tracker.membership.voters == {1, 2, 3, 4}

    def test_a_joint_change_that_ends_while_the_lead_is_handed_over_is_left_later(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(
            ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4), MemberChange(ChangeKind.ADD_VOTER, 5)))
        )
        member.settle()
        member.core.transfer_leadership(3)
        member.acknowledge([2])
        assert member.core.tracker.membership.is_joint
        member.tick(10)  # nothing came of it
        member.core.propose(b"x")
        member.acknowledge()
        member.acknowledge()
        assert str(member.core.tracker.membership) == "voters=(1 2 3 4 5)"

    def test_a_new_member_has_time_to_answer(self) -> None:
        member = SingleMember(voters=(1,), check_quorum=True)
        member.lead()
        member.tick(9)
        member.core.propose_conf_change(self.add(2))
        sent = member.take()
        assert member.core.tracker.membership.voters == {1, 2}
        assert {message.to for message in of(sent, Kind.APPEND)} == {2}, "it is told at once"
        member.tick(1)
        assert member.core.role is Role.LEADER

    def test_what_only_a_removed_member_held_up_is_committed_without_it(self) -> None:
        member = SingleMember(voters=(1, 2, 3, 4))
        member.lead()
        member.acknowledge()
        removal = member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 4),)))
        index = member.core.propose(b"x")
        member.acknowledge([2])
        assert member.core.log.committed < removal
        member.tell(Kind.APPEND_REPLY, 3, 1, index=removal)
        assert [entry.index for entry in member.applied[-2:]] == [removal, index]

    def test_a_leader_that_is_removed_steps_down(self) -> None:
        member = SingleMember(step_down_on_removal=True)
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 1),)))
        member.acknowledge()
        assert member.core.role is Role.FOLLOWER
        assert not member.core.is_promotable

    @pytest.mark.parametrize(
        ("change_at", "role"), [(1, Role.FOLLOWER), (3, Role.FOLLOWER), (5, Role.FOLLOWER), (6, Role.CANDIDATE)]
    )
    def test_no_campaign_before_a_committed_change_is_applied(self, change_at: int, role: Role) -> None:
        """However few entries are looked at in one step."""
        entries = [Entry(index, 1, data=b"x" * 20) for index in range(1, 7)]
        entries[change_at - 1] = Entry(change_at, 1, EntryKind.CONF_CHANGE_V2, encode_conf_change(self.add(4)))
        member = SingleMember(hard_state=HardState(1), max_committed_bytes=70)
        member.core.step(Message(Kind.APPEND, 1, 2, 1, entries=entries, commit=5))
        ready = member.core.ready()
        member.storage.append(ready.entries)
        member.core.synced(ready)
        member.core.campaign()
        assert member.core.role is role

    def test_learners_do_not_campaign_but_vote(self) -> None:
        member = SingleMember(voters=(2, 3), learners=(1,))
        member.tick(50)
        assert member.core.role is Role.FOLLOWER
        assert not member.tell(Kind.VOTE, 2, 1)[0].reject


class TestSnapshots:
    def far_behind(self) -> SingleMember:
        """A leader whose log starts at 11, and a member that has nothing."""
        member = SingleMember(terms=[1] * 10)
        member.lead(2)
        member.acknowledge([2])
        member.storage.create_snapshot(10, member.core.tracker.membership.conf_state())
        member.storage.compact(10)
        return member

    def test_a_member_behind_the_log_gets_one(self) -> None:
        member = self.far_behind()
        sent = member.tell(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        (message,) = of(sent, Kind.SNAPSHOT)
        assert message.snapshot is not None
        assert message.snapshot.index == 10
        assert member.core.tracker.progress[3].flow is Flow.SNAPSHOT

    def test_it_goes_on_behind_the_snapshot(self) -> None:
        member = self.far_behind()
        member.tell(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        member.core.report_snapshot(3, delivered=True)
        assert member.core.tracker.progress[3].next == 11
        member.take()
        member.tell(Kind.HEARTBEAT_REPLY, 3, 2)
        sent = member.tell(Kind.APPEND_REPLY, 3, 2, index=10)
        assert member.core.tracker.progress[3].flow is Flow.REPLICATE
        assert [entry.index for message in of(sent, Kind.APPEND) for entry in message.entries][:1] in ([11], [])

    def test_who_has_taken_it_gets_the_log_after_it_at_once(self) -> None:
        member = self.far_behind()
        member.tell(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        assert not member.tell(Kind.APPEND_REPLY, 3, 2, index=5), "an old answer says nothing of it"
        assert member.core.tracker.progress[3].flow is Flow.SNAPSHOT
        sent = of(member.tell(Kind.APPEND_REPLY, 3, 2, index=10), Kind.APPEND)
        assert [entry.index for message in sent for entry in message.entries] == [11]

    def test_who_is_silent_gets_one_once_it_answers(self) -> None:
        member = SingleMember(terms=[1] * 10, check_quorum=True)
        member.lead(2)
        member.acknowledge()
        for _ in range(2):
            member.tick(9)
            member.acknowledge([2])
            member.tick(1)
        member.core.propose(b"x")
        member.acknowledge([2])
        member.storage.create_snapshot(12, member.core.tracker.membership.conf_state())
        member.storage.compact(12)
        member.core.report_unreachable(3)
        member.core.propose(b"y")
        assert not of(member.take(), Kind.SNAPSHOT)
        assert of(member.tell(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_one_that_is_not_ready_yet_is_asked_for_again(self) -> None:
        member = self.far_behind()
        snapshot, asked = member.storage.snapshot, list[int]()

        def not_ready() -> Snapshot:
            asked.append(1)
            raise SnapshotUnavailable("It is being made.")

        member.storage.snapshot = not_ready  # type: ignore[method-assign]
        assert not of(member.tell(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0), Kind.SNAPSHOT)
        assert len(asked) == 1
        member.storage.snapshot = snapshot  # type: ignore[method-assign]
        assert of(member.tell(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_a_failed_one_is_tried_again_later(self) -> None:
        member = self.far_behind()
        member.tell(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        member.core.report_snapshot(3, delivered=False)
        assert member.core.tracker.progress[3].flow is Flow.PROBE
        assert of(member.tell(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_news_of_one_say_nothing_of_a_member_that_needs_none(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        for delivered in (True, False):
            member.core.report_snapshot(2, delivered)
            assert member.core.tracker.progress[2].flow is Flow.REPLICATE

    def test_a_follower_starts_over_from_it(self) -> None:
        member = SingleMember(terms=[1, 1])
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.tell(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, conf))
        assert (reply.kind, reply.index) == (Kind.APPEND_REPLY, 20)
        assert (member.core.log.last_index, member.core.log.applied) == (20, 20)

    def test_one_is_taken_once_also_if_another_leader_comes_meanwhile(self) -> None:
        member = SingleMember(terms=[1, 1])
        conf = member.core.tracker.membership.conf_state()
        member.core.step(Message(Kind.SNAPSHOT, 1, 2, 3, snapshot=Snapshot(20, 2, conf)))
        ready = member.core.ready()
        assert ready.snapshot is not None
        member.core.step(Message(Kind.HEARTBEAT, 1, 3, 4))
        assert member.core.ready().snapshot is None
        member.storage.apply_snapshot(ready.snapshot)
        member.core.synced(ready)
        assert (member.core.log.applied, member.core.is_promotable) == (20, True)

    @pytest.mark.parametrize(
        "conf", [ConfState((2, 3), (1,)), ConfState((2, 3), (), (1, 2, 3)), ConfState((1, 2), (), (2, 3))]
    )
    def test_whoever_is_in_the_group_takes_one(self, conf: ConfState) -> None:
        member = SingleMember()
        member.tell(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, conf))
        assert member.core.log.last_index == 20
        assert member.core.tracker.membership.conf_state() == conf

    def test_an_old_one_changes_nothing(self) -> None:
        member = SingleMember(terms=[1, 1, 1])
        member.tell(Kind.HEARTBEAT, 2, 1, commit=3)
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.tell(Kind.SNAPSHOT, 2, 1, snapshot=Snapshot(2, 1, conf))
        assert reply.index == 3
        assert member.log_terms() == [1, 1, 1]

    def test_one_that_the_log_already_has_only_commits(self) -> None:
        member = SingleMember(terms=[1, 1, 1, 1, 1])
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.tell(Kind.SNAPSHOT, 2, 1, snapshot=Snapshot(4, 1, conf))
        assert (reply.index, [entry.index for entry in member.applied]) == (4, [1, 2, 3, 4])
        assert member.log_terms() == [1, 1, 1, 1, 1], "the entry behind it may be committed, too"

    def test_one_of_a_group_without_this_member_is_refused(self) -> None:
        member = SingleMember(voters=(1, 2, 3), terms=[1, 1])
        other = SingleMember(voters=(2, 3)).core.tracker.membership.conf_state()
        (reply,) = member.tell(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, other))
        assert reply.index == 0, "only what is committed is surely the same at the leader"
        assert member.log_terms() == [1, 1]


class TestHostilePeers:
    @pytest.mark.parametrize("kind", [Kind.HUP, Kind.BEAT, Kind.UNREACHABLE, Kind.STORAGE_APPENDED])
    def test_what_only_this_server_may_say_is_dropped(self, kind: Kind) -> None:
        member = SingleMember()
        assert not member.core.step(Message(kind, 1, 2, 0, index=5))
        assert not member.take()

    def test_replies_of_strangers_are_dropped(self) -> None:
        member = SingleMember()
        member.lead()
        assert not member.core.step(Message(Kind.APPEND_REPLY, 1, 9, 1, index=99))

    def test_a_commit_index_beyond_the_log_stops_the_member(self) -> None:
        with pytest.raises(Corrupt, match="committed, but this member's log ends"):
            SingleMember().tell(Kind.HEARTBEAT, 2, 1, commit=5)

    def test_entries_over_committed_ones_stop_the_member(self) -> None:
        member = SingleMember(terms=[1, 1])
        member.tell(Kind.HEARTBEAT, 2, 1, commit=2)
        member.tell(Kind.APPEND, 3, 2, index=0, entries=[Entry(1, 2), Entry(2, 2), Entry(3, 2)])
        assert member.log_terms() == [1, 1]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"member_id": 0}, "member id"),
        ({"heartbeat_ticks": 0}, "heartbeat"),
        ({"election_ticks": 1}, "election timeout"),
        ({"max_inflight_messages": 0}, "under way"),
        ({"max_inflight_bytes": 1}, "whole message"),
        ({"lease_reads": True, "check_quorum": False}, "check_quorum"),
        ({"clock": lambda: 0}, "length of the lease"),
    ],
)
def test_settings_that_contradict_each_other_are_refused(changes: dict[str, object], message: str) -> None:
    with pytest.raises(BadSetting, match=message):
        SingleMember(**changes)  # type: ignore[arg-type]


def test_a_commit_index_outside_the_log_is_found_at_start() -> None:
    with pytest.raises(Corrupt, match="outside the log"):
        SingleMember(terms=[1], hard_state=HardState(1, 0, 5))
