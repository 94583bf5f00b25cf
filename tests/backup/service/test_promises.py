"""Which losses a policy or a hold covers. Entry N has the time of N seconds."""

import pytest

from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.service.promises import find_losses
from rewinddb.backup.vaults.format.vault_contents import record_expired_index
from rewinddb.backup.vaults.lifecycle.holds import hold, release
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy
from rewinddb.backup.vaults.planning.inventory import list_vault
from tests.backup.vault_kit import new_vault, no_progress, put_image, put_segment, segment_name


@pytest.fixture
def vault():
    vault = new_vault()
    for index in (2, 4):
        put_image(vault, index)
        put_segment(vault, index + 1, index + 2)
    return vault


def losses(vault, window_start_ms):
    found = find_losses(list_vault(vault), [], RetentionPolicy(window_days=1), DAY_MS + window_start_ms)
    return [one.image for one in found]


@pytest.mark.parametrize(("name", "image"), [("images/i2/t/0", "i2"), (segment_name(3, 4).name, "")])
def test_loss_counts_until_the_window_has_passed_it(vault, name, image):
    assert losses(vault, 3000) == []
    vault.delete(name)
    assert (losses(vault, 3000), losses(vault, 4000)) == ([image], [])


def test_log_that_expired_under_a_shorter_policy_is_not_lost(vault):
    vault.delete(segment_name(3, 4).name)
    record_expired_index(vault, 4)
    assert losses(vault, 3000) == []


def test_hold_reveals_its_lost_backup_without_a_server(vault):
    hold(vault, "i2")
    vault.delete_directory("images/i2")
    assert losses(vault, 5000) == ["i2"] and "i2 is missing" in verify(vault, "manifest", no_progress).problems[0]
    release(vault, "i2")
    assert losses(vault, 5000) == verify(vault, "manifest", no_progress).problems == []
