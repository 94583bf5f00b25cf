"""The simulation detects each deliberate bug."""

import pytest

from tests.sim.mutations import MUTATIONS, Mutation
from tests.sim.simulation import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_bug_is_found(mutation: Mutation) -> None:
    with mutation.applied():
        outcome = run_seed(mutation.seed)
    assert outcome.violation, (
        f"Seed {mutation.seed} no longer shows that {mutation.text}. Put a seed that fails in "
        f"`python -m tests.sim --bug {mutation.name} --seeds 300` into FOUND_BY."
    )


def test_same_seed_passes_without_the_bug() -> None:
    for mutation in MUTATIONS[:5]:
        assert not run_seed(mutation.seed).violation


def test_enough_mutations_are_defined() -> None:
    assert len(MUTATIONS) >= 10
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS)
