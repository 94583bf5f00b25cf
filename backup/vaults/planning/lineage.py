"""Where a new cluster keeps its backups, and which of the clusters in a vault is the current one.

    VAULT/                               the first cluster
    VAULT/clusters/NEW                   a copy: of a data directory, or of a restored state
    VAULT/clusters/NEW-after-OLD         the successor of a cluster that was lost

NEW and OLD are the first eight digits of cluster IDs. The names make the chain of successors readable without a key.
A copy may be for staging, or may have replaced the original. Only the times of their writes hint at which.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from rewinddb.backup.vaults.format.vault import LABEL, DamagedLabel, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_contents, list_marks, list_segments
from rewinddb.backup.vaults.planning.vault_time import listing_end_ms
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time

CLUSTERS: Final = "clusters"
ID_DIGITS: Final = 8
CLOCK_SLACK_MS: Final = 10_000  # tolerated clock skew between a cluster and its successor
_LOCATION: Final = re.compile(rf"/{CLUSTERS}/(?P<id>[0-9a-f]{{8}})(?:-after-(?P<predecessor>[0-9a-f]{{8}}))?/?\Z")


class AmbiguousLineage(RewindError):
    """The vault does not show which of its clusters has the current data."""


@dataclass(frozen=True, slots=True)
class ClusterArchive:
    """One cluster's backups in a vault.

    Attributes:
        predecessor: the short ID of the cluster that it succeeds, or "".
        last_index: the last entry of its archived log.
        images: the names of its base backups.
        has_label: without a readable label, `cluster_id` may be short or empty, and `created_ms` is 0.
        tail_index: the first entry of its last segment.
    """

    url: str
    cluster_id: str
    predecessor: str
    created_ms: int
    end_ms: int
    has_backup: bool
    last_index: int = 0
    images: frozenset[str] = frozenset()
    has_label: bool = True
    tail_index: int = field(default=0, compare=False)


def base_url(url: str) -> str:
    """The URL of the first cluster's location."""
    return _LOCATION.sub("", url).rstrip("/")


def is_successor_location(url: str) -> bool:
    return bool((found := _LOCATION.search(url)) and found["predecessor"])


def cluster_location(url: str, cluster_id: str, predecessor: str = "") -> str:
    """The location of a new cluster's backups in the vault of the cluster that it comes from."""
    succession = f"-after-{predecessor[:ID_DIGITS]}" if predecessor else ""
    return f"{base_url(url)}/{CLUSTERS}/{cluster_id[:ID_DIGITS]}{succession}"


def list_cluster_archives(
    url: str, open_at: Callable[[str], Vault], known: Sequence[ClusterArchive] = ()
) -> list[ClusterArchive]:
    """The archives of all clusters in a vault. Raises VaultUnavailable or UnfitArchive.

    With `known`, an earlier result, only the end of each log is listed.
    """
    tails = {one.url: one.tail_index for one in known}
    locations = (base_url(url), *nested_locations(url, open_at))
    return [archive for one in locations if (archive := _read_archive(open_at(one), one, tails.get(one, 0)))]


def nested_locations(url: str, open_at: Callable[[str], Vault]) -> list[str]:
    """Returns the locations of all clusters in a vault but the first. Raises VaultUnavailable."""
    base = base_url(url)
    vault = open_at(base)
    if vault.traits.lists_ranges:
        names = set(vault.directories(CLUSTERS))
    else:  # which follows symbolic links, and omits empty directories
        names = {name.split("/")[1] for name, _ in vault.names(CLUSTERS)}
    return sorted(filter(_LOCATION.search, (f"{base}/{CLUSTERS}/{name}" for name in names)))


def _read_archive(vault: Vault, location: str, tail_index: int) -> ClusterArchive | None:
    """Returns None if there is no vault."""
    label, found = None, _LOCATION.search(location)
    with suppress(DamagedLabel):
        label = vault.label()
    images = frozenset(name.split("/")[1] for name, _ in vault.names(IMAGES) if name.endswith("/manifest"))
    if label is None and not images and not vault.exists(LABEL):
        return None
    if label is not None:
        cluster_id = label["cluster_id"]
    else:
        cluster_id = found["id"] if found else next((one.cluster_id for one in list_contents(vault).images), "")
    marks, segments = list_marks(vault), list_segments(vault, tail_index)
    if tail_index and not segments:  # that segment was merged or deleted
        segments = list_segments(vault)
    return ClusterArchive(
        url=location,
        cluster_id=cluster_id,
        predecessor=(found["predecessor"] if found else None) or "",
        created_ms=(label or {}).get("created_ms", 0),
        end_ms=listing_end_ms(vault, marks, segments),
        has_backup=bool(images),
        last_index=max((segment.last_index for segment in segments), default=0),
        images=images,
        has_label=label is not None,
        tail_index=segments[-1].first_index if segments else 0,
    )


def current_archive(archives: Sequence[ClusterArchive], url: str, cluster: str = "") -> ClusterArchive | None:
    """Follows the chain of successors from `url` to the last one with a backup. Returns None for an empty vault.

    `cluster`, a prefix of a cluster ID, selects that cluster's archive instead. Raises AmbiguousLineage.
    """
    if not archives and not cluster:
        return None
    first = find_archive(archives, url, cluster)
    if cluster:
        return first
    *_, current = succession(first, archives)
    check_not_replaced(current, archives)
    return current


def find_archive(archives: Sequence[ClusterArchive], url: str, cluster: str = "") -> ClusterArchive:
    """Returns the archive at `url`, or that of the cluster whose ID begins with `cluster`. Raises AmbiguousLineage."""
    chosen = [
        one for one in archives if (one.cluster_id.startswith(cluster) if cluster else one.url == url.rstrip("/"))
    ]
    if len(chosen) != 1:
        raise _ambiguous(f"It has no single cluster {cluster or f'at {url}'}", archives)
    return chosen[0]


def succession(current: ClusterArchive, archives: Sequence[ClusterArchive]) -> Iterator[ClusterArchive]:
    """Yields an archive and its successors. Raises AmbiguousLineage on reaching one whose successor is unclear."""
    yield current
    passed = [current]
    while successors := [one for one in _successors(current, archives) if one not in passed]:
        if len(successors) > 1:
            raise _ambiguous(f"Several clusters were recovered from {current.cluster_id}", archives)
        if successors[0].has_label and current.end_ms > successors[0].created_ms + CLOCK_SLACK_MS:
            raise _ambiguous(f"{current.cluster_id} kept writing after another cluster was recovered from it", archives)
        passed.append(current := successors[0])
        yield current


def check_not_replaced(current: ClusterArchive, archives: Sequence[ClusterArchive]) -> None:
    """Raises AmbiguousLineage if a younger copy has run longer without a cluster than beside it."""
    for one in archives:
        if one is not current and one.has_backup and one.created_ms > current.created_ms:
            beside_ms, alone_ms = current.end_ms - one.created_ms, one.end_ms - current.end_ms
            if beside_ms < 0 or alone_ms > max(beside_ms, CLOCK_SLACK_MS):
                raise _ambiguous(f"{one.cluster_id} may have replaced {current.cluster_id}", archives)


def later_writers(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the other archives that have a backup and were written later."""
    return [one for one in archives if one.has_backup and one.end_ms > archive.end_ms]


def _successors(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the nearest successors that have a backup, skipping any that was lost before its first one."""
    found: list[ClusterArchive] = []
    pending, passed = [archive], {archive}
    while pending:
        short_id = pending.pop().cluster_id[:ID_DIGITS]
        for one in archives:
            if (
                one.predecessor == short_id
                and one not in passed
                and (one.created_ms >= archive.created_ms or not one.has_label)
            ):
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
        f"The vault does not show which cluster is meant. {why}. It holds: {listed or 'nothing'}.",
        "Choose one with --bootstrap-cluster ID.",
    )
