"""Where a new cluster keeps its backups, and which of the clusters in a vault is the current one.

    VAULT/                               the first cluster
    VAULT/clusters/NEW                   a copy: of a data directory, or of a restored state
    VAULT/clusters/NEW-after-OLD         the successor of a cluster that was lost

NEW and OLD are the first eight digits of cluster IDs. The names make the chain of successors readable without a key.

The current cluster is the holder of the newest claim (`format/claims`). A bootstrap, a recovery and a promotion by an
earlier version write no claim, so such successors are judged by the times of their writes. So is a copy, which may be
for staging or may have replaced the original.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.claims import NewestClaim, list_claims, newest_name, read_claim
from rewinddb.backup.vaults.format.vault import LABEL, DamagedLabel, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_contents, list_marks, list_segments
from rewinddb.backup.vaults.planning.vault_time import listing_end_ms
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.succession import Ancestry

CLUSTERS: Final = "clusters"
ID_DIGITS: Final = 8
CLOCK_SLACK_MS: Final = 10_000  # tolerated clock skew between a cluster and its successor
_LOCATION: Final = re.compile(rf"/{CLUSTERS}/(?P<id>[0-9a-f]{{8}})(?:-after-(?P<predecessor>[0-9a-f]{{8}}))?/?\Z")


class AmbiguousCluster(RewindError):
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
        ancestry: what its label says of its origin; None for the first cluster of a family.
        claim: the newest claim of its family.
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
    ancestry: Ancestry | None = None
    claim: NewestClaim | None = None

    @property
    def family(self) -> str:
        return self.cluster_id if self.ancestry is None else self.ancestry.family

    @property
    def fork_index(self) -> int | None:
        """The last entry that it shares with its predecessor in this vault, if that is recorded."""
        return self.ancestry.fork_index if self.ancestry is not None and self.predecessor else None

    @property
    def is_restorable(self) -> bool:
        """Whether it has a base backup, or continues the log of its predecessor."""
        return self.has_backup or self.fork_index is not None


class LogPart(NamedTuple):
    """The entries of a history that one cluster has archived. `last_index` is None for the newest part."""

    archive: ClusterArchive
    first_index: int
    last_index: int | None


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
    archives = [archive for one in locations if (archive := _read_archive(open_at(one), one, tails.get(one, 0)))]
    claims = _read_claims(open_at(base_url(url)), {one.family for one in archives})
    return [replace(one, claim=claims.get(one.family)) for one in archives]


def _read_claims(base: Vault, families: set[str]) -> dict[str, NewestClaim]:
    names = list_claims(base)
    newest = (newest_name(name for name in names if name.family == family) for family in families)
    return {name.family: read_claim(base, name) for name in newest if name is not None}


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
    label, ancestry, found = None, None, _LOCATION.search(location)
    with suppress(DamagedLabel, msgspec.ValidationError):
        stored = vault.label()
        ancestry = msgspec.convert(stored, Ancestry) if stored is not None and "family" in stored else None
        label = stored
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
        ancestry=ancestry,
    )


def current_archive(archives: Sequence[ClusterArchive], url: str, cluster: str = "") -> ClusterArchive | None:
    """Follows the chain of successors from `url` to the current cluster. Returns None for an empty vault.

    `cluster`, a prefix of a cluster ID, selects that cluster's archive instead. Raises AmbiguousCluster.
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
    """Returns the archive at `url`, or that of the cluster whose ID begins with `cluster`. Raises AmbiguousCluster."""
    chosen = [
        one for one in archives if (one.cluster_id.startswith(cluster) if cluster else one.url == url.rstrip("/"))
    ]
    if len(chosen) != 1:
        raise _ambiguous(f"It has no single cluster {cluster or f'at {url}'}", archives)
    return chosen[0]


def succession(first: ClusterArchive, archives: Sequence[ClusterArchive]) -> Iterator[ClusterArchive]:
    """Yields the clusters from `first` to the current one. Raises AmbiguousCluster on reaching an unclear step."""
    passed: list[ClusterArchive] = []
    discarded: set[str] = set()
    current, is_new_family = first, True
    while True:
        steps = [current]
        if is_new_family and current.claim is not None and (claimed := _claimed_path(current, archives)):
            steps = claimed
            discarded.update(current.claim.content.discarded)
        yield from steps
        passed += steps
        current = steps[-1]
        successors = [one for one in _successors(current, archives, discarded) if one not in passed]
        if not successors:
            return
        successor = _unclaimed_step(current, successors, archives)
        current, is_new_family = successor, successor.family != current.family


def _claimed_path(start: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the clusters from `start` to the holder of its family's newest claim, or nothing if it is a side branch.

    If the holder has no label, its promotion was not completed, and the path ends at its predecessor.
    """
    claim = start.claim
    assert claim is not None
    if claim.problem:
        raise _ambiguous(f"Its newest claim cannot be used: {claim.problem.removesuffix('.')}", archives)
    ids = [claim.cluster_id, claim.content.predecessor]
    holder = next((one for key in ids for one in archives if key[:ID_DIGITS] == _short_id(one) != ""), start)
    path = [*predecessors(holder, archives), holder]
    if start in path:
        return path[path.index(start) :]
    return path if start.url == base_url(start.url) else []


def _unclaimed_step(
    current: ClusterArchive, successors: Sequence[ClusterArchive], archives: Sequence[ClusterArchive]
) -> ClusterArchive:
    """A successor that is the first of its own family is beyond doubt once an operator has promoted in that family."""
    confirmed = [one for one in successors if one.claim is not None and one.family != current.family]
    if len(confirmed or successors) > 1:
        raise _ambiguous(f"Several clusters were recovered from {current.cluster_id}", archives)
    (successor,) = confirmed or successors
    if not confirmed and successor.has_label and current.end_ms > successor.created_ms + CLOCK_SLACK_MS:
        raise _ambiguous(f"{current.cluster_id} kept writing after another cluster was recovered from it", archives)
    return successor


def predecessors(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the clusters from which one descends, as far as the vault has them, oldest first."""
    by_id = {_short_id(one): one for one in archives}
    found = [archive]
    while found[0].predecessor and (older := by_id.get(found[0].predecessor)) is not None and older not in found:
        found.insert(0, older)
    return found[:-1]


def log_parts(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[LogPart]:
    """Returns the parts of a cluster's history, oldest first, as far back as the forks are recorded."""
    parts: list[LogPart] = []
    last_index = None
    for one in reversed([*predecessors(archive, archives), archive]):
        fork_index = one.fork_index
        if last_index is None or (fork_index or 0) < last_index:  # otherwise its successor has none of its entries
            parts.insert(0, LogPart(one, (fork_index or 0) + 1, last_index))
            last_index = fork_index
        if fork_index is None:
            break
    return parts


def is_claimed(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> bool:
    """Whether the newest claim of its family is held by this cluster or by one of its successors."""
    holder = next((one for one in archives if archive.claim and one.cluster_id == archive.claim.cluster_id), None)
    return holder is not None and archive in (holder, *predecessors(holder, archives))


def discarded_ids(archives: Sequence[ClusterArchive]) -> set[str]:
    """Returns the IDs of the clusters that the newest claims discard."""
    return {cluster_id for one in archives if one.claim is not None for cluster_id in one.claim.content.discarded}


def check_not_replaced(current: ClusterArchive, archives: Sequence[ClusterArchive]) -> None:
    """Raises AmbiguousCluster if a younger copy has run longer without a cluster than beside it."""
    for one in _undecided(current, archives):
        if one.created_ms > current.created_ms:
            beside_ms, alone_ms = current.end_ms - one.created_ms, one.end_ms - current.end_ms
            if beside_ms < 0 or alone_ms > max(beside_ms, CLOCK_SLACK_MS):
                raise _ambiguous(f"{one.cluster_id} may have replaced {current.cluster_id}", archives)


def later_writers(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the other archives that have a backup and were written later, unless a claim has replaced them."""
    return [one for one in _undecided(archive, archives) if one.end_ms > archive.end_ms]


def _undecided(archive: ClusterArchive, archives: Sequence[ClusterArchive]) -> list[ClusterArchive]:
    """Returns the other archives with a backup that no claim discards or replaces by this one."""
    replaced = predecessors(archive, archives) if is_claimed(archive, archives) else []
    discarded = discarded_ids(archives)
    return [
        one
        for one in archives
        if one.has_backup and one not in (archive, *replaced) and one.cluster_id not in discarded
    ]


def _successors(
    archive: ClusterArchive, archives: Sequence[ClusterArchive], discarded: set[str]
) -> list[ClusterArchive]:
    """Returns the nearest successors with anything to restore, skipping any that was lost before it had something."""
    found: list[ClusterArchive] = []
    pending, passed = [archive], {archive}
    while pending:
        short_id = _short_id(pending.pop())
        for one in archives:
            is_younger = one.created_ms >= archive.created_ms or not one.has_label or one.ancestry is not None
            if (
                one.predecessor == short_id != ""
                and one not in passed
                and is_younger
                and one.cluster_id not in discarded
            ):
                passed.add(one)
                (found if one.has_backup or (one.is_restorable and one.last_index) else pending).append(one)
    return found


def _short_id(archive: ClusterArchive) -> str:
    return archive.cluster_id[:ID_DIGITS]


def _ambiguous(why: str, archives: Sequence[ClusterArchive]) -> AmbiguousCluster:
    listed = "; ".join(
        f"{one.cluster_id[:ID_DIGITS]} at {one.url}, "
        + (f"last written {format_time(one.end_ms)}" if one.is_restorable else "without a backup")
        for one in archives
    )
    return AmbiguousCluster(
        f"The vault does not show which cluster is meant. {why}. It holds: {listed or 'nothing'}.",
        "Choose one with --bootstrap-cluster ID.",
    )
