"""Bootstrap creates exactly one cluster under any faults, and the simulation detects bugs in the protocol."""

import os
from typing import Any

import pytest

from rewinddb.server.cluster import discovery_search
from rewinddb.server.cluster.discovery_protocol import (
    AcceptorState,
    Ballot,
    ClusterProposal,
    FoundingMember,
    PeerStates,
    StartAsFounder,
    Wait,
    choose_proposal,
    default_name,
    next_step,
)
from tests.sim.founding import Founding, Process
from tests.sim.world import Violation

HISTORIES = 10 * int(os.environ.get("REWINDDB_SIM_SEEDS", "12"))
MAX_SEEDS = 1000


def history(seed: int) -> Founding:
    """Three or five servers, with few or many faults."""
    founding = Founding(seed, servers=5 if seed % 3 == 0 else 3)
    founding.run(faults=seed % 5 * 6)
    return founding


@pytest.mark.slow
def test_peers_form_one_cluster() -> None:
    ended = []
    for seed in range(HISTORIES):
        founding = history(seed)
        assert founding.is_one or founding.has_lost_majority, f"history({seed}):\n" + "\n".join(founding.world.lines)
        ended.append(founding.is_one)
    assert sum(ended) > 0.8 * len(ended)


def proposes_with_a_majority(ballot: Ballot, answers: PeerStates, *new: Any) -> ClusterProposal | None:
    """Ignores that unreachable servers may have a cluster."""
    there = {name: one for name, one in answers.items() if one is not None}
    return choose_proposal(ballot, there if len(there) * 2 > len(answers) else answers, *new)


def begins_with_a_majority(server_id: str, names: tuple[str, ...], standings: PeerStates) -> Any:
    """The same bug, from the first poll on."""
    there = {name: one for name, one in standings.items() if one is not None}
    is_enough = len(there) * 2 > len(names)
    step = next_step(server_id, tuple(there) if is_enough else names, there)
    return Wait("") if isinstance(step, Wait) else step


def begins_before_all_have_accepted(server_id: str, names: tuple[str, ...], standings: PeerStates) -> Any:
    own = next((one for one in standings.values() if one is not None and one.server_id == server_id), None)
    first = None if own is None else own.vote.accepted
    return (
        StartAsFounder(first)
        if first is not None and first.id_of(server_id)
        else next_step(server_id, names, standings)
    )


def forgets_what_was_accepted(ballot: Ballot, answers: PeerStates, cluster_id: str, secret: bytes) -> Any:
    if choose_proposal(ballot, answers, cluster_id, secret) is None:
        return None
    there = [(name, one) for name, one in sorted(answers.items()) if one is not None]
    return ClusterProposal(
        cluster_id, secret, tuple(FoundingMember(one.server_id, default_name("", at), at) for at, one in there)
    )


def does_not_write_its_vote(process: Process, vote: AcceptorState) -> None:
    pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first_seed", "places"),
    [
        (
            757,
            [
                (discovery_search, "next_step", begins_with_a_majority),
                (discovery_search, "choose_proposal", proposes_with_a_majority),
            ],
        ),
        (84, [(discovery_search, "next_step", begins_before_all_have_accepted)]),
        (13, [(discovery_search, "choose_proposal", forgets_what_was_accepted)]),
        (13, [(Process, "store_vote", does_not_write_its_vote)]),
    ],
    ids=lambda value: value[0][2].__name__ if isinstance(value, list) else "",
)
def test_protocol_bug_creates_two_clusters(
    monkeypatch: pytest.MonkeyPatch, first_seed: int, places: list[tuple[Any, str, Any]]
) -> None:
    """`first_seed` is known to expose the bug."""
    for place, name, value in places:
        monkeypatch.setattr(place, name, value)
    for seed in range(first_seed, first_seed + MAX_SEEDS):
        founding = Founding(seed)
        try:
            founding.run(faults=16)
        except Violation:
            return
    pytest.fail("no history shows it")
