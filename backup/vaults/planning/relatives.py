"""Finds the clusters in a vault that continue the same data as a given one. Does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from rewinddb.backup.vaults.planning.successors import ClusterArchive, discarded_ids, is_claimed, predecessors


class Relative(Struct, frozen=True, kw_only=True):
    """A predecessor of a cluster, or a successor of it or of another cluster of its family.

    Attributes:
        last_index, end_ms: the end of its archived log.
    """

    cluster_id: str
    url: str
    is_predecessor: bool
    is_discarded: bool
    last_index: int
    end_ms: int

    @property
    def is_rival(self) -> bool:
        """Whether it competes for the vault's URL. A predecessor does so only while it writes."""
        return not self.is_predecessor and not self.is_discarded

    @property
    def end(self) -> tuple[int, int]:
        return self.last_index, self.end_ms


def find_relatives(
    cluster_id: str, family: str, archives: Sequence[ClusterArchive], predecessor: str = ""
) -> list[Relative]:
    """Copies are no relatives. A successor that is the first of its own family is one.

    `predecessor` is the ID of the cluster's own, which the vault does not show until the cluster has written to it.
    """
    own = next((one for one in archives if one.cluster_id == cluster_id), None)
    last = next((one for one in archives if one.cluster_id == predecessor), None) if predecessor else None
    earlier = predecessors(own, archives) if own else [*predecessors(last, archives), last] if last else []
    discarded = discarded_ids(archives)
    return [
        Relative(
            cluster_id=one.cluster_id,
            url=one.url,
            is_predecessor=one in earlier,
            is_discarded=one.cluster_id in discarded,
            last_index=one.last_index,
            end_ms=max(one.end_ms, one.created_ms),
        )
        for one in archives
        if one is not own
        and (one in earlier or any(older.family == family for older in (one, *predecessors(one, archives))))
    ]


def erasing_archives(
    archive: ClusterArchive, archives: Sequence[ClusterArchive], successors: Sequence[str] = ()
) -> list[ClusterArchive]:
    """Returns the other clusters whose erasures hide all versions of a row in `archive`.

    They are its successors, and for a discarded cluster also those that remain, if they hold the newest claim or lead
    to its holder. One without a claim may be a staging server, and counts only if it is among `successors`.
    """
    discarded = discarded_ids(archives)
    related = {one.cluster_id for one in find_relatives(archive.cluster_id, archive.family, archives)}
    return [
        one
        for one in archives
        if one.cluster_id in related - discarded
        and (is_claimed(one, archives) or one.cluster_id in successors)
        and (archive.cluster_id in discarded or archive in predecessors(one, archives))
    ]
