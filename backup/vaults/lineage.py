"""Where a new cluster keeps its backups, and which of the clusters in a vault is the current one.

    VAULT/                               the first cluster
    VAULT/clusters/NEW                   a copy: of a data directory, or of a restored state
    VAULT/clusters/NEW-after-OLD         the successor of a cluster that was lost

NEW and OLD are the first eight digits of cluster IDs. The names make the chain of successors readable without a key.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from rewinddb.backup.vaults.vault import LABEL, Vault
from rewinddb.backup.vaults.vault_contents import IMAGES
from rewinddb.backup.vaults.vault_time import log_end_ms
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time

CLUSTERS: Final = "clusters"
ID_DIGITS: Final = 8
CLOCK_SLACK_MS: Final = 10_000  # tolerated clock skew between a cluster and its successor
_LOCATION: Final = re.compile(rf"/{CLUSTERS}/[0-9a-f]{{8}}(?:-after-(?P<predecessor>[0-9a-f]{{8}}))?/?\Z")


class AmbiguousLineage(RewindError):
    """The vault does not show which of its clusters has the current data."""


@dataclass(frozen=True, slots=True)
class ClusterArchive:
    """One cluster's backups in a vault. `predecessor` is the short ID of the cluster that it succeeds, or ""."""

    url: str
    cluster_id: str
    predecessor: str
    created_ms: int
    end_ms: int
    has_backup: bool


def base_url(url: str) -> str:
    """The URL of the first cluster's location."""
    return _LOCATION.sub("", url).rstrip("/")


def cluster_location(url: str, cluster_id: str, predecessor: str = "") -> str:
    """The location of a new cluster's backups in the vault of the cluster that it comes from."""
    succession = f"-after-{predecessor[:ID_DIGITS]}" if predecessor else ""
    return f"{base_url(url)}/{CLUSTERS}/{cluster_id[:ID_DIGITS]}{succession}"


def list_successors(vault: Vault) -> list[str]:
    """Returns the URLs within a vault at which successor clusters have backups. Raises VaultUnavailable."""
    manifests = (name for name, _ in vault.names(CLUSTERS) if name.endswith("/manifest"))
    locations = {f"{vault.url.rstrip('/')}/{name.partition(f'/{IMAGES}/')[0]}" for name in manifests}
    return sorted(url for url in locations if (found := _LOCATION.search(url)) and found["predecessor"])


def list_cluster_archives(url: str, open_at: Callable[[str], Vault]) -> list[ClusterArchive]:
    """The archives of all clusters in a vault. Raises VaultUnavailable or UnfitArchive."""
    base = base_url(url)
    labels = [name for name, _ in open_at(base).names(CLUSTERS) if name.endswith(f"/{LABEL}")]
    below = [f"{base}/{name.removesuffix(f'/{LABEL}')}" for name in labels]
    archives = []
    for location in (base, *(location for location in below if base_url(location) == base)):
        vault = open_at(location)
        label = vault.label()
        has_backup = any(name.endswith("/manifest") for name, _ in vault.names(IMAGES))
        if label is None and has_backup:
            raise AmbiguousLineage(
                f"{location} has backups, but no {LABEL} that identifies their cluster.",
                "Restore it with `rewinddb restore --to latest --vault URL --data-dir DIRECTORY`.",
            )
        if label is not None:
            found = _LOCATION.search(location)
            predecessor = (found["predecessor"] if found else None) or ""
            created_ms = label.get("created_ms", 0)
            archives.append(
                ClusterArchive(location, label["cluster_id"], predecessor, created_ms, log_end_ms(vault), has_backup)
            )
    return archives


def current_archive(archives: Sequence[ClusterArchive], url: str, cluster: str = "") -> ClusterArchive | None:
    """Follows the chain of successors from `url` to the last one with a backup. Returns None for an empty vault.

    `cluster`, a prefix of a cluster ID, selects that cluster's archive instead. Raises AmbiguousLineage.
    """
    if not archives and not cluster:
        return None
    chosen = [
        one for one in archives if (one.cluster_id.startswith(cluster) if cluster else one.url == url.rstrip("/"))
    ]
    if len(chosen) != 1:
        raise _ambiguous(f"It has no single cluster {cluster or f'at {url}'}", archives)
    current = chosen[0]
    if cluster:
        return current
    while successors := _successors(current, archives):
        if len(successors) > 1:
            raise _ambiguous(f"Several clusters were recovered from {current.cluster_id}", archives)
        if current.end_ms > successors[0].created_ms + CLOCK_SLACK_MS:
            raise _ambiguous(f"{current.cluster_id} kept writing after another cluster was recovered from it", archives)
        current = successors[0]
    if any(one.has_backup and one is not current and one.created_ms > current.end_ms for one in archives):
        raise _ambiguous(f"Another cluster was created after the last write of {current.cluster_id}", archives)
    return current


def _successors(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the nearest successors that have a backup, skipping any that was lost before its first one."""
    found: list[ClusterArchive] = []
    pending, passed = [archive], {archive}
    while pending:
        short_id = pending.pop().cluster_id[:ID_DIGITS]
        for one in archives:
            if one.predecessor == short_id and one not in passed and one.created_ms >= archive.created_ms:
                passed.add(one)
                (found if one.has_backup else pending).append(one)
    return found


def _ambiguous(why: str, archives: Sequence[ClusterArchive]) -> AmbiguousLineage:
    listed = "; ".join(
        f"{one.cluster_id[:ID_DIGITS]} at {one.url}, "
        + (f"last written {format_time(one.end_ms)}" if one.has_backup else "without a backup")
        for one in archives
    )
    return AmbiguousLineage(
        f"The vault does not show which cluster to restore. {why}. It holds: {listed or 'nothing'}.",
        "Choose one with --bootstrap-cluster ID.",
    )
