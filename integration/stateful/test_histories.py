"""Random histories of commands agree with the model. HYPOTHESIS_PROFILE=explore runs more, with new seeds.

To minimize a failure: `python -m integration.stateful --seed SEED --histories 1 --shrink`.
"""

import os
import random

import pytest

from integration.stateful.rules.restart import RestartRules
from integration.stateful.rules.vaults import VaultRules
from integration.stateful.runner import Report, run_batch
from rewinddb.app.server_process import COMMAND

IS_EXPLORING = os.environ.get("HYPOTHESIS_PROFILE") == "explore"
BATCHES = 100 if IS_EXPLORING else 7
FIRST_SEED = random.randrange(1 << 32) if IS_EXPLORING else 1


@pytest.mark.parametrize("batch", range(BATCHES))
def test_server_agrees_with_model(batch):
    print(f"seed {FIRST_SEED + batch}")  # noqa: T201
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED + batch)
    assert report.passed


def test_server_agrees_with_model_across_restarts(monkeypatch):
    """Restarts are too rare for the few seeds above to include one."""
    monkeypatch.setattr(RestartRules, "share", 0.5)
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED)
    assert report.steps["restart"] or IS_EXPLORING


def test_constraints_agree_with_model():
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED, ("constraints", "restart"))
    assert report.passed


@pytest.mark.parametrize("batch", range(BATCHES if IS_EXPLORING else 1))
def test_erasure_follows_rows_through_copies(monkeypatch, batch):
    monkeypatch.setattr("integration.stateful.runner.BATCH", 9 if IS_EXPLORING else 5)
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED + batch, ("lineage",))
    assert report.steps["erase_with_lineage"] or IS_EXPLORING


def test_vaults_agree_with_model_across_compaction_and_its_crashes(monkeypatch):
    monkeypatch.setattr(VaultRules, "share", 1.0)
    monkeypatch.setattr("integration.stateful.runner.BATCH", 9 if IS_EXPLORING else 2)
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED, ("clients", "vaults", "compaction", "restart"))
    assert report.steps["compact"] or IS_EXPLORING


def test_vaults_agree_with_model_across_crashes_of_their_jobs(monkeypatch):
    monkeypatch.setattr(VaultRules, "share", 1.0)
    monkeypatch.setattr("integration.stateful.runner.BATCH", 9 if IS_EXPLORING else 2)
    report = Report()
    run_batch(COMMAND, report, FIRST_SEED, ("clients", "vaults", "interruptions"))
    assert report.steps["interrupt_jobs"] or IS_EXPLORING
