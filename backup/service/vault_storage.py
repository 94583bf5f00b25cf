"""Judges whether the storage of a vault protects the data."""

from typing import Final, NamedTuple

from rewinddb.server.host.disks import Lifetime, Storage

_ON_A_VOLUME: Final = "Mount a volume, and add a vault there or on remote storage."
_WARNINGS: Final = {
    Lifetime.CONTAINER: f"is in the container's own files, and will be deleted with the container. {_ON_A_VOLUME}",
    Lifetime.POD: f"is on an emptyDir volume, and will be deleted with the pod. {_ON_A_VOLUME}",
    Lifetime.SERVICE: (
        "is in the service's private temporary directory, and will be deleted when the service stops. "
        "Add a vault in /var/backups/rewinddb or on remote storage."
    ),
    Lifetime.MEMORY: (
        "is in memory, and will be lost when the machine or container stops. Add a vault on a disk or remote storage."
    ),
}


class Protection(NamedTuple):
    """The fields `storage` and `storage_warning` of a row of `vaults`."""

    storage: str | None = None
    warning: str | None = None


def judge_storage(name: str, vault: Storage, data: Storage) -> Protection:
    if not vault.disks:
        return Protection("remote")
    shares_disk = not set(vault.disks).isdisjoint(data.disks)
    if vault.lifetime in _WARNINGS and vault != data:  # on the same mount, the same-disk warning applies
        return Protection("data_disk" if shares_disk else "temporary", f"The vault {name} {_WARNINGS[vault.lifetime]}")
    if shares_disk:
        return Protection("data_disk")
    return Protection("local" if vault.lifetime is Lifetime.PERMANENT else None)
