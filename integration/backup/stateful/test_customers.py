"""Repairs with `where` and `tags` agree with a model. HYPOTHESIS_PROFILE=explore runs 30 seeds."""

import os
from collections import Counter
from contextlib import closing

import pytest

from integration.backup.stateful.customers import History
from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.vaults import add_vault
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.not_deployed("it kills its servers")

SEEDS = 30 if os.environ.get("HYPOTHESIS_PROFILE") == "explore" else 3


@pytest.mark.timeout(3600)
def test_repairs_of_customers_and_requests_agree_with_model(tmp_path, run_seed, monkeypatch):
    ways, hold = Counter(), tmp_path / "hold"
    monkeypatch.setenv("HELD_JOBS", str(hold))
    with closing(
        Cluster(tmp_path, commands=[patched(COMMAND, "held_jobs", "short_sweeps")], is_proxied=False)
    ) as cluster:
        cluster.grow(3)
        with cluster.leader().connect() as conn:
            add_vault(conn, f"file://{tmp_path}/vault")
        for seed in range(run_seed, run_seed + SEEDS):
            print(f"seed {seed}, after {dict(ways)}")  # noqa: T201
            ways += History(cluster, seed, hold).play()
    print(f"in all: {dict(ways)}")  # noqa: T201
    assert ways
