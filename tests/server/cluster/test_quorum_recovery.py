"""With `--as-new-cluster` on all servers, exactly one survivor founds a cluster, and only if the majority is lost."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from rewinddb.consensus.messages import ConfState
from rewinddb.server.cluster.discovery_protocol import PeerState, ReplicaState, Wait
from rewinddb.server.cluster.quorum_recovery import FoundNewCluster, JoinNewCluster, ResumeMembership, recovery_step

NAMES = ("a", "b", "c", "d", "e")
CONF = ConfState(voters=(1, 2, 3, 4, 5))


def survivor(name, raft_term=1, last_index=10, is_recovering=True, has_leader=False):
    replica = ReplicaState(NAMES.index(name) + 1, raft_term, last_index, has_leader, is_recovering)
    return PeerState(name, "", NAMES, "old", replica=replica)


def empty(name):
    return PeerState(f"new {name}", "", NAMES)


def step(own=None, has_waited=False, is_flag_new=True, conf=CONF, **others):
    """Returns the step of server `a`. Omitted servers have empty disks; None is an unresponsive one."""
    own = own or survivor("a")
    seen = {name: others.get(name, empty(name)) for name in NAMES} | {"a": own}
    return recovery_step(own, conf, {name: one for name, one in seen.items() if one}, has_waited, is_flag_new)


@given(
    st.dictionaries(st.sampled_from(NAMES), st.tuples(st.integers(1, 2), st.integers(1, 3)), min_size=1), st.booleans()
)
def test_survivors_agree_on_one_founder(logs, is_flag_new):
    seen = {name: survivor(name, *logs[name]) if name in logs else empty(name) for name in NAMES}
    steps = {name: recovery_step(seen[name], CONF, seen, has_waited=False, is_flag_new=is_flag_new) for name in logs}
    if len(logs) >= 3:
        assert {type(one) for one in steps.values()} == {ResumeMembership}
    else:
        [founder] = [name for name, one in steps.items() if not isinstance(one, Wait)]
        assert steps[founder] == FoundNewCluster() and logs[founder] == max(logs.values())


def test_unresponsive_servers_are_lost_only_after_timeout_and_new_flag():
    assert isinstance(step(b=None), Wait)
    assert step(b=None, has_waited=True) == FoundNewCluster()
    assert isinstance(step(b=None, has_waited=True, is_flag_new=False), ResumeMembership)


def test_running_cluster_is_resumed():
    assert isinstance(step(b=survivor("b", is_recovering=False, has_leader=True), c=None), ResumeMembership)
    assert isinstance(step(b=replace(survivor("b"), replica=None), c=None), ResumeMembership)  # an earlier version
    assert isinstance(step(b=survivor("b"), c=survivor("c"), d=None), ResumeMembership)


def test_newer_log_without_the_flag_is_not_discarded():
    assert isinstance(step(b=survivor("b", 1, 11, is_recovering=False), has_waited=True), Wait)
    assert step(b=survivor("b", 1, 10, is_recovering=False)) == FoundNewCluster()


def test_late_survivor_joins_only_the_successor():
    successor = PeerState("x", "", NAMES, "new", predecessor="old")
    assert step(b=successor) == JoinNewCluster("b")
    assert step(b=successor, c=survivor("c"), d=survivor("d")) == JoinNewCluster("b")
    assert isinstance(step(b=successor, c=survivor("c", has_leader=True)), ResumeMembership)
    assert isinstance(step(b=replace(successor, predecessor="")), ResumeMembership)


def test_learners_do_not_count_toward_quorum():
    conf = ConfState(voters=(1, 4, 5), learners=(2, 3))
    assert step(survivor("a", 2), conf=conf, b=survivor("b"), c=survivor("c")) == FoundNewCluster()
