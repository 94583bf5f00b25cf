"""Works out how the clusters in a vault are related, which one is current, and what each may do to the others.

Each recovery adds a cluster to the vault, in a location of its own (`successors`). The location's label names the
cluster's predecessor and the fork, which is the last log entry that both share. The clusters thus form trees:

    A ──► B ──► C     C was promoted last, so it holds the newest claim (`format/claims`).
          └───► R     R is a rehearsal. Unless a claim discards it, it is a rival of C.

`Lineage` holds these trees, and answers three questions without any I/O:

1. Which cluster does the vault's URL mean? It means the holder of the newest claim. A successor without a claim takes
   its predecessor's place for as long as the predecessor's log does not grow. If that leaves a doubt, the answer is
   `AmbiguousCluster`.
2. What is a cluster's history? It is the cluster's own log, preceded by that of each predecessor up to the fork.
3. May a cluster delete or erase in the backups of another? Only a claim allows that. A recovery from backups writes
   no claim, because the vault cannot tell it from a staging server.

The clocks of two clusters may disagree. They are compared only to warn or to refuse, for old labels that record no
fork, and to assign a target time to one side of a promotion.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, pairwise, takewhile
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.model.errors import RewindError
from rewinddb.model.succession import SETTLED_AFTER_S, Ancestry, ArchiveEnd, Claim
from rewinddb.model.text.formatting import format_time

ID_DIGITS: Final = 8
CLOCK_SLACK_MS: Final = 10_000  # tolerated clock skew between two clusters
RUNNING_MS: Final = 30_000  # a running cluster writes into its vault more often than this

NOT_PROMOTED: Final = "this cluster does not hold the vault's newest claim"
NOT_CURRENT: Final = "the vault's URL does not lead to this cluster"
NOT_SETTLED: Final = "the handover may be a rehearsal; seven days of operation or `rewinddb promote` settle it"


class AmbiguousCluster(RewindError):
    """The vault does not show which of its clusters has the current data."""


class LockedClaim(AmbiguousCluster):
    """The newest claim cannot be decrypted, so the user must supply a key rather than choose a cluster."""


@dataclass(frozen=True, slots=True)
class ClusterArchive:
    """A summary of what one cluster has stored in a vault.

    Attributes:
        predecessor: the short ID of the cluster that it succeeds, or "".
        last_index: the last entry of its archived log.
        images: the names of its base backups.
        has_label: without a readable label, `cluster_id` may be short or empty, and `created_ms` is 0.
        tail_index, last_mark: the first entry of its last segment, and its newest mark. A later listing begins there.
        ancestry: what its label says of its origin; None for the first cluster of a family.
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
    label_id: str = ""
    last_mark: IdleMark | None = field(default=None, compare=False)

    @property
    def short_id(self) -> str:
        return self.cluster_id[:ID_DIGITS]

    @property
    def family(self) -> str:
        return self.cluster_id if self.ancestry is None else self.ancestry.family

    @property
    def fork_index(self) -> int | None:
        """The last entry that it shares with its predecessor, if that is recorded."""
        return None if self.ancestry is None else self.ancestry.fork_index

    @property
    def predecessor_index(self) -> int | None:
        """Where its predecessor's log ended when it was created, if that is recorded."""
        return None if self.ancestry is None else self.ancestry.predecessor_index

    @property
    def end(self) -> ArchiveEnd:
        return ArchiveEnd(self.last_index, self.end_ms, self.label_id)

    @property
    def has_data(self) -> bool:
        return self.has_backup or self.last_index > 0

    @property
    def is_restorable(self) -> bool:
        """Whether it has a base backup, or continues the log of its predecessor."""
        return self.has_backup or self.fork_index is not None

    def is_running(self, now_ms: int) -> bool:
        """Whether the cluster has written to the vault so recently that it appears to be running."""
        return abs(now_ms - self.end_ms) <= RUNNING_MS

    def has_outlived(self, successor: ClusterArchive) -> bool:
        """Whether it has written to the vault since its direct successor was created."""
        ancestry = successor.ancestry
        if successor.predecessor != self.short_id:
            return False
        if ancestry is not None and ancestry.predecessor_index is not None:
            return (self.last_index, self.end_ms) > (ancestry.predecessor_index, ancestry.predecessor_ms or 0)
        if successor.fork_index is not None:
            return self.last_index > successor.fork_index
        return successor.has_label and self.end_ms > successor.created_ms + CLOCK_SLACK_MS


class LogPart(NamedTuple):
    """The entries of a history that one cluster has archived. `last_index` is None for the newest part."""

    archive: ClusterArchive
    first_index: int
    last_index: int | None


class Inherited(NamedTuple):
    """How much of a predecessor's log belongs to the history of a later cluster.

    `archive` is the predecessor, and `successor` is the next cluster on the way to the later one.

    Attributes:
        last_index: its last entry that the history includes; None if no fork is recorded.
        is_independent: it has continued beside a successor without a claim, so its later data are its own.
    """

    archive: ClusterArchive
    successor: ClusterArchive
    last_index: int | None
    is_independent: bool


class Relative(Struct, frozen=True, kw_only=True):
    """Another cluster of the same family, as seen from a cluster that is checking for rivals.

    Attributes:
        is_independent: see `Inherited`.
        last_index, end_ms: the end of its archived log.
        shared_index: the last entry that both clusters have; None if its archived log does not lead back there.
    """

    cluster_id: str
    url: str
    is_predecessor: bool
    is_independent: bool
    is_discarded: bool
    last_index: int
    end_ms: int
    shared_index: int | None

    @property
    def is_rival(self) -> bool:
        """Whether it competes for the vault's URL."""
        return self.is_independent if self.is_predecessor else not self.is_discarded

    @property
    def end(self) -> tuple[int, int]:
        return self.last_index, self.end_ms


@dataclass(frozen=True)
class Lineage:
    """The clusters of the vault at the base URL `url`, and the newest claim of each family."""

    url: str
    archives: Sequence[ClusterArchive]
    claims: Mapping[str, NewestClaim] = field(default_factory=dict)

    def at(self, url: str) -> ClusterArchive | None:
        """Returns the cluster that archives at exactly this location, if any."""
        return next((one for one in self.archives if one.url == url.rstrip("/")), None)

    def named(self, cluster_id: str) -> ClusterArchive | None:
        """Returns the cluster with this full or short ID, if the vault has it."""
        return self._by_id.get(cluster_id[:ID_DIGITS])

    def knows(self, cluster_id: str) -> bool:
        """Whether the vault has a cluster, or one that descends from it."""
        return any(cluster_id[:ID_DIGITS] in (one.short_id, *self.ancestors(one)) for one in self.archives)

    def chosen(self, prefix: str) -> ClusterArchive:
        """Returns the cluster whose ID begins with `prefix`. Raises AmbiguousCluster."""
        found = [one for one in self.archives if one.cluster_id.startswith(prefix)]
        if len(found) != 1:
            raise self._ambiguous(f"It has no single cluster {prefix}")
        return found[0]

    def exact_url(self, archive: ClusterArchive) -> str:
        """Returns a URL that leads to this cluster, whatever its successors."""
        return f"{self.url}/cluster={archive.short_id}"

    # -- which cluster is current

    def select(
        self, url: str, cluster: str = "", *, target: RecoveryTarget | None = None, now_ms: int | None = None
    ) -> list[ClusterArchive]:
        """Finds the cluster that a request for `url` means. Raises AmbiguousCluster.

        The result is the path to that cluster: it is the last item, and follows the predecessors that were passed.

        Args:
            cluster: a prefix of a cluster ID, which selects that cluster.
            target: selects the first cluster that has it. Otherwise the current one is meant.
            now_ms: lets a cluster that is running count as not replaced by a copy. A recovery omits it, because the
                cluster that it replaces has stopped, however recently.
        """
        if cluster:
            return [self.chosen(cluster)]
        path, first = [], self.at(url)
        for archive in self.succession(url):
            path.append(archive)
            certain = (one for one in self.direct_successors(archive) if self.is_claimed(one) or one == first)
            if target is not None and self.has_target(archive, target, next(certain, None)):
                return path
        is_base = url.rstrip("/") == self.url  # any other URL already says which copy is meant
        if is_base and (now_ms is None or not path[-1].is_running(now_ms)):
            self._check_not_replaced(path[-1])
        return path

    def current(self, url: str, cluster: str = "") -> ClusterArchive | None:
        """Returns the cluster that `select` finds for a recovery, or None for an empty vault."""
        return self.select(url, cluster)[-1] if self.archives or cluster else None

    def has_target(
        self, archive: ClusterArchive, target: RecoveryTarget, successor: ClusterArchive | None = None
    ) -> bool:
        """Whether a target is within a cluster's history. What it wrote after a claim by `successor` does not count."""
        if target.image:
            return target.image in archive.images
        if not archive.is_restorable or not any(part.archive.has_backup for part in self.log_parts(archive)):
            return False  # its history has expired, and a successor can say what is left
        fork_index = None if successor is None else successor.fork_index
        # After a fork, the same log index names two different entries:
        #
        #     A  ──── 100 ──── 110       unaware that it was replaced
        #     B        └──── 105 ──►     promoted
        #
        # `index:105` must mean B's entry, although A has one too.
        if (index := target.drop_index if target.index is None else target.index) is not None:
            return index <= min(archive.last_index, fork_index or archive.last_index)
        if target.time_ms is None or target.is_relative:
            return False
        if successor is not None and target.time_ms > successor.created_ms:  # whose history includes the time before
            return False
        return target.time_ms <= archive.end_ms or (fork_index is not None and archive.last_index > fork_index)

    def direct_successors(self, archive: ClusterArchive) -> list[ClusterArchive]:
        return [one for one in self.archives if one.predecessor == archive.short_id != ""]

    def succession(self, url: str) -> Iterator[ClusterArchive]:
        """Yields the clusters from `url` to the current one. Raises AmbiguousCluster on reaching an unclear step."""
        is_base = url.rstrip("/") == self.url
        current = self.at(url) or (self._without_first_cluster() if is_base else None)
        if current is None:
            raise self._ambiguous(f"It has no single cluster at {url}")
        passed: list[ClusterArchive] = []
        while True:
            claimed = self._claimed_path(current, is_base and not passed)
            yield from (steps := claimed or [current])
            passed += steps
            current = steps[-1]
            is_side_branch = current.cluster_id in self.discarded
            successors = [one for one in self._successors(current, is_side_branch) if one not in passed]
            if not successors:
                break
            current = self._unclaimed_step(current, successors)
        # If B's location was deleted from A ──► B ──► C, the walk ends at A. Restoring A would silently lose all that C
        # has written.
        for orphan in self._orphans:
            is_later = orphan.family == current.family and (orphan.fork_index or -1) >= current.last_index
            if is_base and is_later and orphan.has_data and orphan not in passed:
                raise self._ambiguous(f"{orphan.cluster_id} continues the cluster {orphan.predecessor}, which it lacks")

    def recovery_url(self, archive: ClusterArchive) -> str:
        """Returns the URL that must lead to a cluster: the base URL, unless it is a copy or descends from one."""
        line, first = [*self.predecessors(archive), archive], self.at(self.url)
        is_of_first = first is None or line[0].ancestry is None or line[0].family == first.family
        is_from_base = (first or self._without_first_cluster()) in line
        return self.url if is_from_base or (line[0].predecessor and is_of_first) else line[0].url

    def misdirection(self, archive: ClusterArchive) -> str:
        """Checks that a recovery would find this running cluster. Returns why it would not, or ""."""
        try:
            *_, current = self.succession(url := self.recovery_url(archive))
        except AmbiguousCluster as error:
            return error.message
        return "" if current == archive else describe_misdirection(url, current, archive)

    def _check_not_replaced(self, current: ClusterArchive) -> None:
        """Detects a copy that an operator has apparently put into production in place of `current`.

        Raises AmbiguousCluster if a younger copy has run longer without a cluster than beside it.
        """
        for one in self._undecided(current):
            if one.created_ms > current.created_ms:
                #     current  ├───────────────┤
                #     copy            ├─beside─┼───alone───┤
                #
                # A staging copy that ran beside production for a month must not block its recovery an hour after a
                # crash. A copy that was made after production had stopped is probably its replacement.
                beside_ms, alone_ms = current.end_ms - one.created_ms, one.end_ms - current.end_ms
                if beside_ms < 0 or alone_ms > max(beside_ms, CLOCK_SLACK_MS):
                    raise self._ambiguous(f"{one.cluster_id} may have replaced {current.cluster_id}")

    def later_writers(self, archive: ClusterArchive) -> list[ClusterArchive]:
        """Returns the clusters that have a backup and were written later, except predecessors and discarded ones."""
        return [one for one in self._undecided(archive) if one.end_ms > archive.end_ms]

    def later_without_backup(self, archive: ClusterArchive) -> list[ClusterArchive]:
        """Returns the clusters that were written later, and whose writes cannot be restored."""
        later = (one for one in self.archives if not one.is_restorable and one.end_ms > archive.end_ms)
        return [one for one in later if one not in self.predecessors(archive)]

    # -- its history

    def predecessors(self, archive: ClusterArchive) -> list[ClusterArchive]:
        """Returns the clusters from which one descends, as far as the vault has them, oldest first."""
        found = {archive.url: archive}
        while (older := self._nearest_ancestor(archive)) is not None and older.url not in found:
            found[older.url] = archive = older
        return list(found.values())[:0:-1]

    def inherited(self, archive: ClusterArchive) -> list[Inherited]:
        """Returns how much of each predecessor belongs to a cluster's history, oldest first."""
        found: list[Inherited] = []
        last_index = None
        for newer, older in pairwise(reversed([*self.predecessors(archive), archive])):
            fork_index = newer.fork_index if newer.predecessor == older.short_id else None
            # A later fork can lie before an earlier one. Here C was recovered from B's history at entry 80, so it
            # inherits A's log only up to 80, and none of B's own entries:
            #
            #     A  ──── 80 ──── 100
            #     B        │       └──── 150
            #     C        └──── 120
            last_index = fork_index if fork_index is None or last_index is None else min(fork_index, last_index)
            is_independent = not self.is_claimed(newer) and older.has_outlived(newer)
            found.insert(0, Inherited(older, newer, last_index, is_independent))
        return found

    def log_parts(self, archive: ClusterArchive) -> list[LogPart]:
        """Returns the parts of a cluster's log, oldest first, as far back as the forks are recorded."""
        parts = [LogPart(archive, (archive.fork_index or 0) + 1, None)]
        for older, _, last_index, _ in reversed(self.inherited(archive)):
            if last_index is None:
                break
            if (older.fork_index or 0) < last_index:  # otherwise its successor has none of its entries
                parts.insert(0, LogPart(older, (older.fork_index or 0) + 1, last_index))
        return parts

    def relatives(self, archive: ClusterArchive) -> list[Relative]:
        """Returns a cluster's predecessors, and all other clusters that belong to its family or descend from it.

        A copy has no predecessor and begins a family of its own, so it is not a relative.
        """
        earlier = {one.archive.url: one.is_independent for one in self.inherited(archive)}
        return [
            Relative(
                cluster_id=one.cluster_id,
                url=one.url,
                is_predecessor=one.url in earlier,
                is_independent=earlier.get(one.url, False),
                is_discarded=one.cluster_id in self.discarded,
                last_index=one.last_index,
                end_ms=max(one.end_ms, one.created_ms),
                shared_index=self._shared_index(archive, one),
            )
            for one in self.archives
            if one.cluster_id != archive.cluster_id
            and (one.url in earlier or any(older.family == archive.family for older in (one, *self.predecessors(one))))
        ]

    # -- claims

    @cached_property
    def discarded(self) -> frozenset[str]:
        """The IDs of the clusters that the newest claims discard."""
        return frozenset(cluster_id for claim in self.claims.values() for cluster_id in claim.content.discarded)

    def held_claim(self, archive: ClusterArchive) -> NewestClaim | None:
        """Returns the newest claim of a cluster's family, if it is valid and this cluster holds it."""
        claim = self.claims.get(archive.family)
        return claim if claim and claim.cluster_id == archive.cluster_id and self.is_claimed(archive) else None

    def is_claimed(self, archive: ClusterArchive) -> bool:
        """Whether a cluster holds the newest claim of a family, or is an ancestor of the holder."""
        return archive.url in self._claimed_urls

    def ancestors(self, archive: ClusterArchive) -> tuple[str, ...]:
        """Returns the short IDs of all clusters from which one descends, newest first.

        Unlike `predecessors`, this includes clusters that the vault lacks, if a claim or a label names them.
        """
        found: list[str] = []
        for one in (archive, *reversed(self.predecessors(archive))):
            found += [one.short_id, one.predecessor, *self._recorded_ancestors(one)]
        return tuple(dict.fromkeys(filter(None, found)))[1:]

    def next_claim(self, predecessor: ClusterArchive, successor_id: str, is_lossless: bool, uptime_s: int) -> Claim:
        """Returns the claim that a standby of `predecessor` writes when it is promoted.

        `is_lossless` says that the standby has every write, which settles the handover. `uptime_s` comes from the
        predecessor's `Handover`, and may settle the earlier ones.
        """
        others = {one.cluster_id for one in self.relatives(predecessor) if not one.is_predecessor} - {successor_id}
        ancestors, settled = self.ancestors(predecessor), 0
        if (claim := self.held_claim(predecessor)) is not None:
            others.update(claim.content.discarded)  # another vault may have them
            settled = len(ancestors) if uptime_s >= SETTLED_AFTER_S else claim.content.settled
        replaced = (predecessor.short_id, *ancestors[:settled]) if is_lossless else ()
        return build_claim(predecessor.cluster_id, [ancestors], others, lambda one: one in replaced)

    def left_behind(self, cluster_id: str, holder: str) -> list[str]:
        """Returns the IDs of the later clusters whose writes a new successor of a cluster lacks, newest first.

        `holder` wrote the claim that the successor replaces, or is "". It may have left nothing else in the vault.
        """
        archive = self.named(cluster_id)
        line = (cluster_id[:ID_DIGITS], *(self.ancestors(archive) if archive else ()))
        later = [
            one for one in self.archives if archive in self.predecessors(one) and one.cluster_id not in self.discarded
        ]
        found = [one.cluster_id for one in sorted(later, key=lambda one: -len(self.predecessors(one)))]
        return [holder, *found] if holder and holder[:ID_DIGITS] not in line and holder not in found else found

    # -- power over other clusters

    def erasing(self, archive: ClusterArchive, successors: Collection[str] = ()) -> list[ClusterArchive]:
        """Returns the other clusters whose erasures hide all versions of a row in `archive`.

        They are its successors, and for a discarded cluster also those that remain, if they are claimed. One without a
        claim counts only if it is among `successors`, as whose past `archive` is being read.
        """
        is_discarded = archive.cluster_id in self.discarded
        related = {one.cluster_id for one in self.relatives(archive)} if is_discarded else set()
        claimed = (one for one in self.archives if self.is_claimed(one) or one.cluster_id in successors)
        return [one for one in claimed if one.cluster_id in related or archive in self.predecessors(one)]

    def protections(self, archive: ClusterArchive, uptime_s: int) -> dict[str, str]:
        """Decides whether a cluster may delete the backups of its predecessors.

        The result maps each predecessor's ID to the reason for keeping its backups, or to "" if there is none.

        What protects one predecessor also protects the older ones, which are its history.

        Args:
            uptime_s: how long the cluster has run since its promotion, according to its `Handover`.
        """
        claim, is_recent, found = self.held_claim(archive), uptime_s < SETTLED_AFTER_S, {}
        reason = NOT_PROMOTED if claim is None else NOT_CURRENT if self.misdirection(archive) else ""
        settled = () if claim is None else claim.content.ancestors[: claim.content.settled]
        # In A ──► B ──► C, suppose that A was demoted, but C is only a rehearsal. B is then still production, and may
        # need A's backups. So the walk begins at B, and keeps the first reason that it finds.
        for older, *_ in reversed(self.inherited(archive)):
            if is_recent and older.short_id not in settled:
                reason = reason or NOT_SETTLED
            found[older.cluster_id] = reason
        return found

    # -- internals

    @cached_property
    def _by_id(self) -> dict[str, ClusterArchive]:
        return {one.short_id: one for one in self.archives if one.cluster_id}

    @cached_property
    def _claimed_urls(self) -> frozenset[str]:
        holders = filter(None, (self._holder(claim) for claim in self.claims.values() if not claim.problem))
        remaining = (holder for holder in holders if holder.cluster_id not in self.discarded)
        return frozenset(one.url for holder in remaining for one in (holder, *self.predecessors(holder)))

    @cached_property
    def _orphans(self) -> list[ClusterArchive]:
        """The successors that are not discarded, and whose direct predecessor the vault lacks."""
        remaining = (one for one in self.archives if one.cluster_id not in self.discarded)
        return [one for one in remaining if one.predecessor and self.named(one.predecessor) is None]

    def _shared_index(self, archive: ClusterArchive, other: ClusterArchive) -> int | None:
        # The histories part at the earliest fork that only one of them has taken. If B left A at 100 and R left A at
        # 80, then B and R share the log up to 80.
        own, others = ({one, *self.predecessors(one)} for one in (archive, other))
        forks = [one.fork_index or one.predecessor_index for one in own - others]
        forks += [one.fork_index for one in others - own]
        return None if None in forks else min(filter(None, forks), default=None)

    def _holder(self, claim: NewestClaim) -> ClusterArchive | None:
        """Returns the cluster that wrote a claim, or its nearest ancestor if the promotion created no location."""
        ids = (claim.cluster_id, claim.content.predecessor, *claim.content.ancestors)
        return next(filter(None, map(self.named, ids)), None)

    def _recorded_ancestors(self, archive: ClusterArchive) -> Sequence[str]:
        """Returns a cluster's ancestors, newest first, if the newest claim lists them."""
        claim = self.claims.get(archive.family)
        line = () if claim is None else (claim.cluster_id[:ID_DIGITS], *claim.content.ancestors)
        return line[line.index(archive.predecessor) :] if archive.predecessor in line else ()

    def _nearest_ancestor(self, archive: ClusterArchive) -> ClusterArchive | None:
        if not archive.predecessor:
            return None
        ids = (archive.predecessor, *self._recorded_ancestors(archive), archive.family)
        return next(filter(None, map(self.named, ids)), None)

    def _without_first_cluster(self) -> ClusterArchive | None:
        """Returns where the base URL begins if the first cluster's files were deleted, or synced below it."""
        if not self._orphans:
            firsts = [one for one in self.archives if not one.predecessor and self.direct_successors(one)]
            return firsts[0] if len(firsts) == 1 else None
        claimed = [one for one in self._orphans if self.is_claimed(one)]
        if claimed and len({one.family for one in self._orphans}) == 1:
            return claimed[0]
        return self._orphans[0] if len(self._orphans) == 1 else None

    def _claimed_path(self, start: ClusterArchive, is_base: bool) -> list[ClusterArchive]:
        """Returns the clusters from `start` to the holder of its family's newest claim, if it leads there.

        The base URL leads to the holder from anywhere but its successors, and through all its predecessors.
        """
        claim = self.claims.get(start.family)
        if claim is not None and claim.key_hint:
            raise LockedClaim(claim.problem, claim.key_hint)
        if claim is not None and claim.problem:
            raise self._ambiguous(f"Its newest claim cannot be used: {claim.problem.removesuffix('.')}")
        holder = None if claim is None else self._holder(claim)
        if holder is None or (holder in self.predecessors(start) and start.cluster_id not in self.discarded):
            holder = start
        path = [*self.predecessors(holder), holder]
        return path if is_base else path[path.index(start) :] if start in path else []

    def _successors(self, archive: ClusterArchive, with_discarded: bool) -> list[ClusterArchive]:
        """Returns the nearest successors with anything to restore, skipping those that have nothing."""
        found: list[ClusterArchive] = []
        pending, passed = [archive.short_id], {archive}
        if (claim := self.claims.get(archive.family)) is not None and self._holder(claim) == archive:
            pending.append(claim.cluster_id[:ID_DIGITS])
        while pending:
            short_id = pending.pop()
            for one in self.archives:
                is_younger = one.ancestry is not None or not one.has_label or one.created_ms >= archive.created_ms
                counts = is_younger and (with_discarded or one.cluster_id not in self.discarded)
                if one.predecessor == short_id != "" and one not in passed and counts:
                    passed.add(one)
                    # A recovery that failed just after writing its label must not make the next attempt ambiguous.
                    if one.is_restorable and one.has_data:
                        found.append(one)
                    else:
                        pending.append(one.short_id)
        return found

    def _unclaimed_step(self, current: ClusterArchive, successors: Sequence[ClusterArchive]) -> ClusterArchive:
        """Picks the successor to follow where the family's claim does not decide. Raises AmbiguousCluster.

        A successor that has begun a family of its own, and is claimed there, takes precedence.
        """
        candidates = list(filter(self.is_claimed, successors)) or successors
        if len(candidates) > 1:
            raise self._ambiguous(f"Several clusters were recovered from {current.cluster_id}")
        if any(one.is_independent for one in self.inherited(candidates[0]) if one.archive == current):
            if (ancestry := candidates[0].ancestry) is not None and ancestry.predecessor_ms == 0:
                raise self._ambiguous(f"{current.cluster_id} has writes that its surviving member lacks")
            raise self._ambiguous(f"{current.cluster_id} kept writing after another cluster was recovered from it")
        return candidates[0]

    def _undecided(self, archive: ClusterArchive) -> list[ClusterArchive]:
        """Returns the clusters with a backup that `archive` has not replaced, and that no claim discards."""
        line = (archive, *(one.archive for one in self.inherited(archive) if not one.is_independent))
        return [
            one for one in self.archives if one.has_backup and one not in line and one.cluster_id not in self.discarded
        ]

    def _ambiguous(self, why: str) -> AmbiguousCluster:
        listed = "; ".join(
            f"{one.short_id} at {one.url}, "
            + (f"last written {format_time(one.end_ms)}" if one.is_restorable else "without a backup")
            for one in self.archives
        )
        return AmbiguousCluster(
            f"The vault does not show which cluster is meant. {why}. It holds: {listed or 'nothing'}.",
            "Choose one with --bootstrap-cluster ID.",
        )


def build_claim(
    predecessor: str, lines: Iterable[Sequence[str]], others: Iterable[str], is_settled: Callable[[str], bool]
) -> Claim:
    """Returns the content of a claim, for a standby or for a running cluster.

    Args:
        predecessor: the ID of the cluster that its holder continues, or "".
        lines: the holder's ancestors as each vault or record knows them: short IDs, newest first.
        others: the IDs of the family's other clusters. Those that are no ancestors are discarded.
        is_settled: whether the ancestor with this short ID is known to be replaced for good.
    """
    known = chain([predecessor[:ID_DIGITS]], *sorted(lines, key=len, reverse=True))
    ancestors = tuple(dict.fromkeys(filter(None, known)))
    discarded = tuple(sorted({one for one in others if one[:ID_DIGITS] not in ancestors}))
    return Claim(predecessor, discarded, ancestors, len(list(takewhile(is_settled, ancestors))))


def describe_misdirection(url: str, found: ClusterArchive, expected: ClusterArchive) -> str:
    return f"A recovery from {url} would restore the cluster {found.cluster_id}, and not {expected.cluster_id}."
