"""Keeps a recovery from restoring an outdated `bootstrap.vault` while the settings declare a vault with later data.

That happens when a vault was moved, and only `backup.vaults` got the new URL.
"""

from collections.abc import Callable, Sequence

from rewinddb.backup.vaults.format.access import VaultAccess, open_vault
from rewinddb.backup.vaults.planning.lineage import ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.successors import base_url, read_lineage
from rewinddb.model.errors import RewindError
from rewinddb.model.text.formatting import format_time


def check_not_stale(
    url: str, archive: ClusterArchive | None, declared: Sequence[VaultAccess], say: Callable[[str], None]
) -> None:
    """Raises RewindError if `url` is not declared, and a declared vault has later data than its `archive`.

    `archive` is None if `url` is empty. An unreadable vault only causes a warning, since its loss may be the reason for
    recovering from a copy.
    """
    if base_url(url) in (base_url(one.url) for one in declared):
        return
    for access in declared:
        difference = f"bootstrap.vault is {url}, but backup.vaults declares {access.url}"
        try:
            later = _later_archive(read_lineage(access.url, open_vault(access, is_patient=False).at), archive)
        except RewindError as error:
            say(f"Warning: {difference}, which cannot be read and may have later data. {error.message}")
            continue
        if later is not None:
            earlier = f" To restore the earlier state, add --bootstrap-cluster {archive.short_id}." if archive else ""
            raise RewindError(
                f"{difference}, which has later data, until {format_time(later.end_ms)}.",
                f"Set bootstrap.vault to that URL, and restart.{earlier}",
            )
        say(f"Warning: {difference}, which has no later state to restore")


def _later_archive(lineage: Lineage, archive: ClusterArchive | None) -> ClusterArchive | None:
    """Returns the archive in another vault that has more of a cluster's log, or that of a successor."""

    def is_later(other: ClusterArchive) -> bool:
        if archive is None:
            return True
        if other.cluster_id == archive.cluster_id:
            return other.last_index > archive.last_index
        return archive.short_id in lineage.ancestors(other) and other.end_ms > archive.end_ms

    usable = (one for one in lineage.archives if one.is_restorable and one.cluster_id not in lineage.discarded)
    return max(filter(is_later, usable), key=lambda one: one.end_ms, default=None)
