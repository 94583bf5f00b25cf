"""Announces a standby's promotion in the vault.

Two objects are written. The claim makes the old cluster read-only and keeps other standbys from being promoted. The
label, which is the file `vault.json` in the new cluster's directory, tells restores where the log continues.
`ends_with_demotion` shows whether any write can be lost.
"""

from collections.abc import Callable
from dataclasses import replace

from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.archiving.claiming import BidRefused, ClaimSite, win_claim
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.claims import ClaimName
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.stopped import final_state
from rewinddb.backup.vaults.planning.successors import base_url, cluster_location
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.succession import Succession, handover_of


class SuccessorClaim:
    """Writes the claim and the label of one promotion.

    The standby's own credentials are tried first. They may be read-only, so those that the old cluster has stored for
    the same vault are tried next.
    """

    def __init__(
        self, watch: VaultWatch, catalog: Catalog, successor: Succession, sleep: Callable[[float], object]
    ) -> None:
        assert successor.ancestry is not None
        self._watch = watch
        self._successor = successor
        self._predecessor = successor.ancestry.predecessor
        self._uptime_s = handover_of(catalog, self._predecessor).uptime_s
        self._sleep = sleep
        self._base = base_url(watch.access.url)
        stored = (vault.access for vault in VAULTS.all(catalog).values())
        self._accesses = [watch.access, *(one for one in stored if base_url(one.url) == self._base)]

    def win(self, noted: tuple[int, str] | None, is_lossless: bool, say: Callable[[str], None]) -> int | None:
        """Writes the claim, and returns its number, or None if the vault is read-only.

        `noted` is the number and holder of the newest claim when the promotion began. Raises Overtaken or RewindError.
        """
        successor = self._successor
        lineage = self._watch.lineage
        if (predecessor := lineage.named(self._predecessor)) is None:
            raise VaultUnavailable(f"{lineage.url} no longer holds the cluster {self._predecessor}.")
        content = lineage.next_claim(predecessor, successor.cluster_id, is_lossless, self._uptime_s)
        for access in self._accesses:
            try:
                base = self._open(access, self._base, is_own=access is self._watch.access)
                sites = [ClaimSite(base, None if noted is None else ClaimName(successor.family, *noted), content)]
                number = win_claim(sites, successor.family, successor.cluster_id, successor.number, self._sleep)
            except (BidRefused, BadSetting) as error:
                say(f"Could not write a claim: {error.message}")
            else:
                self._accesses = [access]
                return number
        return None

    def write_label(self, now_ms: int, say: Callable[[str], None]) -> str:
        """Creates the successor's location, so that restores and other standbys find the fork at once.

        Returns its URL, or "" if that failed.
        """
        successor = self._successor
        location = cluster_location(self._base, successor.cluster_id, self._predecessor)
        try:
            self._open(self._accesses[0], location).claim(successor.cluster_id, now_ms, successor.ancestry)
        except RewindError as error:
            say(f"Other standbys will not find the new cluster until it archives: {error.message}")
            return ""
        return location

    def _open(self, access: VaultAccess, url: str, is_own: bool = True) -> WritableVault:
        """Opens a location with the credentials of `access`, but with the standby's key, which is known to work."""
        own = self._watch.access
        access = replace(access, url=url, key_file=own.key_file, passphrase_file=own.passphrase_file)
        try:
            vault = open_vault(access, retries=False)
            if not is_own:
                vault.label()
        except VaultUnavailable as error:
            if is_own:
                raise
            raise BidRefused(error.message) from error
        return OfflineTool().attach(vault)


def ends_with_demotion(watch: VaultWatch) -> bool:
    """Whether the current cluster is demoted at the end of its log, with no later change and no newer claim."""
    state = final_state(watch.vault, watch.current.cluster_id, watch.segments, watch.last_index or 0)
    newest = watch.newest_claim
    return state is not None and state.role == "demoted" and (newest is None or newest.number <= state.number)
