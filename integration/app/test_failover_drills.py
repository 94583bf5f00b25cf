"""Seeded failovers of real clusters: see `integration/app/failover`. FAILOVER_SEEDS=1:51 selects more seeds."""

import os

import pytest

from integration.app.failover.drill import Drill
from integration.app.failover.file_drill import FileDrill
from rewinddb.backup.vaults.planning.lineage import Lineage

SEEDS = range(*map(int, os.environ.get("FAILOVER_SEEDS", "1:2").split(":")))


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_one_cluster_stays_writable_and_restorable(tmp_path, seed, pytestconfig):
    with Drill(tmp_path, seed + (pytestconfig.getoption("--seed") or 1) - 1) as drill:
        drill.set_up(is_aged=seed % 25 == 1)
        drill.run(handovers=2 if seed % 5 == 1 else 1)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_recovery_from_the_file_loses_nothing_silently(tmp_path, seed, pytestconfig, record_property):
    seed += (pytestconfig.getoption("--seed") or 1) - 1
    with FileDrill(tmp_path, seed) as drill:
        drill.set_up(is_aged=False)
        drill.run_with_file(seed)
    record_property("events", ", ".join(drill.events))


@pytest.mark.extended
@pytest.mark.no_recovery_check("its servers have a deliberate flaw, and it ends while two clusters compete for a vault")
@pytest.mark.parametrize(
    ("flaw", "event", "violation"),
    [
        ("fence", "fail_over", "has accepted a write"),
        ("bid", "compete", "both standbys were promoted"),
        ("erasure", "run_staging", "a copy has changed production"),
        ("drill", "run_staging", "pass, but a bootstrap gives"),
    ],
)
def test_drill_notices_a_flaw(tmp_path, monkeypatch, flaw, event, violation):
    def all_descendants(lineage, archive, successors=()):
        return [one for one in lineage.archives if archive in lineage.predecessors(one)]

    if flaw == "erasure":  # the bootstrap runs in this process
        monkeypatch.setattr(Lineage, "erasing", all_descendants)
    with Drill(tmp_path, 0, flaw) as drill:
        drill.set_up(is_aged=False)
        with pytest.raises(AssertionError, match=violation):
            drill.happen(event)
