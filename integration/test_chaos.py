"""Concurrent clients and an administrator on three servers under faults: see `integration/chaos`."""

import pytest

from integration.chaos.runner import report, run_seed


@pytest.mark.timeout(3000)
def test_invariants_hold_under_concurrent_changes_and_faults(rng, tmp_path):
    history = run_seed(rng.randrange(1 << 32), tmp_path, rounds=2)
    assert not history.violations, report(history)
