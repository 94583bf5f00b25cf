"""What a promotion writes into the vault, and whether the vault shows that it loses nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.archiving.claiming import BidRefused, ClaimSite, win_claim
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.claims import Claim, ClaimName
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.relatives import find_relatives
from rewinddb.backup.vaults.planning.successors import base_url, cluster_location
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, decode_stored
from rewinddb.model.effect_types import PutSystem, SystemEffect
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.succession import SUCCESSION, Succession

MAX_ENTRIES_AFTER_DEMOTION: Final = 100  # a demoted cluster archives only a few more


class SuccessorClaim:
    """Writes with the standby's credentials, which may be read-only, or else with those of the restored cluster."""

    def __init__(
        self, watch: VaultWatch, catalog: Catalog, successor: Succession, sleep: Callable[[float], object]
    ) -> None:
        assert successor.ancestry is not None
        self._watch = watch
        self._successor = successor
        self._predecessor = successor.ancestry.predecessor
        self._sleep = sleep
        self._base = base_url(watch.access.url)
        stored = (vault.access for vault in VAULTS.all(catalog).values())
        self._accesses = [watch.access, *(one for one in stored if base_url(one.url) == self._base)]

    def win(self, noted: tuple[int, str] | None, say: Callable[[str], None]) -> int | None:
        """Returns the number of the claim, or None if the vault is read-only. Raises Overtaken or RewindError."""
        successor = self._successor
        relatives = find_relatives(self._predecessor, successor.family, self._watch.archives)
        discarded = {one.cluster_id for one in relatives if not one.is_predecessor} - {successor.cluster_id}
        content = Claim(self._predecessor, tuple(sorted(discarded)))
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

    def write_label(self, now_ms: int, say: Callable[[str], None]) -> None:
        """Creates the successor's location, so that restores and other standbys find the fork at once."""
        successor = self._successor
        location = cluster_location(self._base, successor.cluster_id, self._predecessor)
        try:
            self._open(self._accesses[0], location).claim(successor.cluster_id, now_ms, successor.ancestry)
        except RewindError as error:
            say(f"Other standbys will not find the new cluster until it archives: {error.message}")

    def _open(self, access: VaultAccess, url: str, is_own: bool = True) -> WritableVault:
        """Only the client options may be the cluster's. The standby's key is known to read the vault."""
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
    for effect in _effects_backwards(watch):
        if not SystemEffect.includes(effect):
            return False
        if (put := PutSystem.of(effect)) is not None and put.collection == SUCCESSION.name:
            state, newest = SUCCESSION.decode(put.document), watch.newest_claim
            is_newest = newest is None or newest.number <= state.number
            return state.cluster_id == watch.current.cluster_id and state.role == "demoted" and is_newest
    return False


def _effects_backwards(watch: VaultWatch) -> Iterator[Effect]:
    """Stops at a gap, which may hide a change."""
    log, last = watch.current_log, watch.last_index or 0
    while last in log.ranges and last > (watch.last_index or 0) - MAX_ENTRIES_AFTER_DEMOTION:
        first = max(next(log.steps(last, last)).segment.first_index, last - MAX_ENTRIES_AFTER_DEMOTION)
        for entry in reversed(list(log.read(first, last))):
            yield from reversed(decode_stored(entry.payload).effects if entry.payload else ())
        last = first - 1
