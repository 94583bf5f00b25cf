"""The workers that check the vaults of a settings file without writing to them."""

from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.restore.latest_state import cluster_to_recover, plan_latest
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access
from rewinddb.backup.vault_requests import VaultRequest
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import check_keys, list_segments
from rewinddb.backup.vaults.planning.lineage import Lineage, describe_misdirection
from rewinddb.backup.vaults.planning.successors import (
    base_url,
    find_own_location,
    is_successor_location,
    nested_locations,
    read_lineage,
)
from rewinddb.conf.settings import Bootstrap
from rewinddb.model.errors import RewindError
from rewinddb.model.succession import Succession
from rewinddb.operating_system.paths import exists, is_dir
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe

CHECK_TIMEOUT_S: Final = 60.0


class TryBootstrap(SimpleRequest[str], tag="try_bootstrap", frozen=True, kw_only=True):
    """Returns why the settings would not recover the cluster that archives into `vaults`, or ""."""

    settings: Bootstrap
    declared: list[VaultAccess]
    succession: Succession
    vaults: list[VaultAccess]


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


def try_bootstrap(request: TryBootstrap, pipe: SimplePipe) -> str:
    warnings: list[str] = []
    try:
        return _find_obstacle(request, bootstrap_access(request.settings, request.declared, warnings.append))
    except RewindError as error:
        return " ".join([error.message, *warnings])


def _find_obstacle(request: TryBootstrap, access: VaultAccess) -> str:
    """Takes the steps of a recovery up to its plan."""
    is_used = any(base_url(one.url) == base_url(access.url) for one in request.vaults)
    archived_index = 0 if is_used else min(map(_last_index, request.vaults))  # first, since the log keeps growing
    vault, choice = open_vault(access, is_patient=False), request.settings.cluster
    lineage = read_lineage(access.url, vault.at)
    if not is_used and not any(one.is_restorable for one in lineage.archives):
        return "It holds no backup."
    if not is_used and _is_of_original(request, lineage):
        return ""
    if (own := lineage.named(request.succession.cluster_id)) is None:
        return "It does not hold this cluster."
    if own.last_index < archived_index:
        return f"It ends at log index {own.last_index}, and the cluster does not archive there."
    check_keys(location := vault.at(own.url))
    for used in (one for one in request.vaults if one.is_encrypted and base_url(one.url) == base_url(access.url)):
        key_id, _ = open_vault(used, is_patient=False).keyring.current()  # a new key may not have been used yet
        if vault.keyring.find(key_id) is None:
            return f"The cluster encrypts it with key {key_id.hex()}, which is not in the keyring of these settings."
    if own.is_restorable and own.has_data:  # a missing backup has its own issue, as do rivals
        is_chosen = choice or access.url.rstrip("/") != lineage.url
        if is_chosen and (found := cluster_to_recover(lineage, access.url, choice)) and found != own:
            return describe_misdirection(access.url, found, own) + (" Remove bootstrap.cluster." if choice else "")
        plan_latest(location)
    return ""


def _last_index(access: VaultAccess) -> int:
    try:
        return max((one.last_index for one in list_segments(open_vault(access, is_patient=False))), default=0)
    except RewindError:  # that vault has its own issue
        return 0


def _is_of_original(request: TryBootstrap, lineage: Lineage) -> bool:
    """Whether a vault belongs to another cluster, of which this one may be a copy with a vault of its own."""
    state, own = request.succession, lineage.named(request.succession.cluster_id)
    was_current = own is not None and (own.url == lineage.url or lineage.is_claimed(own))
    if was_current or all(is_successor_location(one.url) for one in request.vaults):
        return False
    is_declared = any(base_url(one.url) == lineage.url for one in request.declared)
    return not is_declared or lineage.knows(state.family)


def _check_mounted(url: str) -> None:
    """Raises VaultUnavailable if creating a vault's directory might put it on an empty mount point.

    Nobody watches a server that adds a declared vault, and it may start before its volumes are mounted.
    """
    if (directory := local_directory(url)) is None:
        return
    path, hint = Path(directory), "Mount its volume, or create the directory for the server's OS user."
    try:
        if exists(path) or path.parent.is_mount() or (is_dir(path.parent) and any(path.parent.iterdir())):
            return
    except OSError as error:
        raise VaultUnavailable(f"The directory {path} cannot be checked: {error}.", hint) from error
    raise VaultUnavailable(f"The directory {path} is not created, because {path.parent} is missing or empty.", hint)


def _is_copy(vault: Vault, cluster_id: str) -> bool:
    """Whether a cluster has a location in the vault, but is not the one to which the vault's URL leads."""
    lineage = read_lineage(vault.url, vault.at)
    own = lineage.named(cluster_id)
    return own is not None and lineage.recovery_url(own) != lineage.url
