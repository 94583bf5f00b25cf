"""Random histories of commands agree with the model. HYPOTHESIS_PROFILE=explore runs more, with new seeds.

To minimize a failure: `python -m integration.backup.stateful --seed SEED --histories 1 --shrink`.
"""

import os

import pytest

from integration.backup.stateful.oracle import Violation
from integration.backup.stateful.runner import (
    BESIDE_CONSTRAINTS,
    DEFAULT_GROUPS,
    GROUPS,
    WITH_KEEPING,
    Report,
    run_batch,
)
from integration.backup.stateful.server import JobFailed
from integration.backup.stateful.tour import run_tour
from integration.kit.faults.patches import patched
from rewinddb.app.server_process import COMMAND

IS_EXPLORING = os.environ.get("HYPOTHESIS_PROFILE") == "explore"
BATCHES = 100 if IS_EXPLORING else 7
CASTS = {
    "general": ([name for name in DEFAULT_GROUPS if name not in ("constraints", "aging", "standby")], ()),
    "aging": (["aging", "subscriber", "erasure"], ("clients",)),
    "constraints": (["constraints"], BESIDE_CONSTRAINTS),
    "aged constraints": (["constraints"], ("trim_log", "branches", "vaults", "erasure")),
    "standby": (["standby"], ("clients", "vaults", "restore", "erasure")),
    "aged standby": (["standby"], ("clients", "aging", "erasure")),
    "keeping": (["keeping"], ("clients", "undo", "time_travel")),
    "lineage": (["lineage"], ()),
    "purges": (["purges"], ("clients",)),
    "compaction": (["compaction"], ("clients", "vaults", "restart")),
    "interruptions": (["interruptions"], ("clients", "vaults")),
}
"""The groups whose rules must all run, and those that run with them."""


@pytest.fixture
def first_seed(run_seed):
    """Odd, since odd seeds run on an aged server."""
    return run_seed | 1


@pytest.mark.parametrize("batch", range(BATCHES))
def test_server_agrees_with_model(batch, first_seed):
    print(f"seed {first_seed + batch}")  # noqa: T201
    report = Report()
    run_batch(COMMAND, report, first_seed + batch)
    assert report.passed


@pytest.mark.parametrize("cast", CASTS)
def test_every_rule_runs_and_agrees_with_model(cast, first_seed):
    assert run_tour(COMMAND, Report(), first_seed, *CASTS[cast]) == []


@pytest.mark.parametrize("batch", range(BATCHES if IS_EXPLORING else 2))
def test_kept_tables_agree_with_model(batch, first_seed):
    report = Report()
    run_batch(COMMAND, report, first_seed + batch, WITH_KEEPING)
    assert report.passed


@pytest.mark.parametrize("fault", ["forgotten_kept_tables", "unerased_kept_tables"])
def test_model_notices_a_backup_that_mishandles_kept_tables(fault):
    report = Report()
    with pytest.raises((Violation, JobFailed), match=r"backup-incomplete|its rows are older than the backup"):
        run_batch(patched(COMMAND, fault), report, 2, ("back_up_between_drop_and_undrop",))
    assert "restore" in report.failures[0].transcript[-1]


def test_every_group_is_in_a_cast():
    assert {name for groups, _ in CASTS.values() for name in groups} == GROUPS.keys()


def test_constraints_agree_with_model(first_seed):
    report = Report()
    run_batch(COMMAND, report, first_seed, ("constraints", "restart"))
    assert report.passed


@pytest.mark.parametrize("batch", range(BATCHES if IS_EXPLORING else 1))
def test_erasure_follows_rows_through_copies(monkeypatch, batch, first_seed):
    monkeypatch.setattr("integration.backup.stateful.runner.BATCH", 9 if IS_EXPLORING else 5)
    report = Report()
    run_batch(COMMAND, report, first_seed + batch, ("lineage",))
    assert report.passed
    assert report.steps["erase_with_lineage"] or first_seed + batch != 1
