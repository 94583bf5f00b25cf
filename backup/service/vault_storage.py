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


def describe_lifetime(name: str, vault: Storage) -> str:
    """Says when the storage of a vault will be deleted, or returns "" if it lasts."""
    return f"The vault {name} {_WARNINGS[vault.lifetime]}" if vault.lifetime in _WARNINGS else ""


def judge_storage(name: str, vault: Storage, data: Storage) -> Protection:
    if not vault.disks:
        return Protection("remote")
    shares_disk = not set(vault.disks).isdisjoint(data.disks)
    # A container's or a pod's files survive a restart. If the data is there too, the same-disk warning applies.
    is_beside_data = vault == data and vault.lifetime in (Lifetime.CONTAINER, Lifetime.POD)
    if vault.lifetime in _WARNINGS and not is_beside_data:
        return Protection("data_disk" if shares_disk else "temporary", describe_lifetime(name, vault))
    if shares_disk:
        return Protection("data_disk")
    return Protection("local" if vault.lifetime is Lifetime.PERMANENT else None)
