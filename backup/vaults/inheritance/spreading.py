"""Copies a promoted cluster's claim into another of its vaults, if that is safe.

A standby writes its claim only into the vault that it follows. The other vaults need it too, so that their URLs lead to
the new cluster, and so that the old cluster stays read-only whichever vault it can reach.

Invariant: a copied claim keeps a stopped cluster from resuming, but never fences one that is running. This protects
production from a rehearsal that was promoted on a copy of one vault: the rehearsal holds a claim too, and has inherited
the URLs of the real vaults.

    the copy of vault 1     A ──► R     R was promoted here, and A never reads this claim
    the real vault 2        A           A would read a copied claim here, and stop accepting writes

After a real failover, the vaults look just the same. The only difference is that A has stopped writing.
"""

from typing import NamedTuple

from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.claims import ClaimName, NewestClaim, copy_claim
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.stopped import Progress, find_writers, read_final_state
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.successors import read_lineage


class Obstacle(NamedTuple):
    """Why a vault must not get the claim. `reason` completes the sentence "The cluster `cluster_id` ..."."""

    cluster_id: str
    reason: str


def spread_claim(vault: WritableVault, claim: NewestClaim, progress: Progress) -> Obstacle | None:
    """Copies a claim into a vault. `vault` is the promoted cluster's own directory in it.

    Returns None once the vault has the claim, or else what prevents that. Raises RewindError.
    """
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.at(vault.url)) is None:
        raise VaultMissing(vault)
    if (held := lineage.held_claim(own)) is not None and held.number >= claim.number:
        return None
    if obstacle := _find_obstacle(vault, lineage, own, claim):
        return obstacle
    # The claim would fence predecessors and side branches, so each of those must be quiet.
    relatives = filter(None, (lineage.at(one.url) for one in lineage.relatives(own)))
    fenced = [one for one in relatives if own not in lineage.predecessors(one) and one.has_data]
    for writer in find_writers(vault, fenced, progress):
        return Obstacle(writer.cluster_id, "still writes there")
    # Watching for writers takes many seconds, in which another cluster may have been promoted in this vault.
    if obstacle := _find_obstacle(vault, read_lineage(vault.url, vault.at, lineage), own, claim):
        return obstacle
    base = WritableVault(vault.at(lineage.url), vault.permit)
    copy_claim(base, ClaimName(own.family, claim.number, claim.cluster_id), claim.content)
    return None


def _find_obstacle(vault: WritableVault, lineage: Lineage, own: ClusterArchive, claim: NewestClaim) -> Obstacle | None:
    """Looks for a competing claim, and for a predecessor that has continued without knowing that it was replaced."""
    newest = lineage.claims.get(own.family)
    if newest is not None and (newest.problem or newest.cluster_id != own.cluster_id):
        # This cluster is C, with claim 3. The vault's newest claim may be:
        #
        #     A ──► B ──► C     claim 1 of B, which C continues        superseded
        #           └───► R     claim 2 of R, which claim 3 discards   superseded
        #                       claim 2 of R, unknown to claim 3       competing: R was promoted through this vault
        #                       claim 3 or higher of any other         competing: it is not older than C's
        replaced = {one[:ID_DIGITS] for one in (*lineage.ancestors(own), *claim.content.ancestors)}
        is_replaced = newest.cluster_id[:ID_DIGITS] in replaced or newest.cluster_id in claim.content.discarded
        if newest.number >= claim.number or not is_replaced:
            return Obstacle(newest.cluster_id, "has a competing claim there")
    # A predecessor that is quiet now may still be production:
    #
    #     A  ──── 100 ──── 140    it went on after the fork, and is being restarted
    #     C        └──── 120
    #
    # Its later entries are harmless only if they end with its own record that it was replaced.
    for older, newer, _, is_independent in lineage.inherited(own):
        if is_independent and newer.predecessor_index is not None:  # it may be down only for a restart
            state = read_final_state(vault, older)
            if state is None or state.replaced_by is None:
                return Obstacle(older.cluster_id, "has kept writing there")
    return None
