"""Member documents, and the reconciliation of the Raft configuration with them."""

from copy import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.consensus.confchange import restore
from rewinddb.consensus.messages import ChangeKind, ConfState, MemberChange
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind
from rewinddb.server.cluster.members import (
    CAUGHT_UP_ENTRIES,
    LEARNER,
    REMOVED,
    VOTER,
    FollowerProgress,
    Member,
    choose_successor,
    delete_foreign_members,
    must_step_down,
    next_conf_changes,
    next_member_id,
    read_member_documents,
    removal_refusal,
    role_of,
    split_address,
    unique_name,
    with_reported_fields,
)


def member(member_id, wanted=VOTER, **more):
    return Member(member_id, "c", f"server-{member_id}", f"s{member_id}", f"host:{member_id}", wanted, **more)


def group(*members):
    return {one.member_id: one for one in members}


NEAR = FollowerProgress(10_000, is_active=True)
FAR = FollowerProgress(10_000 - CAUGHT_UP_ENTRIES - 1, is_active=True)
SILENT = FollowerProgress(10_000, is_active=False)


def test_new_member_is_promoted_once_caught_up():
    members = group(member(1), member(2))
    conf = ConfState(voters=(1,))
    assert next_conf_changes(members, conf, {}, 10_000, 1) == [MemberChange(ChangeKind.ADD_LEARNER, 2)]
    conf = ConfState(voters=(1,), learners=(2,))
    assert next_conf_changes(members, conf, {2: FAR}, 10_000, 1) == []
    assert next_conf_changes(members, conf, {2: SILENT}, 10_000, 1) == []
    assert next_conf_changes(members, conf, {2: NEAR}, 10_000, 1) == [MemberChange(ChangeKind.ADD_VOTER, 2)]


def test_learner_is_never_promoted():
    members = group(member(1), member(2, LEARNER))
    assert next_conf_changes(members, ConfState(voters=(1,), learners=(2,)), {2: NEAR}, 10_000, 1) == []
    assert next_conf_changes(members, ConfState(voters=(1, 2)), {2: NEAR}, 10_000, 1) == [
        MemberChange(ChangeKind.ADD_LEARNER, 2)
    ]


def test_removal_and_promotion_form_one_change():
    members = group(member(1), member(2), member(3, REMOVED), member(4))
    conf = ConfState(voters=(1, 2, 3), learners=(4,))
    changes = next_conf_changes(members, conf, {2: NEAR, 4: NEAR}, 10_000, 1)
    assert changes == [MemberChange(ChangeKind.REMOVE, 3), MemberChange(ChangeKind.ADD_VOTER, 4)]


def test_leader_steps_down_instead_of_removing_itself():
    members = group(member(1, REMOVED), member(2), member(3))
    conf = ConfState(voters=(1, 2, 3))
    assert next_conf_changes(members, conf, {2: NEAR, 3: NEAR}, 10_000, 1) == []
    assert must_step_down(members, conf, 1)
    assert not must_step_down(members, conf, 2)
    assert next_conf_changes(members, conf, {1: NEAR, 3: NEAR}, 10_000, 2) == [MemberChange(ChangeKind.REMOVE, 1)]


def test_no_change_during_joint_configuration():
    members = group(member(1), member(2))
    assert next_conf_changes(members, ConfState(voters=(1,), voters_outgoing=(1, 3)), {}, 10_000, 1) == []


@given(
    st.dictionaries(st.integers(2, 7), st.sampled_from([VOTER, LEARNER, REMOVED]), max_size=6),
    st.sets(st.integers(2, 7)),
    st.sets(st.integers(2, 7)),
)
def test_configuration_converges_to_the_documents(wanted, voters, learners):
    members = group(member(1), *(member(member_id, role) for member_id, role in wanted.items()))
    conf = ConfState(voters=tuple(sorted({1, *voters})), learners=tuple(sorted(learners - voters)))
    known = {*wanted, 1}
    for _ in range(4):
        changes = next_conf_changes(members, conf, dict.fromkeys(range(1, 8), NEAR), 10_000, 1)
        if not changes:
            break
        conf = after(conf, changes)
    assert not changes
    for member_id in known:
        expected = {VOTER: VOTER, LEARNER: LEARNER, REMOVED: ""}[members[member_id].wanted]
        assert role_of(member_id, conf) == expected
    for member_id in (voters | learners) - known:
        assert role_of(member_id, conf)


def after(conf, changes):
    """Applies changes by Raft's own rules."""
    from rewinddb.consensus.confchange import enter_joint, leave_joint, simple
    from rewinddb.consensus.tracker import Tracker

    tracker = Tracker(1, 1)
    tracker.membership, tracker.progress = restore(tracker, 1, conf)
    if len(changes) == 1:
        tracker.membership, tracker.progress = simple(tracker, 1, tuple(changes))
    else:
        tracker.membership, tracker.progress = enter_joint(tracker, 1, tuple(changes), auto_leave=True)
        tracker.membership, tracker.progress = leave_joint(tracker, 1)
    return tracker.membership.conf_state()


def test_member_ids_are_never_reused():
    members = group(member(1), member(2), member(3, REMOVED))
    assert next_member_id(members, ConfState(voters=(1, 2))) == 4
    assert next_member_id({}, ConfState(voters=(1,), learners=(6,))) == 7


def test_documents_of_another_cluster_are_ignored():
    catalog = Catalog()
    mine = member(2, features=("a",), version="1", joined_ms=5, about={"pid": 1})
    catalog.apply(mine.effect())
    catalog.apply(replace(member(1), cluster_id="other").effect())
    assert read_member_documents(catalog, "c") == {2: mine}
    for effect in delete_foreign_members(catalog, "c"):
        catalog.apply(effect)
    assert set(catalog.documents("members")) == {"2"}


def test_name_comes_from_server_config():
    catalog = Catalog()
    for effect in (member(1).effect(), member(2).effect()):
        catalog.apply(effect)
    renamed = {"name": "gamma", "tags": ["default"], "cache_size_mb": "auto"}
    catalog.apply((int(Kind.PUT_SYSTEM), "servers", "server-2", renamed))
    assert [one.name for one in read_member_documents(catalog, "c").values()] == ["s1", "gamma"]
    assert unique_name("gamma", read_member_documents(catalog, "c").values(), 3) == "gamma_3"


def test_unknown_fields_are_ignored():
    catalog = Catalog()
    kind, collection, key, document = member(2).effect()
    catalog.apply((kind, collection, key, {**document, "from the future": 1}))
    assert read_member_documents(catalog, "c")[2] == member(2)


def test_removal_needs_a_remaining_quorum():
    conf = ConfState(voters=(1, 2, 3))
    assert removal_refusal(member(3), conf, [1, 2]) == ""
    assert "1 of the 2" in removal_refusal(member(3), conf, [1, 3])
    assert removal_refusal(member(1), ConfState(voters=(1,)), [1])
    assert removal_refusal(member(4), ConfState(voters=(1, 2), learners=(4,)), [1]) == ""


def test_successor_is_the_healthy_voter_with_the_longest_log():
    conf = ConfState(voters=(1, 2, 3, 4), learners=(5,))
    reach = {
        2: FollowerProgress(10, is_active=True),
        3: FollowerProgress(20, is_active=True),
        4: FollowerProgress(90, is_active=False),
        5: FollowerProgress(99, is_active=True),
    }
    assert choose_successor(conf, reach, [], 1) == 3
    assert choose_successor(conf, reach, [3], 1) == 2
    assert choose_successor(conf, reach, [2, 3], 1) is None


def test_duplicate_name_gets_the_member_id():
    members = [member(1), member(2, REMOVED)]
    assert unique_name("s1", members, 3) == "s1_3"
    assert unique_name("s2", members, 3) == "s2"
    assert unique_name("s1", members, 1) == "s1"


def test_member_can_update_only_reported_fields():
    reported = {"address": "new:1", "features": ["x"], "about": {"pid": 2}, "server_id": "stolen", "wanted": "removed"}
    fresh = with_reported_fields(member(2, version="1"), reported)
    assert fresh == replace(member(2, version="1"), address="new:1", features=("x",), about={"pid": 2})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a.b:1", ("a.b", 1)),
        ("[::1]:29015", ("::1", 29015)),
        ("::1:5", None),
        ("a:0", None),
        ("a:65536", None),
        ("a", None),
        (":5", None),
        ("a:x", None),
    ],
)
def test_split_address(text, expected):
    assert split_address(text) == expected
