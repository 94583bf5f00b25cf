"""Finds the newest users and grants that a vault knows, which a copy of its past has to obey."""

from contextlib import suppress
from dataclasses import replace

from rewinddb.backup.recovery.reading.history import History, vault_history
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.row_filter import NO_ROWS
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster
from rewinddb.backup.vaults.planning.recovery_target import LATEST_TARGET, LogWalk
from rewinddb.backup.vaults.planning.url_resolution import CLUSTER_CHOICE, resolve_url
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import SystemEffect
from rewinddb.model.users import USERS


def newest_history(given: VaultAccess, vault: Vault, now_ms: int) -> History:
    """Returns the history of the cluster in `vault`, or that of its successor if the `given` URL leads to one."""
    own = vault_history(vault)
    with suppress(AmbiguousCluster):  # no other cluster is known to be the current one
        current = resolve_url(replace(given, url=CLUSTER_CHOICE.sub("", given.url)), LATEST_TARGET, None, now_ms)
        later = vault_history(open_vault(current.access))
        if {*own.cluster_ids[-1:]} & {*later.cluster_ids[:-1]}:
            return later
    return own


def newest_catalog(history: History) -> Catalog:
    """Returns the catalog at the last restorable entry, with the users of any log that follows after a gap.

    Raises UnfitArchive or VaultUnavailable.
    """
    catalog, last_index, log = Catalog(), 0, history.log
    with rejecting_malformed_effects():
        for span in history.spans(StopPoint(newest=True))[-1:]:
            walk = LogWalk(span.base, span.entries(NO_ROWS), expand_rows=False)
            for _ in walk:
                pass
            catalog, last_index = walk.catalog, span.last_index
        for first, last in log.ranges.between(last_index + 1, log.ranges.last):
            for payload in filter(None, (entry.payload for entry in log.read(first, last, only=NO_ROWS))):
                for effect in decode_stored(payload).effects:
                    if (change := SystemEffect.of(effect)) is not None and change.collection == USERS.name:
                        catalog.apply(effect)
    return catalog
