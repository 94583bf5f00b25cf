"""Concurrent clients and an administrator on three servers under faults: see `integration/consensus/chaos`."""

import pytest

from integration.consensus.chaos.runner import report, run_seed


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("is_aged", [False, True], ids=["new", "aged"])
def test_invariants_hold_under_concurrent_changes_and_faults(rng, tmp_path, is_aged):
    history = run_seed(2 * rng.randrange(1 << 31) + is_aged, tmp_path)
    assert not history.violations, report(history)
