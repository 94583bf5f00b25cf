"""The workers that write the erasure list to a vault, that find its other clusters, and that purge it."""

import time

from msgspec import Struct
from msgspec.structs import replace

from rewinddb.backup.vault_requests import WriteRequest
from rewinddb.backup.vaults.archiving.writers import writing_to
from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_contents
from rewinddb.backup.vaults.inheritance.predecessors import Predecessors
from rewinddb.backup.vaults.planning.successors import claim_location, own_archive, read_lineage
from rewinddb.model.erasure import Erasure
from rewinddb.model.succession import Ancestry, Succession
from rewinddb.server.jobs.pipe import SimplePipe


class StoreErasures(WriteRequest[None], tag="store_erasures", frozen=True, kw_only=True):
    """Makes sure that a vault has all erasures of the cluster `vault.cluster_id`."""

    erasures: list[Erasure]
    ancestry: Ancestry | None = None


class PurgeVault(WriteRequest[list[str]], tag="purge_vault", frozen=True, kw_only=True):
    """Deletes everything before the full backup `image`. Returns the names of the deleted base backups."""

    image: str
    predecessors: list[str] = []  # the IDs of those whose locations are emptied too


class OtherCluster(Struct, frozen=True, kw_only=True):
    """A cluster that has backups or log in the same vault.

    Attributes:
        url: the URL that leads to it, whatever its successors.
        hides_rows: this cluster's erasures apply to it.
        protection: why this cluster may not delete from it, or "".
        held, oldest_ms: its held base backups, and the time of its oldest one; only without a `protection`.
    """

    cluster_id: str
    url: str
    is_predecessor: bool
    hides_rows: bool
    protection: str
    held: list[str] = []
    oldest_ms: int | None = None


class FindOtherClusters(WriteRequest[list[OtherCluster]], tag="find_other_clusters", frozen=True, kw_only=True):
    """Changes nothing. `uptime_s` is that of the cluster's `Handover`."""

    succession: Succession
    uptime_s: int


def find_other_clusters(request: FindOtherClusters, pipe: SimplePipe) -> list[OtherCluster]:
    vault = request.writer.attach(request.vault.open())
    lineage = read_lineage(vault.url, vault.at)
    own, found = own_archive(lineage, vault, request.succession), []
    protections = Predecessors(vault, lineage, own).protections(request.uptime_s)
    for archive in lineage.archives:
        if archive != own and (archive.has_data or vault.at(archive.url).files(IMAGES)):
            other = OtherCluster(
                cluster_id=archive.cluster_id,
                url=lineage.exact_url(archive),
                is_predecessor=archive.cluster_id in protections,
                hides_rows=own in lineage.erasing(archive),
                protection=protections.get(archive.cluster_id, "it is not a predecessor of this cluster"),
            )
            found.append(other if other.protection else _with_backups(other, vault.at(archive.url)))
    return found


def _with_backups(other: OtherCluster, location: Vault) -> OtherCluster:
    try:
        contents = list_contents(location)
    except UnknownKey:
        return replace(other, protection="its key is missing")
    oldest_ms = min((one.time_ms for one in contents.images), default=None)
    return replace(
        other, held=[one.image for one in contents.images if one.image in contents.held], oldest_ms=oldest_ms
    )


def store_erasures(request: StoreErasures, pipe: SimplePipe) -> None:
    ref = request.vault
    assert ref.cluster_id is not None
    opened = ref.open()
    claim_location(
        request.writer.attach(opened), ref.cluster_id, ref.is_known, time.time_ns() // 1_000_000, request.ancestry
    )
    with writing_to(opened, request.writer) as vault:
        add_erasures(vault, request.erasures, is_complete=True)


def purge_vault(request: PurgeVault, pipe: SimplePipe) -> list[str]:
    from rewinddb.backup.images.retirement import purge_history  # a server imports this module only for the requests

    with writing_to(request.vault.open(), request.writer) as vault:
        return purge_history(vault, request.image, request.predecessors, pipe.step)
