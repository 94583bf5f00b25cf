"""The worker that checks a declared vault without writing to it, so that a refused vault never gets a row."""

from __future__ import annotations

from pathlib import Path

from rewinddb.backup.vault_requests import VaultRequest
from rewinddb.backup.vaults.format.access import open_vault
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import check_keys
from rewinddb.backup.vaults.planning.successors import base_url, find_own_location, nested_locations, read_lineage
from rewinddb.server.jobs.pipe import SimplePipe


class FindOtherOwner(VaultRequest[str], tag="find_other_owner", frozen=True, kw_only=True):
    """Returns the ID of the cluster to which a vault belongs, or "" if the cluster `cluster_id` may add it."""

    cluster_id: str
    claim: NewestClaim | None


def find_other_owner(request: FindOtherOwner, pipe: SimplePipe) -> str:
    _check_mounted(request.vault.access.url)
    vault = open_vault(request.vault.access, is_patient=False)
    if find_own_location(vault, request.cluster_id, request.claim) and not _is_copy(vault, request.cluster_id):
        return ""
    label = vault.label()
    if label is None and vault.url.rstrip("/") == base_url(vault.url):  # the first cluster's files may have expired
        label = next(filter(None, (vault.at(url).label() for url in nested_locations(vault.url, vault.at))), None)
    if label is not None and label["cluster_id"] != request.cluster_id:
        return str(label["cluster_id"])
    check_keys(vault)
    return ""


def _check_mounted(url: str) -> None:
    """Raises VaultUnavailable if creating a vault's directory might put it on an empty mount point.

    Nobody watches a server that adds a declared vault, and it may start before its volumes are mounted.
    """
    if (directory := local_directory(url)) is None:
        return
    path, hint = Path(directory), "Mount its volume, or create the directory for the server's OS user."
    try:
        if path.exists() or path.parent.is_mount() or (path.parent.is_dir() and any(path.parent.iterdir())):
            return
    except OSError as error:
        raise VaultUnavailable(f"The directory {path} cannot be checked: {error}.", hint) from error
    raise VaultUnavailable(f"The directory {path} is not created, because {path.parent} is missing or empty.", hint)


def _is_copy(vault: Vault, cluster_id: str) -> bool:
    """Whether a cluster has a location in the vault, but is not the one to which the vault's URL leads."""
    lineage = read_lineage(vault.url, vault.at)
    own = lineage.named(cluster_id)
    return own is not None and lineage.recovery_url(own) != lineage.url
