"""The race tests can fail: they find each of three known races when its safeguard is removed."""

from contextlib import nullcontext

import pytest

from rewinddb.backup.recovery.reading import restore_plan
from rewinddb.backup.service import history_reader
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.vaults.archiving import lease_tokens
from rewinddb.backup.vaults.format import writable
from rewinddb.model.errors import ReqlError, RewindError
from tests.backup.races.job_pairs import race

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # one test runs up to MAX_SEEDS races

MAX_SEEDS = 200


def forget_previous_token(patch):
    """A job no longer recognizes its server's lease while the archiver acquires the next one."""
    records = lease_tokens._records
    patch.setattr(lease_tokens, "_records", lambda *key: [(token, "") for token, _ in records(*key)])


def claim_without_lock(patch):
    """The archiver and a backup may each write a label into a new vault."""
    patch.setattr(writable, "locked_directory", nullcontext)


def ignore_deleted_checkpoints(patch):
    """A reader neither waits for a purge to replace the checkpoints, nor retries if it has deleted them."""
    patch.setattr(CheckpointManager, "is_deleting", False)
    patch.setattr(history_reader.HistoryReader, "is_stale", lambda self, source: False)
    patch.setattr(restore_plan, "HISTORY_DELETED", restore_plan.HISTORY_DELETED - {"CheckpointDeleted"})


@pytest.mark.parametrize(
    ("remove_safeguard", "pair", "first_seed", "symptom"),
    [
        (forget_previous_token, ("backup", "change_vault"), 67, "backup failed: in vault main: Another server"),
        (claim_without_lock, ("new_vault", "new_vault"), 4, "Another server"),
        (ignore_deleted_checkpoints, ("purge", "restore"), 4, "this server could not be used"),
    ],
)
def test_known_race_is_found(tmp_path, remove_safeguard, pair, first_seed, symptom):
    """`first_seed` is known to expose the race."""

    def shows_symptom(seed):
        try:
            race(tmp_path / str(seed), *pair, seed)
        except (AssertionError, ReqlError, RewindError) as error:
            return symptom in str(error)
        return False

    with pytest.MonkeyPatch.context() as patch:
        remove_safeguard(patch)
        seed = next(filter(shows_symptom, range(first_seed, first_seed + MAX_SEEDS)), None)
    assert seed is not None
    race(tmp_path / "with the safeguard", *pair, seed)
