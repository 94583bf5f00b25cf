"""Each pair of vault jobs runs beside the archiver and a writer. A test's name replays its order of store calls.

Both jobs succeed or are refused for a true reason, no false alarm appears, and every vault restores the model.
"""

import os
from itertools import combinations_with_replacement

import pytest

from tests.backup.races.job_pairs import race
from tests.backup.races.racing_server import JOBS, READERS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120, method="thread")]

SEEDS = range(*map(int, os.environ.get("RACE_SEEDS", "0:1").split(":")))
PAIRS = [pair for pair in combinations_with_replacement(JOBS, 2) if not READERS.keys() >= set(pair)]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_pair(tmp_path_factory, first, second, seed):
    race(tmp_path_factory.mktemp(f"{first}-{second}-{seed}-"), first, second, seed)


def test_seed_determines_the_order(tmp_path):
    one, same, other = (race(tmp_path / str(at), "backup", "purge", seed) for at, seed in enumerate((0, 0, 1)))
    assert one == same != other
