"""A short run of the randomized cutover test; `python -m integration.cutover_faults` runs more seeds."""

from integration.cutover_faults import run_seeds


def test_invariants_hold_under_random_faults(tmp_path, rng):
    first = rng.randrange(1 << 30)
    world = run_seeds(tmp_path, range(first, first + 4), servers=1)
    assert world.counts["acknowledged writes"] > 0
