"""A short run of the randomized cutover test; `python -m integration.migration.cutover_faults` runs more seeds."""

import pytest

from integration.migration.cutover_faults import run_seeds


@pytest.mark.parametrize("offsets", [range(1), range(1, 4)], ids=["first seed", "later seeds"])
def test_invariants_hold_under_random_faults(tmp_path, rng, offsets):
    first = rng.randrange(1 << 30)
    world = run_seeds(tmp_path, [first + offset for offset in offsets], servers=1)
    assert world.counts["acknowledged writes"] > 0
