"""Lets a resumed changefeed check that its position belongs to this cluster's history.

A log index is not enough for that: after a recovery, the same index can mean a different write. So the log is divided
into *stretches*, and a position also names the stretch that contains it.

A stretch is the log written during one leadership. Its first entry stores its document under a random ID. Raft terms
could not serve, because they repeat after a disk is rolled back.

Invariant: a document counts only in the cluster whose ID it holds. A successor takes over those of its predecessor, up
to the fork. A restore, a branch or a copy does not.
"""

from bisect import bisect_right
from itertools import pairwise
from typing import Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.log.effect import Effect

ID_BYTES: Final = 8


class Stretch(Document, frozen=True, kw_only=True, omit_defaults=True):
    """The part of the log that one leader wrote, from `first_index` to the start of the next stretch.

    A stretch that was inherited from a predecessor ends at `fork_index` at the latest.
    """

    cluster_id: str
    first_index: int
    fork_index: int | None = None


STRETCHES: Final = Collection("log_stretches", Stretch)


def _in_order(catalog: Catalog, cluster_id: str) -> list[tuple[str, Stretch]]:
    own = [item for item in STRETCHES.all(catalog).items() if item[1].cluster_id == cluster_id]
    return sorted(own, key=lambda item: item[1].first_index)


def beginning_effects(catalog: Catalog, stretch_id: str, stretch: Stretch, retained_index: int) -> list[Effect]:
    """Returns the effects of a stretch's first entry, which also prunes those that cannot be replayed any more.

    `catalog` may lag. Without a stretch of this cluster, it may even lack the entry that takes over the others.
    """
    own = _in_order(catalog, stretch.cluster_id)
    obsolete = STRETCHES.all(catalog).keys() - dict(own).keys() if own else set()
    trimmed = [
        one.first_index
        for (_, one), (_, following) in pairwise(own)
        if one.fork_index is None and following.first_index < retained_index
    ]
    obsolete |= {key for key, one in own if trimmed and one.first_index <= trimmed[-1]}
    return [STRETCHES.put(catalog, stretch_id, stretch), *map(STRETCHES.delete, sorted(obsolete))]


def inheriting_effects(catalog: Catalog, predecessor: str, successor: str, fork_index: int) -> list[Effect]:
    """Returns the effects by which a successor accepts its predecessor's positions up to the fork."""
    return [
        STRETCHES.put(catalog, key, replace(one, cluster_id=successor, fork_index=one.fork_index or fork_index))
        for key, one in _in_order(catalog, predecessor)
    ]


class StretchList:
    """Looks up a cluster's stretches in its applied catalog."""

    def __init__(self, catalog: Catalog, cluster_id: str) -> None:
        self._catalog = catalog
        self._cluster_id = cluster_id
        self._revision = -1
        self._stretches: list[tuple[str, Stretch]] = []

    def name_for(self, log_index: int) -> str:
        """Returns the stretch ID to put into a position, or "" if none is known."""
        return self._find(log_index)[0]

    def contains(self, stretch_id: str, log_index: int) -> bool:
        return self._find(log_index)[0] == stretch_id

    def is_inherited(self, log_index: int) -> bool:
        """Whether a predecessor wrote an entry."""
        return self._find(log_index)[1]

    def _find(self, log_index: int) -> tuple[str, bool]:
        if self._revision != self._catalog.revision:
            self._revision = self._catalog.revision
            self._stretches = _in_order(self._catalog, self._cluster_id)
        if count := bisect_right(self._stretches, log_index, key=lambda item: item[1].first_index):
            stretch_id, stretch = self._stretches[count - 1]
            if stretch.fork_index is None or log_index <= stretch.fork_index:
                return stretch_id, stretch.fork_index is not None
        return "", False
