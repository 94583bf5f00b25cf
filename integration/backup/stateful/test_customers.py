"""Repairs with `where` and `tags` agree with a model. HYPOTHESIS_PROFILE=explore runs 30 seeds."""

import os
from collections import Counter
from contextlib import closing

import pytest

from integration.backup.stateful.customers import History
from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault

pytestmark = pytest.mark.not_deployed("it kills its servers")

SEEDS = 30 if os.environ.get("HYPOTHESIS_PROFILE") == "explore" else 3


def test_repairs_of_customers_and_requests_agree_with_model(tmp_path, run_seed):
    ways = Counter()
    with closing(Cluster(tmp_path, is_proxied=False)) as cluster:
        cluster.grow(3)
        with cluster.leader().connect() as conn:
            add_vault(conn, f"file://{tmp_path}/vault")
        for seed in range(run_seed, run_seed + SEEDS):
            print(f"seed {seed}, after {dict(ways)}")  # noqa: T201
            ways += History(cluster, seed).play()
    assert ways
