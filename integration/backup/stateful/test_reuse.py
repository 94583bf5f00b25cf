"""A restore that leaves tables in place equals a copy. HYPOTHESIS_PROFILE=explore runs 30 seeds."""

import os
from functools import partial

import pytest

from integration.backup.stateful.oracle import Violation
from integration.backup.stateful.reuse import History
from integration.kit.faults.patches import patched
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.not_deployed("its servers are patched")

SEEDS = 30 if os.environ.get("HYPOTHESIS_PROFILE") == "explore" else 3
KEEPING = patched(COMMAND, "eager_keeping")


@pytest.mark.parametrize("seed", range(SEEDS))
def test_restore_in_place_equals_a_copy(start, run_seed, seed):
    ways = History(partial(start, command=KEEPING), run_seed + seed).play()
    print(f"seed {run_seed + seed}: {dict(ways)}")  # noqa: T201
    assert ways["all"]


def test_model_notices_a_restore_that_misses_concurrent_writes(start):
    with pytest.raises(Violation, match="has writes from before the restore ended"):
        History(partial(start, command=patched(KEEPING, "unchecked_reuse", "copied_restores")), 1).play()
