"""The documents that say where a cluster comes from, and whether it may accept writes.

A cluster that is recovered from a vault, or promoted from a standby, gets a new ID. It is the *successor* of the
cluster whose data it continues, and the last log entry that both share is the *fork*. A first cluster and all its
successors form a *family*. Each promotion writes a numbered *claim* into the vault, and the cluster that wrote the
highest number should be the only one that accepts writes. A cluster therefore has one of three roles:

    current    It accepts writes. Every cluster starts in this role, and `rewinddb promote` returns to it.
    demoted    `rewinddb demote` has made it read-only, so that a standby can take over without loss.
    replaced   It has read a newer claim of another cluster, and is read-only. That claim *fences* it.

`backup/vaults/DESIGN.md` follows three clusters through these roles.

Invariant: the stored state applies only to the cluster whose ID it holds. A standby, a restore, a branch or a copy has
the document of the cluster that it comes from, and is never stopped by it.
"""

from typing import Final, Literal, NamedTuple

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.log.effect import Effect

KEY: Final = "cluster"
SETTLED_AFTER_S: Final = 7 * 86_400  # a promoted cluster that has run for this long is no rehearsal
Role = Literal["current", "demoted", "replaced"]
TermEnds = tuple[tuple[int, int], ...]
"""The end of a log as (log index, Raft term): an entry that is committed, then the last one of each Raft term."""


class Ancestry(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Where a successor comes from. The labels of its vaults have the same fields.

    Attributes:
        family: the ID of the first cluster.
        fork_index: the last log entry that it shares with its predecessor, if the predecessor's archived log is known
            to lead there.
        predecessor_index, predecessor_ms: where the predecessor's archived log ended when the successor was created.
            The time is by the predecessor's clock. If a survivor lacks archived writes, they are the last shared entry
            and 0, so that the predecessor counts as having continued.
        source: the `id` in the label of the location where that was observed.
        survivor_log: where the log of the member ended that became this cluster by `--as-new-cluster`. A label has
            the result of comparing it with that vault instead.
    """

    family: str
    predecessor: str
    fork_index: int | None = None
    predecessor_index: int | None = None
    predecessor_ms: int | None = None
    source: str | None = None
    survivor_log: TermEnds = ()

    def with_end(self, end: ArchiveEnd) -> Ancestry:
        return replace(self, predecessor_index=end.last_index, predecessor_ms=end.end_ms, source=end.source)


class ArchiveEnd(NamedTuple):
    """How far a cluster has archived its log in one vault. `source` is the `id` in the label of that location."""

    last_index: int
    end_ms: int
    source: str


class Claim(Struct, frozen=True):
    """The record of a promotion, as stored in a vault. The promoted cluster is the claim's holder.

    Attributes:
        predecessor: the ID of the cluster that its holder continues, or "".
        discarded: the IDs of the successors that are not part of its holder's history.
        ancestors: the short IDs of all clusters from which its holder is known to descend, newest first.
        settled: how many of those, from the first on, are known to have been replaced for good.
    """

    predecessor: str = ""
    discarded: tuple[str, ...] = ()
    ancestors: tuple[str, ...] = ()
    settled: int = 0


class Replacement(Document, frozen=True, kw_only=True):
    """The claim of another cluster that has fenced this one, and the ID of the vault in which it was found."""

    number: int
    cluster_id: str
    vault_id: str


class Succession(Document, frozen=True, kw_only=True):
    """The system document that holds a cluster's origin and role.

    Attributes:
        number: the number of the claim by which it, or a predecessor, became current; 0 if there has been none.
        stop_index: the entry at which it stopped accepting writes; 0 while it is current.
    """

    cluster_id: str
    ancestry: Ancestry | None = None
    number: int = 0
    is_demoted: bool = False
    replaced_by: Replacement | None = None
    stop_index: int = 0

    @property
    def family(self) -> str:
        return self.cluster_id if self.ancestry is None else self.ancestry.family

    @property
    def predecessor(self) -> str:
        return "" if self.ancestry is None else self.ancestry.predecessor

    @property
    def is_survivor(self) -> bool:
        """Whether it continues the disk of a member of its predecessor, and not a vault."""
        return self.ancestry is not None and self.ancestry.fork_index is None

    @property
    def role(self) -> Role:
        return "replaced" if self.replaced_by is not None else "demoted" if self.is_demoted else "current"

    @property
    def is_current(self) -> bool:
        return self.role == "current"

    def is_fenced_by(self, number: int, cluster_id: str) -> bool:
        """Whether the newest claim of its family, which has this number and holder, replaces this cluster."""
        return cluster_id != self.cluster_id and number > self.number

    def refusal(self) -> str:
        """Returns the error message with which the cluster refuses writes, or "" if it is current."""
        if self.replaced_by is not None:
            return (
                f"This cluster is read-only, because the cluster {self.replaced_by.cluster_id} has replaced it.  "
                "Connect to that one, or see `rewinddb status`."
            )
        if self.is_demoted:
            return "This cluster is read-only, because it was demoted.  See `rewinddb status`."
        return ""

    def successor(
        self, cluster_id: str, fork_index: int | None, number: int = 0, end: ArchiveEnd | None = None
    ) -> Succession:
        """Returns the state of a new cluster that continues this one. `number` is that of the newest known claim."""
        ancestry = Ancestry(family=self.family, predecessor=self.cluster_id, fork_index=fork_index)
        ancestry = ancestry if end is None else ancestry.with_end(end)
        return Succession(cluster_id=cluster_id, ancestry=ancestry, number=max(self.number, number))

    def put(self, catalog: Catalog) -> Effect:
        return SUCCESSION.put(catalog, KEY, self)


SUCCESSION: Final = Collection("succession", Succession)


def succession_of(catalog: Catalog, cluster_id: str) -> Succession:
    """Returns the origin and role of a cluster.

    A cluster without a document of its own is the first of its family.
    """
    stored = SUCCESSION.get(catalog, KEY)
    return stored if stored is not None and stored.cluster_id == cluster_id else Succession(cluster_id=cluster_id)


def replaced_cluster(catalog: Catalog) -> str:
    """Returns the ID of the cluster that refuses reads because it is replaced, or "". Reads check it cheaply."""
    stored = SUCCESSION.get(catalog, KEY)
    return stored.cluster_id if stored is not None and stored.replaced_by is not None else ""


class Handover(Document, frozen=True, kw_only=True):
    """The system document that records what a cluster has taken over from its predecessor, and how long ago.

    A promotion may be a rehearsal, so the predecessor's backups are kept until the handover is *settled*, for example
    by SETTLED_AFTER_S of operation. These fields are not in `Succession`, which a standby passes on to its
    successor.

    Attributes:
        claim, number: the newest claim that the cluster itself has written.
        uptime_s: for how long it has held a claim beside its predecessors' backups, up to SETTLED_AFTER_S. It is
            measured on monotonic clocks.
        ended_source, ended_ms: the URL that its predecessor replicated and it does not, and since when.
    """

    cluster_id: str
    claim: Claim | None = None
    number: int = 0
    uptime_s: int = 0
    ended_source: str = ""
    ended_ms: int = 0

    def put(self, catalog: Catalog) -> Effect:
        return HANDOVER.put(catalog, KEY, self)


HANDOVER: Final = Collection("handover", Handover)


def handover_of(catalog: Catalog, cluster_id: str) -> Handover:
    """Returns a cluster's own `Handover`, or an empty one if the catalog has only that of a predecessor."""
    stored = HANDOVER.get(catalog, KEY)
    return stored if stored is not None and stored.cluster_id == cluster_id else Handover(cluster_id=cluster_id)
