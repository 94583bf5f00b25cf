"""The simulation detects each deliberate bug."""

import pytest

from tests.sim.mutations import MUTATIONS, Mutation
from tests.sim.simulation import Outcome, run_seed

MAX_SEEDS = 200
pytestmark = pytest.mark.slow


def found(mutation: Mutation) -> Outcome | None:
    """The first history that exposes the bug, starting with its known seed."""
    for seed in (mutation.seed, *range(1, MAX_SEEDS)):
        with mutation.applied():
            outcome = run_seed(seed)
        if outcome.violation:
            return outcome
    return None


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_bug_is_found(mutation: Mutation) -> None:
    outcome = found(mutation)
    assert outcome is not None, f"not found: {mutation.text}"


def test_same_seed_passes_without_the_bug() -> None:
    for mutation in MUTATIONS[:5]:
        assert not run_seed(mutation.seed).violation


def test_enough_mutations_are_defined() -> None:
    assert len(MUTATIONS) >= 10
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS)
