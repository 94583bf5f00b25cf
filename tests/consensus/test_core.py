"""Raft extensions beyond figure 2: pre-vote, check-quorum, leases, reads, leadership transfer, limits, batching."""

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
"""RewindDB's default settings."""


class TestPreVote:
    def test_partitioned_member_does_not_raise_its_term(self) -> None:
        member = SingleMember(pre_vote=True)
        for _ in range(5):
            sent = member.tick(member.core.election_timeout)
            assert {message.kind for message in sent} == {Kind.PRE_VOTE}
        assert (member.core.raft_term, member.core.vote) == (0, 0)

    def test_pre_vote_majority_starts_the_election(self) -> None:
        member = SingleMember(pre_vote=True)
        member.tick(member.core.election_timeout)
        sent = member.deliver(Kind.PRE_VOTE_REPLY, 2, 1)
        assert {(message.kind, message.raft_term) for message in sent} == {(Kind.VOTE, 1)}

    def test_pre_vote_request_changes_no_state(self) -> None:
        member = SingleMember(pre_vote=True, hard_state=HardState(3, 2))
        reply = member.deliver(Kind.PRE_VOTE, 3, 4)[0]
        assert (reply.kind, reply.raft_term, reply.reject) == (Kind.PRE_VOTE_REPLY, 4, False)
        assert (member.core.raft_term, member.core.vote) == (3, 2)


class TestCheckQuorum:
    def test_leader_without_quorum_steps_down(self) -> None:
        member = SingleMember(check_quorum=True)
        member.lead()
        member.acknowledge([2])
        member.tick(10)
        assert member.core.role is Role.LEADER
        roles = []
        member.tick(10)
        roles.append(member.core.role)
        assert roles == [Role.FOLLOWER]

    def test_follower_of_active_leader_grants_no_vote(self) -> None:
        member = SingleMember(check_quorum=True)
        member.deliver(Kind.HEARTBEAT, 2, 1)
        assert not member.deliver(Kind.VOTE, 3, 2)
        assert member.core.raft_term == 1
        member.tick(10)
        assert of(member.deliver(Kind.VOTE, 3, 2), Kind.VOTE_REPLY)

    def test_transfer_vote_overrides_active_leader(self) -> None:
        member = SingleMember(check_quorum=True)
        member.deliver(Kind.HEARTBEAT, 2, 1)
        assert not of(member.deliver(Kind.VOTE, 3, 2, context=b"transfer"), Kind.VOTE_REPLY)[0].reject

    def test_no_vote_for_one_election_timeout_after_restart(self) -> None:
        """The member does not remember which lease it acknowledged before the crash."""
        member = SingleMember(config=SAFE, hard_state=HardState(1))
        assert not member.deliver(Kind.VOTE, 3, 2)
        member.tick(9)
        assert not member.deliver(Kind.VOTE, 3, 2)
        member.tick(1)
        assert of(member.deliver(Kind.VOTE, 3, 2), Kind.VOTE_REPLY)


class TestLease:
    def lead(self) -> SingleMember:
        member = SingleMember(config=SAFE)
        while member.core.role is not Role.LEADER:
            member.core.campaign()
            member.settle()
            for kind in (Kind.PRE_VOTE_REPLY, Kind.VOTE_REPLY):
                for sender in member.core.others:
                    member.deliver(kind, sender, 1)
        return member

    def test_lease_lasts_while_quorum_replies(self) -> None:
        member = self.lead()
        assert not member.core.has_lease
        for message in of(member.tick(), Kind.HEARTBEAT):
            member.deliver(Kind.HEARTBEAT_REPLY, message.to, 1, stamp=message.stamp)
        assert member.core.has_lease
        member.tick(7)
        assert member.core.has_lease
        leases = []
        member.tick(1)
        leases.append(member.core.has_lease)
        assert leases == [False]

    def test_lease_counts_from_heartbeat_send_time(self) -> None:
        member = self.lead()
        old = of(member.tick(), Kind.HEARTBEAT)[0]
        member.tick(8)
        member.deliver(Kind.HEARTBEAT_REPLY, old.to, 1, stamp=old.stamp)
        assert not member.core.has_lease

    def test_future_stamp_is_capped_to_now(self) -> None:
        member = self.lead()
        member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, stamp=10**9)
        assert member.core.has_lease
        member.tick(8)
        assert not member.core.has_lease

    def test_lease_ends_with_timeout_now(self) -> None:
        member = self.lead()
        member.acknowledge()
        member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, stamp=1)
        member.core.transfer_leadership(2)
        assert of(member.take(), Kind.TIMEOUT_NOW)
        member.tick(10)
        member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, stamp=member.core.ticks)
        assert member.core.role is Role.LEADER
        assert not member.core.has_lease

    def test_single_member_always_has_lease(self) -> None:
        member = SingleMember(voters=(1,), config=SAFE)
        member.core.campaign()
        member.settle()
        member.tick(100)
        assert member.core.has_lease

    def test_lease_returns_in_next_leadership(self) -> None:
        member = self.lead()
        member.acknowledge()
        member.core.transfer_leadership(2)
        member.deliver(Kind.HEARTBEAT, 2, 2)
        member.tick(member.core.election_timeout)
        member.deliver(Kind.PRE_VOTE_REPLY, 3, 3)
        member.deliver(Kind.VOTE_REPLY, 3, 3)
        assert member.core.role is Role.LEADER
        member.deliver(Kind.HEARTBEAT_REPLY, 3, 3, stamp=member.core.ticks)
        assert member.core.has_lease


class TestReads:
    def test_read_waits_for_quorum_on_later_heartbeat(self) -> None:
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

    def test_earlier_heartbeat_reply_confirms_no_later_read(self) -> None:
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

    def test_read_waits_for_first_commit_of_term(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.read_index(b"early")
        assert not of(member.take(), Kind.HEARTBEAT)
        heartbeat = of(member.acknowledge(), Kind.HEARTBEAT)[0]
        assert heartbeat.context

    def test_early_read_resumes_when_member_removal_commits(self) -> None:
        member = SingleMember(voters=(1, 2))
        member.lead()
        member.core.read_index(b"early")
        member.settle()
        member.core.apply_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 2),)))
        (state,) = member.core.ready().read_states
        assert (state.index, state.context) == (1, b"early")

    def test_single_member_read_waits_for_first_commit(self) -> None:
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

    def test_follower_forwards_reads(self) -> None:
        member = SingleMember()
        with pytest.raises(NotLeader):
            member.core.read_index(b"read")
        member.deliver(Kind.HEARTBEAT, 2, 1)
        member.core.read_index(b"read")
        (request,) = member.take()
        assert (request.kind, request.to, request.sender) == (Kind.READ_INDEX, 2, 1)
        member.core.step(Message(Kind.READ_INDEX_REPLY, 1, 2, 1, index=7, entries=request.entries))
        (state,) = member.core.ready().read_states
        assert (state.index, state.context) == (7, b"read")

    def test_read_index_reply_makes_core_ready(self) -> None:
        """Otherwise the read would wait for an unrelated event."""
        member = SingleMember()
        member.deliver(Kind.HEARTBEAT, 2, 1)
        assert not member.core.has_ready()
        member.core.step(Message(Kind.READ_INDEX_REPLY, 1, 2, 1, index=7, entries=[Entry(0, 0, data=b"read")]))
        assert member.core.has_ready()

    def test_forwarded_read_is_answered_to_its_sender(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        request = Message(Kind.READ_INDEX, 1, 3, entries=[Entry(0, 0, data=b"theirs")])
        member.core.step(request)
        context = of(member.take(), Kind.HEARTBEAT)[0].context
        reply = of(member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, context=context), Kind.READ_INDEX_REPLY)[0]
        assert (reply.to, reply.index, reply.entries) == (3, 1, request.entries)

    def test_unknown_read_sequence_confirms_no_later_read(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, context=b"\xff" * 8)
        member.core.read_index(b"read")
        assert not member.core.ready().read_states

    def test_lease_read_is_answered_immediately(self) -> None:
        member = SingleMember(check_quorum=True, lease_reads=True)
        member.lead()
        member.acknowledge()
        member.deliver(Kind.HEARTBEAT_REPLY, 2, 1, stamp=0)
        member.core.read_index(b"read")
        assert [state.context for state in member.core.ready().read_states] == [b"read"]

    def test_read_without_lease_needs_quorum(self) -> None:
        member = SingleMember(check_quorum=True, lease_reads=True)
        member.lead()
        member.acknowledge()
        member.tick(9)
        member.core.read_index(b"read")
        assert of(member.take(), Kind.HEARTBEAT)[-1].context


class TestLeadershipTransfer:
    def test_transfer_to_caught_up_member_is_immediate(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.transfer_leadership(3)
        assert [message.to for message in of(member.take(), Kind.TIMEOUT_NOW)] == [3]

    def test_transfer_waits_for_member_to_catch_up(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        assert not of(member.take(), Kind.TIMEOUT_NOW)
        assert of(member.acknowledge([3]), Kind.TIMEOUT_NOW)

    def test_proposals_are_rejected_during_transfer(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        with pytest.raises(NotLeader):
            member.core.propose(b"x")
        with pytest.raises(NotLeader):
            member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
        member.tick(10)
        assert member.core.propose(b"x") == 2

    def test_transfer_ends_on_cancel_or_reelection(self) -> None:
        member = SingleMember()
        member.lead()
        member.core.transfer_leadership(3)
        member.core.transfer_leadership(1)
        assert member.core.propose(b"x") == 2
        member.core.transfer_leadership(3)
        member.deliver(Kind.HEARTBEAT, 2, 2)
        member.lead(3)
        assert member.core.propose(b"x") == member.core.last_index

    def test_no_transfer_to_learner_or_non_member(self) -> None:
        member = SingleMember(voters=(1, 2), learners=(3,))
        member.lead()
        for successor in (1, 3, 9):
            member.core.transfer_leadership(successor)
        assert member.core.transferee == 0

    def test_follower_forwards_transfer_request(self) -> None:
        member = SingleMember()
        member.core.transfer_leadership(3)
        assert not member.take()
        member.deliver(Kind.HEARTBEAT, 2, 1)
        member.core.transfer_leadership(3)
        [message] = member.take()
        assert (message.kind, message.to, message.sender) == (Kind.TRANSFER, 2, 3)

    def test_timeout_now_skips_pre_vote(self) -> None:
        member = SingleMember(pre_vote=True)
        member.deliver(Kind.HEARTBEAT, 2, 1)
        sent = member.deliver(Kind.TIMEOUT_NOW, 2, 1)
        assert {(message.kind, message.context) for message in sent} == {(Kind.VOTE, b"transfer")}
        assert member.core.leader_id == 0

    def test_transfer_ends_when_target_is_removed(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 3),)))
        member.settle()
        member.core.transfer_leadership(3)
        with pytest.raises(NotLeader):
            member.core.propose(b"x")
        member.acknowledge([2])
        assert member.core.propose(b"x") == member.core.last_index


class TestProposals:
    def test_only_leader_accepts_proposals(self) -> None:
        member = SingleMember()
        with pytest.raises(NotLeader):
            member.core.propose(b"x")
        member.core.campaign()
        with pytest.raises(NotLeader):
            member.core.propose(b"x")

    def test_follower_can_forward_proposals(self) -> None:
        member = SingleMember(forward_proposals=True)
        member.deliver(Kind.HEARTBEAT, 2, 1)
        assert member.core.propose(b"x") == 0
        (message,) = member.take()
        assert (message.kind, message.to, message.entries[0].data) == (Kind.PROPOSE, 2, b"x")

    def test_unacceptable_forwarded_proposal_is_dropped(self) -> None:
        member = SingleMember()
        assert not member.core.step(Message(Kind.PROPOSE, 1, 2, entries=[Entry(0, 0, data=b"x")]))

    def test_uncommitted_bytes_are_limited(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(b"x" * 1000)  # the first proposal is accepted at any size
        with pytest.raises(Overloaded, match="limit"):
            member.core.propose(b"y")
        member.settle()
        member.acknowledge([2])
        assert member.core.propose(b"y") == 3

    def test_forwarded_proposal_is_accepted(self) -> None:
        member = SingleMember()
        member.lead()
        assert member.core.step(Message(Kind.PROPOSE, 1, 2, entries=[Entry(0, 0, data=b"theirs")]))
        member.acknowledge()
        assert member.applied[-1].data == b"theirs"

    def test_conf_changes_count_towards_uncommitted_bytes(self) -> None:
        member = SingleMember(max_uncommitted_bytes=10)
        member.lead()
        member.core.propose(bytes(10))
        with pytest.raises(Overloaded):
            member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.ADD_VOTER, 4),)))
        assert member.core.last_index == 2

    def test_applying_frees_uncommitted_bytes(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(bytes(60))
        member.settle()
        first = member.core.last_index
        member.core.propose(bytes(30))
        member.settle()
        member.deliver(Kind.APPEND_REPLY, 2, 1, index=first)
        assert member.core.log.applied == first
        member.core.propose(bytes(70))
        with pytest.raises(Overloaded, match=r"100 bytes .* 100"):
            member.core.propose(b"x")

    def test_uncommitted_bytes_reset_with_leadership(self) -> None:
        member = SingleMember(max_uncommitted_bytes=100)
        member.lead()
        member.core.propose(bytes(90))
        member.settle()
        member.deliver(Kind.HEARTBEAT, 2, 2)
        member.lead(3)
        assert member.core.propose(bytes(90)) == member.core.last_index

    def test_proposals_of_one_iteration_share_a_message(self) -> None:
        member = SingleMember(group_sends=True)
        member.lead()
        member.acknowledge()
        assert [member.core.propose(b"x") for _ in range(3)] == [2, 3, 4]
        sent = of(member.take(), Kind.APPEND)
        assert [(message.to, len(message.entries)) for message in sent] == [(2, 3), (3, 3)]

    def test_ungrouped_proposals_are_sent_separately(self) -> None:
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

    def test_joint_configuration_is_left_automatically(self) -> None:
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

    def test_invalid_conf_change_is_a_no_op(self) -> None:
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

    def test_removed_leader_rejects_proposals(self) -> None:
        member = SingleMember(step_down_on_removal=False)
        member.lead()
        member.acknowledge()
        member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 1),)))
        member.acknowledge()
        assert member.core.is_leader
        with pytest.raises(NotLeader):
            member.core.propose(b"x")
        with pytest.raises(NotLeader):
            member.core.propose_conf_change(self.add(1))

    def test_conf_change_waits_for_earlier_terms_to_apply(self) -> None:
        """Those entries may contain a change too."""
        member = SingleMember(terms=[1, 1])
        member.lead(2)
        early = member.core.propose_conf_change(self.add(4))
        member.acknowledge()
        late = member.core.propose_conf_change(self.add(4))
        member.acknowledge()
        kinds = [member.storage.entries(index, index + 1, 999)[0].kind for index in (early, late)]
        assert kinds == [EntryKind.NORMAL, EntryKind.CONF_CHANGE_V2]
        assert member.core.tracker.membership.voters == {1, 2, 3, 4}

    def test_leaving_joint_configuration_waits_for_transfer(self) -> None:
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
        member.tick(10)  # the transfer was abandoned
        member.core.propose(b"x")
        member.acknowledge()
        member.acknowledge()
        assert str(member.core.tracker.membership) == "voters=(1 2 3 4 5)"

    def test_new_member_counts_as_active_initially(self) -> None:
        member = SingleMember(voters=(1,), check_quorum=True)
        member.lead()
        member.tick(9)
        member.core.propose_conf_change(self.add(2))
        sent = member.take()
        assert member.core.tracker.membership.voters == {1, 2}
        assert {message.to for message in of(sent, Kind.APPEND)} == {2}, "it is notified immediately"
        member.tick(1)
        assert member.core.role is Role.LEADER

    def test_member_removal_commits_blocked_entries(self) -> None:
        member = SingleMember(voters=(1, 2, 3, 4))
        member.lead()
        member.acknowledge()
        removal = member.core.propose_conf_change(ConfChange((MemberChange(ChangeKind.REMOVE, 4),)))
        index = member.core.propose(b"x")
        member.acknowledge([2])
        assert member.core.log.committed < removal
        member.deliver(Kind.APPEND_REPLY, 3, 1, index=removal)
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
        """This holds for any chunk size of the scan."""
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
        assert not member.deliver(Kind.VOTE, 2, 1)[0].reject


class TestSnapshots:
    def far_behind(self) -> SingleMember:
        """A leader whose log starts at 11, and a member with an empty log."""
        member = SingleMember(terms=[1] * 10)
        member.lead(2)
        member.acknowledge([2])
        member.storage.create_snapshot(10, member.core.tracker.membership.conf_state())
        member.storage.compact(10)
        return member

    def test_member_behind_the_log_gets_snapshot(self) -> None:
        member = self.far_behind()
        sent = member.deliver(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        (message,) = of(sent, Kind.SNAPSHOT)
        assert message.snapshot is not None
        assert message.snapshot.index == 10
        assert member.core.tracker.progress[3].flow is Flow.SNAPSHOT

    def test_replication_resumes_after_snapshot(self) -> None:
        member = self.far_behind()
        member.deliver(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        member.core.report_snapshot(3, delivered=True)
        assert member.core.tracker.progress[3].next == 11
        member.take()
        member.deliver(Kind.HEARTBEAT_REPLY, 3, 2)
        sent = member.deliver(Kind.APPEND_REPLY, 3, 2, index=10)
        assert member.core.tracker.progress[3].flow is Flow.REPLICATE
        assert [entry.index for message in of(sent, Kind.APPEND) for entry in message.entries][:1] in ([11], [])

    def test_entries_follow_snapshot_ack_immediately(self) -> None:
        member = self.far_behind()
        member.deliver(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        assert not member.deliver(Kind.APPEND_REPLY, 3, 2, index=5), "a stale reply changes nothing"
        assert member.core.tracker.progress[3].flow is Flow.SNAPSHOT
        sent = of(member.deliver(Kind.APPEND_REPLY, 3, 2, index=10), Kind.APPEND)
        assert [entry.index for message in sent for entry in message.entries] == [11]

    def test_inactive_member_gets_snapshot_after_replying(self) -> None:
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
        assert of(member.deliver(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_unavailable_snapshot_is_retried(self) -> None:
        member = self.far_behind()
        snapshot, requested = member.storage.snapshot, list[int]()

        def not_ready() -> Snapshot:
            requested.append(1)
            raise SnapshotUnavailable("It is being made.")

        member.storage.snapshot = not_ready  # type: ignore[method-assign]
        assert not of(member.deliver(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0), Kind.SNAPSHOT)
        assert len(requested) == 1
        member.storage.snapshot = snapshot  # type: ignore[method-assign]
        assert of(member.deliver(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_failed_snapshot_is_retried_later(self) -> None:
        member = self.far_behind()
        member.deliver(Kind.APPEND_REPLY, 3, 2, reject=True, index=10, hint=0)
        member.core.report_snapshot(3, delivered=False)
        assert member.core.tracker.progress[3].flow is Flow.PROBE
        assert of(member.deliver(Kind.HEARTBEAT_REPLY, 3, 2), Kind.SNAPSHOT)

    def test_unexpected_snapshot_status_is_ignored(self) -> None:
        member = SingleMember()
        member.lead()
        member.acknowledge()
        for delivered in (True, False):
            member.core.report_snapshot(2, delivered)
            assert member.core.tracker.progress[2].flow is Flow.REPLICATE

    def test_follower_restores_from_snapshot(self) -> None:
        member = SingleMember(terms=[1, 1])
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.deliver(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, conf))
        assert (reply.kind, reply.index) == (Kind.APPEND_REPLY, 20)
        assert (member.core.log.last_index, member.core.log.applied) == (20, 20)

    def test_snapshot_is_installed_once_across_leader_change(self) -> None:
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
    def test_every_kind_of_member_accepts_snapshot(self, conf: ConfState) -> None:
        member = SingleMember()
        member.deliver(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, conf))
        assert member.core.log.last_index == 20
        assert member.core.tracker.membership.conf_state() == conf

    def test_old_snapshot_is_ignored(self) -> None:
        member = SingleMember(terms=[1, 1, 1])
        member.deliver(Kind.HEARTBEAT, 2, 1, commit=3)
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.deliver(Kind.SNAPSHOT, 2, 1, snapshot=Snapshot(2, 1, conf))
        assert reply.index == 3
        assert member.log_terms() == [1, 1, 1]

    def test_snapshot_covered_by_log_only_commits(self) -> None:
        member = SingleMember(terms=[1, 1, 1, 1, 1])
        conf = member.core.tracker.membership.conf_state()
        (reply,) = member.deliver(Kind.SNAPSHOT, 2, 1, snapshot=Snapshot(4, 1, conf))
        assert (reply.index, [entry.index for entry in member.applied]) == (4, [1, 2, 3, 4])
        assert member.log_terms() == [1, 1, 1, 1, 1], "the entry behind it may be committed, too"

    def test_snapshot_without_this_member_is_rejected(self) -> None:
        member = SingleMember(voters=(1, 2, 3), terms=[1, 1])
        other = SingleMember(voters=(2, 3)).core.tracker.membership.conf_state()
        (reply,) = member.deliver(Kind.SNAPSHOT, 2, 3, snapshot=Snapshot(20, 2, other))
        assert reply.index == 0, "only committed entries are known to match the leader's"
        assert member.log_terms() == [1, 1]


class TestInvalidMessages:
    @pytest.mark.parametrize("kind", [Kind.HUP, Kind.BEAT, Kind.UNREACHABLE, Kind.STORAGE_APPENDED])
    def test_local_message_from_peer_is_dropped(self, kind: Kind) -> None:
        member = SingleMember()
        assert not member.core.step(Message(kind, 1, 2, 0, index=5))
        assert not member.take()

    def test_replies_from_non_members_are_dropped(self) -> None:
        member = SingleMember()
        member.lead()
        assert not member.core.step(Message(Kind.APPEND_REPLY, 1, 9, 1, index=99))

    def test_a_commit_index_beyond_the_log_stops_the_member(self) -> None:
        with pytest.raises(Corrupt):
            SingleMember().deliver(Kind.HEARTBEAT, 2, 1, commit=5)

    def test_overwriting_committed_entries_stops_member(self) -> None:
        member = SingleMember(terms=[1, 1])
        member.deliver(Kind.HEARTBEAT, 2, 1, commit=2)
        member.deliver(Kind.APPEND, 3, 2, index=0, entries=[Entry(1, 2), Entry(2, 2), Entry(3, 2)])
        assert member.log_terms() == [1, 1]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"member_id": 0}, "member id"),
        ({"heartbeat_ticks": 0}, "heartbeat"),
        ({"election_ticks": 1}, "election timeout"),
        ({"max_inflight_messages": 0}, "append message"),
        ({"max_inflight_bytes": 1}, "max_inflight_bytes"),
        ({"lease_reads": True, "check_quorum": False}, "check_quorum"),
        ({"clock": lambda: 0}, "length of the lease"),
    ],
)
def test_inconsistent_settings_are_rejected(changes: dict[str, object], message: str) -> None:
    with pytest.raises(BadSetting, match=message):
        SingleMember(**changes)  # type: ignore[arg-type]


def test_a_commit_index_outside_the_log_is_found_at_start() -> None:
    with pytest.raises(Corrupt):
        SingleMember(terms=[1], hard_state=HardState(1, 0, 5))
