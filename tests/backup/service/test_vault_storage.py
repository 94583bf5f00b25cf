"""Which storage counts as protection, and what `status` then says."""

import pytest

from rewinddb.backup.service.vault_storage import judge_storage
from rewinddb.cli.members import vault_warnings
from rewinddb.server.host.disks import Lifetime, Storage

DISK, MEMORY = Storage(["sda"]), Storage(["/dev/shm"], Lifetime.MEMORY)


@pytest.mark.parametrize(
    ("vault", "data", "storage", "warning"),
    [
        (Storage([]), DISK, "remote", None),
        (Storage(["sdb"]), DISK, "local", None),
        (DISK, DISK, "data_disk", "same disk"),
        (MEMORY, MEMORY, "data_disk", "in memory"),
        (Storage(["/"], Lifetime.CONTAINER), Storage(["/"], Lifetime.CONTAINER), "data_disk", "same disk"),
        (MEMORY, DISK, "temporary", "in memory"),
        (Storage(["/"], Lifetime.CONTAINER), DISK, "temporary", "deleted with the container"),
        (Storage(["sdb"], Lifetime.POD), DISK, "temporary", "deleted with the pod"),
        (Storage(["sda"], Lifetime.SERVICE), DISK, "data_disk", "deleted when the service stops"),
        (Storage(["/host"], Lifetime.UNKNOWN), DISK, None, "unknown"),
    ],
)
def test_only_lasting_storage_off_the_disk_has_no_warning(vault, data, storage, warning):
    protection = judge_storage("main", vault, data)
    assert protection.storage == storage
    row = {"name": "main", "state": "ok", "storage": protection.storage, "storage_warning": protection.warning}
    assert [warning in line for line in vault_warnings([row])] == [True] * bool(warning) + [False] * bool(
        protection.warning
    )
    assert ("No vault protects" in str(list(vault_warnings([row])))) == bool(protection.warning)
    beside_a_good_one = list(
        vault_warnings([row, {"name": "far", "state": "ok", "storage": "remote", "storage_warning": None}])
    )
    assert beside_a_good_one == [protection.warning] * bool(protection.warning)
