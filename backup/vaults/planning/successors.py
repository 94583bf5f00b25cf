"""Assigns each cluster its location in a vault, and lists the clusters that a vault holds.

Two clusters must never archive into the same directory, because their logs differ after the fork. So each has a
*location* of its own, with a *label* that says whose it is and where that cluster comes from:

    VAULT/                               the first cluster
    VAULT/clusters/NEW                   a copy: of a data directory, or of a restored state
    VAULT/clusters/NEW-after-OLD         the successor of a cluster that was lost

NEW and OLD are the first eight digits of cluster IDs. The names show the chain of successors where labels do not.
`lineage` interprets the listing.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from rewinddb.backup.vaults.format.access import claim_if_new
from rewinddb.backup.vaults.format.claims import NewestClaim, list_claims, newest_name, read_claim
from rewinddb.backup.vaults.format.vault import LABEL, DamagedLabel, Label, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_contents, list_marks, list_segments
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.survivors import find_missed_writes
from rewinddb.backup.vaults.planning.vault_time import listing_end_ms
from rewinddb.model.documents import replace
from rewinddb.model.succession import Ancestry, Succession

CLUSTERS: Final = "clusters"
MAX_LEAD_MS: Final = 60_000  # by which a lost cluster's other vaults may be ahead of the one that was restored
_LOCATION: Final = re.compile(rf"/{CLUSTERS}/(?P<id>[0-9a-f]{{8}})(?:-after-(?P<predecessor>[0-9a-f]{{8}}))?/?\Z")


def base_url(url: str) -> str:
    """The URL of the first cluster's location."""
    return _LOCATION.sub("", url).rstrip("/")


def is_successor_location(url: str) -> bool:
    return bool((found := _LOCATION.search(url)) and found["predecessor"])


def cluster_location(url: str, cluster_id: str, predecessor: str = "") -> str:
    """The location of a new cluster's backups in the vault of the cluster that it comes from."""
    succession = f"-after-{predecessor[:ID_DIGITS]}" if predecessor else ""
    return f"{base_url(url)}/{CLUSTERS}/{cluster_id[:ID_DIGITS]}{succession}"


def read_lineage(url: str, open_at: Callable[[str], Vault], known: Lineage | None = None) -> Lineage:
    """Lists all clusters in the vault that contains `url`. Raises VaultUnavailable or UnfitArchive.

    With `known`, an earlier result, only the end of each log is listed.
    """
    tails = {} if known is None else {one.url: one for one in known.archives}
    locations = (base := base_url(url), *nested_locations(url, open_at))
    archives = [archive for one in locations if (archive := _read_archive(open_at(one), one, tails.get(one)))]
    return Lineage(base, archives, _read_claims(open_at(base), {one.family for one in archives}))


def find_misdirection(vault: Vault) -> str:
    """Checks that a recovery would find the cluster at this location. Returns why it would not, or ""."""
    lineage = read_lineage(vault.url, vault.at)
    return "" if (own := lineage.at(vault.url)) is None else lineage.misdirection(own)


def has_predecessor(vault: Vault) -> bool:
    with suppress(DamagedLabel):
        return is_successor_location(vault.url) or "predecessor" in (vault.label() or {})
    return False


def claim_location(
    vault: WritableVault, cluster_id: str, is_known: bool, time_ms: int, ancestry: Ancestry | None
) -> None:
    """Writes the label that reserves a new location for a cluster. This is unrelated to the claim of a promotion.

    A successor's label also records where its predecessor's log ends in this vault. See `claim_if_new` for the rest.
    """
    if ancestry is not None and not is_known and vault.label() is None:
        ancestry = _ancestry_for_label(read_lineage(vault.url, vault.at), vault, ancestry)
    claim_if_new(vault, cluster_id, is_known, time_ms, ancestry)


def has_label(vault: Vault, label: Label) -> bool:
    """Whether any location of the vault that contains this one has the label."""
    for url in (base_url(vault.url), *nested_locations(vault.url, vault.at)):
        with suppress(DamagedLabel):
            if vault.at(url).label() == label:
                return True
    return False


def find_own_location(vault: Vault, cluster_id: str, claim: NewestClaim | None) -> str | None:
    """Returns where a cluster archives in a vault that was added by its base URL, unless that is the base itself.

    Only a cluster with a `claim` gets a new location beside its predecessor. Any other may be a staging server.
    """
    if base_url(vault.url) != vault.url.rstrip("/") or (vault.label() or {}).get("cluster_id") == cluster_id:
        return None
    if claim is None and not nested_locations(vault.url, vault.at):
        return None
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.named(cluster_id)) is not None:
        return None if own.url == lineage.url else own.url
    if claim is not None and any(map(lineage.named, (claim.content.predecessor, *claim.content.ancestors))):
        return cluster_location(vault.url, cluster_id, claim.content.predecessor)
    return None


def ancestry_in(lineage: Lineage, ancestry: Ancestry) -> Ancestry:
    """Adjusts a successor's ancestry to where its predecessor's log ends in this particular vault.

    The vaults of a cluster that has crashed end at different entries. Without the adjustment, one that is slightly
    ahead would suggest that the predecessor is still writing.
    """
    older = lineage.named(ancestry.predecessor)
    if older is None or older.label_id == ancestry.source:
        return ancestry
    #     vault 1    A ──── 100              B was recovered from here
    #     vault 2    A ──── 100 ─ 103        A's last upload before its crash: the label records 103
    #     vault 3    A ──── 100 ─────── 900  A ran on for an hour: the label keeps 100, which makes A a rival
    is_far_ahead = ancestry.predecessor_ms is not None and older.end_ms > ancestry.predecessor_ms + MAX_LEAD_MS
    return ancestry if is_far_ahead else ancestry.with_end(older.end)


def _ancestry_for_label(lineage: Lineage, vault: Vault, ancestry: Ancestry) -> Ancestry:
    """Like `ancestry_in`, but a predecessor that has writes which a survivor lacks stays ahead, and so is its rival."""
    older, found = lineage.named(ancestry.predecessor), replace(ancestry_in(lineage, ancestry), survivor_log=())
    if older is None or ancestry.fork_index is not None or not ancestry.survivor_log:
        return found
    # The survivor of a lost quorum may have stopped at entry 100, while its leader acknowledged and archived up to 120.
    # Recording 120 would hide that loss. The time 0 marks this case for the error of `Lineage`.
    shared = find_missed_writes(vault.at(older.url), ancestry.survivor_log)
    return (
        found if shared is None else replace(found, predecessor_index=min(shared, older.last_index), predecessor_ms=0)
    )


def own_archive(lineage: Lineage, vault: Vault, succession: Succession) -> ClusterArchive:
    """Returns a running cluster's archive, which is empty if it has not written its label at `vault` yet."""
    if (own := lineage.at(vault.url)) is not None:
        return own
    ancestry = None if succession.ancestry is None else _ancestry_for_label(lineage, vault, succession.ancestry)
    return ClusterArchive(
        vault.url, succession.cluster_id, succession.predecessor[:ID_DIGITS], 0, 0, has_backup=False, ancestry=ancestry
    )


def parse_ancestry(label: Label) -> Ancestry | None:
    """Returns the origin that a label records, or None for the first cluster of a family. Raises DamagedLabel."""
    try:
        return msgspec.convert(label, Ancestry) if "family" in label else None
    except msgspec.ValidationError as error:
        raise DamagedLabel(f"{LABEL} of the cluster {label['cluster_id']} is damaged: {error}.") from error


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


def _read_archive(vault: Vault, location: str, known: ClusterArchive | None) -> ClusterArchive | None:
    """Summarizes the cluster at a location. Returns None if there is neither a label nor a base backup."""
    label, ancestry, found = None, None, _LOCATION.search(location)
    with suppress(DamagedLabel):
        stored = vault.label()
        ancestry = parse_ancestry(stored or {})
        # Assigned last, so that a label whose ancestry is damaged counts as unreadable as a whole.
        label = stored
    images = frozenset(name.split("/")[1] for name, _ in vault.names(IMAGES) if name.endswith("/manifest"))
    if label is None and not images and not vault.exists(LABEL):
        return None
    if label is not None:
        cluster_id = label["cluster_id"]
    else:
        cluster_id = found["id"] if found else next((one.cluster_id for one in list_contents(vault).images), "")
    tail_index, last_mark = (0, None) if known is None else (known.tail_index, known.last_mark)
    marks, segments = list_marks(vault, last_mark), list_segments(vault, tail_index)
    if tail_index and not segments:  # that segment was merged or deleted
        segments = list_segments(vault)
    return ClusterArchive(
        url=location,
        cluster_id=cluster_id,
        predecessor=ancestry.predecessor[:ID_DIGITS] if ancestry else (found["predecessor"] if found else None) or "",
        created_ms=(label or {}).get("created_ms", 0),
        end_ms=listing_end_ms(vault, marks, segments),
        has_backup=bool(images),
        last_index=max((segment.last_index for segment in segments), default=0),
        images=images,
        has_label=label is not None,
        tail_index=segments[-1].first_index if segments else 0,
        last_mark=marks[-1] if marks else None,
        ancestry=ancestry,
        label_id=(label or {}).get("id", ""),
    )
