"""The worker jobs that read and write claims, and that look for the other clusters in a vault.

Requests to a vault can block, so the server runs them in worker processes. Each request class below is handled by the
function that is named like its tag.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import dropwhile

from msgspec import Struct

from rewinddb.backup.stores.factory import import_client
from rewinddb.backup.vault_requests import VaultRequest
from rewinddb.backup.vaults.archiving.claiming import ClaimSite, win_claim
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.archiving.writers import ServerJob, writing_to
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef, open_vault
from rewinddb.backup.vaults.format.claims import Claim, ClaimName, NewestClaim, list_claims, newest_name, read_claim
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import expired_index
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.spreading import Obstacle, spread_claim
from rewinddb.backup.vaults.planning.lineage import ClusterArchive, Lineage, Relative
from rewinddb.backup.vaults.planning.restorable import has_backup_since
from rewinddb.backup.vaults.planning.successors import base_url, nested_locations, own_archive, read_lineage
from rewinddb.model.errors import RewindError
from rewinddb.model.succession import Succession
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe


class ReadClaim(VaultRequest[NewestClaim | None], tag="read_fencing_claim", frozen=True, kw_only=True):
    """Requests the newest claim of a cluster's family, if it would fence that cluster.

    The worker reports progress just before it contacts the vault, so that its own start does not count as a delay.
    """

    succession: Succession


class Standing(Struct, frozen=True, kw_only=True):
    """What a server needs from one vault's `Lineage` to report rivals and inherited backups.

    Attributes:
        misdirection: why the vault's URL does not lead to it, or "".
        inherited: the IDs of the predecessors that still have backups or log.
        unclaimed: the clusters in its history whose erasures do not reach older backups, for lack of a claim.
    """

    archives: list[ClusterArchive] = []
    relatives: list[Relative] = []
    ancestors: tuple[str, ...] = ()
    misdirection: str = ""
    inherited: list[str] = []
    unclaimed: list[str] = []


class FamilyView(Struct, frozen=True, kw_only=True):
    """What a demotion or promotion needs to know about one vault.

    Attributes:
        holders: the clusters that have ever written a claim or a bid.
        lease_error: why the cluster may not write to the vault, or "".
    """

    standing: Standing = Standing()
    newest: NewestClaim | None = None
    holders: list[str] = []
    lease_error: str = ""


class FindRelatives(VaultRequest[Standing], tag="list_relatives", frozen=True, kw_only=True):
    """Requests a cluster's `Standing` in a vault.

    With `known`, the archives of the last result, only the end of each log is listed.
    """

    succession: Succession
    known: list[ClusterArchive] = []


class InspectFamily(VaultRequest[FamilyView], tag="inspect_family", frozen=True, kw_only=True):
    succession: Succession
    writer: ServerJob


class VaultClaim(Struct, frozen=True):
    """A `ClaimSite` in a form that can be sent to a worker."""

    vault: VaultRef
    noted: ClaimName | None
    content: Claim


class SpreadClaim(VaultRequest[Obstacle | None], tag="store_claim", frozen=True, kw_only=True):
    """Requests that the cluster's claim be copied into a vault (see `spread_claim`)."""

    claim: NewestClaim
    writer: ServerJob


class ClaimWon(Struct, frozen=True):
    """The result of `WriteClaims`: the number of the new claim, and the vaults that need a new base backup.

    `emptied` names the vaults in which a discarded successor may have deleted this cluster's backups.
    """

    number: int
    emptied: list[str]


class WriteClaims(SimpleRequest[ClaimWon], tag="write_claims", frozen=True, kw_only=True):
    """Requests that a new claim be written into all vaults, with one number that is greater than `above`."""

    claims: list[VaultClaim]
    succession: Succession
    above: int
    writer: ServerJob


def fencing_claim(access: VaultAccess, succession: Succession) -> NewestClaim | None:
    """Returns the newest claim in a vault if it replaces this cluster, or else None. Raises RewindError.

    The claim's name decides that, so the vault's key is needed only if there is such a claim.
    """
    without_key = replace(access, key_file="", passphrase_file="")
    name = newest_name(list_claims(_open_at(without_key, base_url(access.url)), succession.family))
    if name is None or not succession.is_fenced_by(name.number, name.cluster_id):
        return None
    return read_claim(_open_at(access, base_url(access.url)), name)


def read_fencing_claim(request: ReadClaim, pipe: SimplePipe) -> NewestClaim | None:
    import_client(request.vault.access.url)
    pipe.progress("request", 0, 0)
    return fencing_claim(request.vault.access, request.succession)


def list_relatives(request: FindRelatives, pipe: SimplePipe) -> Standing:
    return _standing(open_vault(request.vault.access, is_patient=False), request.succession, request.known)


def inspect_family(request: InspectFamily, pipe: SimplePipe) -> FamilyView:
    vault, lease_error = request.vault.open(is_patient=False), ""
    try:
        request.writer.attach(vault).permit.confirm()
    except LeaseHeld as error:
        lease_error = str(error)
    base = vault.at(base_url(vault.url))
    names = list_claims(base, request.succession.family)
    return FamilyView(
        newest=None if (name := newest_name(names)) is None else read_claim(base, name),
        standing=_standing(vault, request.succession),
        holders=sorted({name.cluster_id for name in names}),
        lease_error=lease_error,
    )


def write_claims(request: WriteClaims, pipe: SimplePipe) -> ClaimWon:
    sites = []
    for one in request.claims:
        own = request.writer.attach(one.vault.open(is_patient=False))  # the lease is at the cluster's own location
        sites.append(ClaimSite(WritableVault(own.at(base_url(own.url)), own.permit), one.noted, one.content))
    number = win_claim(sites, request.succession.family, request.succession.cluster_id, request.above)
    vaults = (one.vault for one in request.claims if one.content.discarded)
    return ClaimWon(number, [vault.access.name for vault in vaults if _may_be_emptied(vault)])


def store_claim(request: SpreadClaim, pipe: SimplePipe) -> Obstacle | None:
    with writing_to(request.vault.open(), request.writer) as vault:
        return spread_claim(vault, request.claim, pipe.step)


def _may_be_emptied(ref: VaultRef) -> bool:
    """Whether part of a location's log has expired without a later base backup to restore from."""
    try:
        return (index := expired_index(vault := ref.open(is_patient=False))) > 0 and not has_backup_since(vault, index)
    except RewindError:  # the claim is written, so the promotion must not fail; a backup reports the error
        return True


def _standing(vault: Vault, succession: Succession, known: Sequence[ClusterArchive] = ()) -> Standing:
    if not succession.is_survivor and not nested_locations(vault.url, vault.at):
        return Standing()
    lineage = read_lineage(vault.url, vault.at, Lineage(base_url(vault.url), known))
    own = own_archive(lineage, vault, succession)
    inherited = list(dropwhile(lambda one: not one.archive.has_data, lineage.inherited(own)))
    with_data = [one for one in inherited if one.archive.has_data]
    return Standing(
        archives=list(lineage.archives),
        relatives=lineage.relatives(own),
        ancestors=lineage.ancestors(own),
        misdirection=lineage.misdirection(own) if own.has_data and own.is_restorable else "",
        inherited=[one.archive.cluster_id for one in with_data],
        unclaimed=[one.successor.cluster_id for one in inherited if not lineage.is_claimed(one.successor)],
    )


def _open_at(access: VaultAccess, url: str) -> Vault:
    return open_vault(replace(access, url=url), is_patient=False)
