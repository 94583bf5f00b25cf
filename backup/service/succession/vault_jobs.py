"""The workers that read and write a family's claims, and that look for its other clusters."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from msgspec import Struct

from rewinddb.backup.vault_requests import VaultRequest
from rewinddb.backup.vaults.archiving.claiming import ClaimSite, win_claim
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef, open_vault
from rewinddb.backup.vaults.format.claims import (
    Claim,
    ClaimName,
    NewestClaim,
    list_claims,
    newest_name,
    read_claim,
)
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.relatives import Relative, find_relatives
from rewinddb.backup.vaults.planning.successors import base_url, list_cluster_archives, nested_locations
from rewinddb.model.succession import Succession
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe


class ReadClaim(VaultRequest[NewestClaim | None], tag="read_fencing_claim", frozen=True, kw_only=True):
    """Returns the newest claim of a cluster's family, if it would fence that cluster."""

    succession: Succession


class FamilyView(Struct, frozen=True, kw_only=True):
    """What one vault shows of a cluster's family.

    Attributes:
        holders: the clusters that have ever written a claim or a bid.
        lease_error: why the cluster may not write to the vault, or "".
    """

    relatives: list[Relative] = []
    newest: NewestClaim | None = None
    holders: list[str] = []
    lease_error: str = ""


class FindRelatives(VaultRequest[list[Relative]], tag="list_relatives", frozen=True, kw_only=True):
    succession: Succession


class InspectFamily(VaultRequest[FamilyView], tag="inspect_family", frozen=True, kw_only=True):
    succession: Succession
    writer: ServerJob


class VaultClaim(Struct, frozen=True):
    """See `ClaimSite`."""

    vault: VaultRef
    noted: ClaimName | None
    content: Claim


class WriteClaims(SimpleRequest[int], tag="write_claims", frozen=True, kw_only=True):
    """Claims one number in all vaults, greater than `above`, and returns it."""

    claims: list[VaultClaim]
    succession: Succession
    above: int
    writer: ServerJob


def fencing_claim(access: VaultAccess, succession: Succession) -> NewestClaim | None:
    """Needs the vault's key only if the newest claim's name says that it fences. Raises RewindError."""
    without_key = replace(access, key_file="", passphrase_file="")
    name = newest_name(list_claims(_open_at(without_key, base_url(access.url)), succession.family))
    if name is None or not succession.is_fenced_by(name.number, name.cluster_id):
        return None
    return read_claim(_open_at(access, base_url(access.url)), name)


def read_fencing_claim(request: ReadClaim, pipe: SimplePipe) -> NewestClaim | None:
    return fencing_claim(request.vault.access, request.succession)


def list_relatives(request: FindRelatives, pipe: SimplePipe) -> list[Relative]:
    return _relatives(request.vault.access, request.succession)


def inspect_family(request: InspectFamily, pipe: SimplePipe) -> FamilyView:
    access, lease_error = request.vault.access, ""
    try:
        request.writer.attach(request.vault.open()).permit.confirm()
    except LeaseHeld as error:
        lease_error = str(error)
    base = _open_at(access, base_url(access.url))
    names = list_claims(base, request.succession.family)
    return FamilyView(
        newest=None if (name := newest_name(names)) is None else read_claim(base, name),
        relatives=_relatives(access, request.succession),
        holders=sorted({name.cluster_id for name in names}),
        lease_error=lease_error,
    )


def write_claims(request: WriteClaims, pipe: SimplePipe) -> int:
    sites = []
    for one in request.claims:
        permit = request.writer.attach(one.vault.open()).permit  # the lease is at the cluster's own location
        base = _open_at(one.vault.access, base_url(one.vault.access.url))
        sites.append(ClaimSite(WritableVault(base, permit), one.noted, one.content))
    return win_claim(sites, request.succession.family, request.succession.cluster_id, request.above)


def _relatives(access: VaultAccess, succession: Succession) -> list[Relative]:
    open_at = partial(_open_at, access)
    if not nested_locations(access.url, open_at):
        return []
    archives = list_cluster_archives(access.url, open_at)
    return find_relatives(succession.cluster_id, succession.family, archives, succession.predecessor)


def _open_at(access: VaultAccess, url: str) -> Vault:
    return open_vault(replace(access, url=url))
