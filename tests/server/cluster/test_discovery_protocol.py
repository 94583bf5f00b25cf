"""Exactly one cluster is founded, and only after all servers report that they know of none."""

import pytest
from msgspec.structs import replace

from rewinddb.server.cluster.discovery_protocol import (
    AcceptorState,
    Ballot,
    ClusterProposal,
    FoundingMember,
    PeerState,
    Propose,
    RequestAdmission,
    StartAsFounder,
    Wait,
    choose_proposal,
    default_name,
    next_step,
    normalize_peers,
)

NAMES = ("db1:29015", "db2:29015", "db3:29015")
BALLOT = Ballot(1, "a")
CLUSTER = ClusterProposal(
    "c", b"s", tuple(FoundingMember(one, f"db{at}", NAMES[at - 1]) for at, one in enumerate("abc", 1))
)


def peer_states(**changes):
    """Three servers without a cluster. `a={...}` changes the state of one; `a=None` makes it unresponsive."""
    found = {}
    for server_id, name in zip("abc", NAMES, strict=True):
        change = changes.get(server_id, {})
        found[name] = None if change is None else replace(PeerState(server_id, "", NAMES), **change)
    return found


def test_first_peer_proposes_once_all_respond():
    assert next_step("a", NAMES, peer_states()) == Propose(BALLOT)
    assert next_step("b", NAMES, peer_states()).reason.count("db1:29015") == 1


@pytest.mark.parametrize("silent", ["b", "c"])
def test_unresponsive_peer_blocks_founding(silent):
    step = next_step("a", NAMES, peer_states(**{silent: None}))
    assert isinstance(step, Wait) and f"db{'abc'.index(silent) + 1}" in step.reason


def test_founder_starts_only_after_all_accept():
    accepted = {"vote": AcceptorState(BALLOT, BALLOT, CLUSTER)}
    assert next_step("a", NAMES, peer_states(a=accepted, b=accepted)) == Propose(Ballot(2, "a"))
    assert next_step("a", NAMES, peer_states(a=accepted, b=accepted, c=accepted)) == StartAsFounder(CLUSTER)
    assert isinstance(next_step("a", NAMES, peer_states(a=accepted, b=accepted, c=None)), Wait)


def test_existing_cluster_is_joined():
    member = {"cluster_id": "c"}
    assert next_step("a", NAMES, peer_states(b=member, c=None)) == RequestAdmission(("db2:29015",))
    own = {"vote": AcceptorState(BALLOT, BALLOT, CLUSTER)}
    assert next_step("a", NAMES, peer_states(a=own, b=member, c=None)) == StartAsFounder(
        CLUSTER
    )  # it belongs to it already


def test_misconfiguration_names_the_peers():
    said = next_step("a", NAMES, peer_states(b={"cluster_id": "x"}, c={"cluster_id": "y"}))
    assert said.reason.endswith("db2:29015 to x, db3:29015 to y")
    assert ", ".join(NAMES) in next_step("z", NAMES, peer_states()).reason
    assert "db1:29015 and db2:29015" in next_step("a", NAMES, peer_states(b={"server_id": "a"})).reason
    assert "db3:29015" in next_step("a", NAMES, peer_states(c={"names": NAMES[:2]})).reason


def test_promise_excludes_earlier_ballots():
    vote = AcceptorState().promise(Ballot(2, "a"))
    assert vote.promise(Ballot(1, "z")) == vote == vote.accept(Ballot(1, "z"), CLUSTER)
    assert vote.accept(Ballot(2, "a"), CLUSTER) == AcceptorState(Ballot(2, "a"), Ballot(2, "a"), CLUSTER)
    assert (
        AcceptorState().accept(BALLOT, CLUSTER) == AcceptorState()
    )  # without a promise: it may have lost its disk since


def test_accepted_proposal_is_proposed_again():
    later = Ballot(2, "z")
    old = {"vote": AcceptorState(later, BALLOT, CLUSTER)}
    none = {"vote": AcceptorState(later)}
    assert choose_proposal(later, peer_states(a=none, b=old, c=none), "new", b"") == CLUSTER
    made = choose_proposal(later, peer_states(a=none, b={**none, "name": "db1"}, c=none), "new", b"")
    assert [(one.server_id, one.name) for one in made.members] == [("a", "db1"), ("b", "db1_2"), ("c", "db3")]


@pytest.mark.parametrize("other", [None, {}, {"cluster_id": "c"}, {"vote": AcceptorState(Ballot(3, "x"))}])
def test_proposal_needs_all_promises(other):
    promised = {"vote": AcceptorState(BALLOT)}
    assert choose_proposal(BALLOT, peer_states(a=promised, b=promised, c=other), "new", b"") is None


def test_peers_are_normalized():
    given = ["db1", "db2.example.org:1", "10.0.0.1", "::1", "[::1]", "[::1]:2"]
    expected = ("db1:9", "db2.example.org:1", "10.0.0.1:9", "[::1]:9", "[::1]:9", "[::1]:2")
    assert normalize_peers(given, 9) == expected
    assert [default_name("", one) for one in expected[:4]] == ["db1", "db2", "server", "server"]
    assert default_name("own", "db1:9") == "own"


def test_inconsistent_bootstrap_vault_blocks_founding():
    assert isinstance(next_step("a", NAMES, peer_states(b={"bootstraps": True})), Wait)


def test_empty_server_joins_the_successor_cluster():
    found = peer_states(b={"cluster_id": "old"}, c={"cluster_id": "new", "predecessor": "old"})
    assert next_step("a", NAMES, found) == RequestAdmission((NAMES[2],))
