"""Gives a cluster access to the backups of the clusters that it has replaced.

Retention, purges and copies apply to the whole history, part of which is in the locations of predecessors. Any
successor may read those, but a staging server or a replaced cluster must not change them.

Invariant: each write there is preceded by a check that the cluster still holds the vault's newest claim.
"""

from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.claims import ClaimName, list_claims, newest_name
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.holds import has_traces
from rewinddb.backup.vaults.planning.lineage import NOT_PROMOTED, ClusterArchive, Inherited, Lineage
from rewinddb.backup.vaults.planning.successors import has_predecessor, read_lineage


class ClaimRequired(VaultUnavailable):
    """A cluster without the newest claim was about to change another cluster's backups."""


@dataclass(frozen=True)
class Predecessors:
    """The predecessors of the cluster `own`, which archives at `vault`.

    This object is also the `WritePermit` of their locations, so `confirm` runs before each write there.
    """

    vault: WritableVault
    lineage: Lineage
    own: ClusterArchive

    @cached_property
    def inherited(self) -> list[Inherited]:
        """How much of each predecessor belongs to the cluster's history, oldest first."""
        return self.lineage.inherited(self.own)

    def open(self, archive: ClusterArchive) -> WritableVault:
        """Opens a predecessor's location. Writes to it fail unless this cluster holds the newest claim."""
        assert any(one.archive == archive for one in self.inherited), "it is no predecessor"
        return WritableVault(self.vault.at(archive.url), self)

    def owner_of(self, image: str) -> ClusterArchive | None:
        """Returns the predecessor that has a base backup, even a damaged one, or the hold of a lost one."""
        archives = (one.archive for one in reversed(self.inherited))
        return next((one for one in archives if has_traces(self.vault.at(one.url), image)), None)

    def protections(self, uptime_s: int) -> dict[str, str]:
        """Returns, by predecessor ID, the reason for keeping its backups, or "" (see `Lineage.protections`)."""
        return self.lineage.protections(self.own, uptime_s)

    @property
    def data_dir(self) -> Path | None:
        return self.vault.permit.data_dir

    def confirm(self) -> None:
        """Checks that the cluster still has its lease and the newest claim. Raises LeaseHeld or ClaimRequired."""
        self.vault.permit.confirm()
        claim, family = self.lineage.held_claim(self.own), self.own.family
        held = None if claim is None else ClaimName(family, claim.number, claim.cluster_id)
        if held is None or newest_name(list_claims(self._base, family)) != held:
            raise ClaimRequired(
                f"The backups of earlier clusters in {self.lineage.url} are not changed: {NOT_PROMOTED}.",
                "To work on one of them, use --vault URL/cluster=ID.",
            )

    @cached_property
    def _base(self) -> Vault:
        return self.vault.at(self.lineage.url)


def find_predecessors(vault: WritableVault) -> Predecessors | None:
    """Returns the predecessors of the cluster at a location, or None if it is not a successor.

    Raises VaultUnavailable or UnfitArchive.
    """
    if not has_predecessor(vault):
        return None
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.at(vault.url)) is None:
        if vault.label() is None:  # it has written nothing yet
            return None
        raise VaultMissing(vault)
    return Predecessors(vault, lineage, own)
