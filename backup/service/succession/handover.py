"""Records what this cluster has taken over from its predecessor, and raises issues for what it could not.

The leader keeps the `Handover` document up to date. It stores a copy of the cluster's claim, which other vaults need,
and counts the hours of operation after which the predecessor's backups may expire.

Two issues are reported: the predecessor replicated a source that this cluster does not, or an erasure does not reach
the predecessor's backups.
"""

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.issue import Issue
from rewinddb.model.succession import SETTLED_AFTER_S, Handover, handover_of
from rewinddb.server.host.background_task import document_update_task

if TYPE_CHECKING:  # a standby imports this module too
    from rewinddb.backup.service.service import BackupService
    from rewinddb.backup.service.succession.fence import Fence
    from rewinddb.backup.service.succession.rivals import Rivals

UPTIME_STEP_S: Final = 3600
ENDED_SOURCE_ISSUE_MS: Final = 7 * 86_400_000
SOURCES: Final = "sources"  # a collection of `migration`, which is above this package
REPLICAS: Final = "followed_tables"  # likewise
EXTENDING_ERASURES: Final = (
    "If this cluster has replaced that one for good, `rewinddb promote` extends all its erasures there, and makes that "
    "cluster read-only. Do not run it on a copy."
)


def describe_ended_replication(url: str) -> str:
    return (
        f"The previous cluster replicated {url}, but this one does not, so the source's changes are not backed up. To "
        f"continue, run `rewinddb replicate {shlex.quote(url)} --replace` with its former options."
    )


class HandoverRecorder:
    """Updates the `Handover` document while this server leads a writable cluster. Call `tick` once per second."""

    def __init__(self, backups: BackupService, fence: Fence, rivals: Rivals) -> None:
        self._backups = backups
        self._documents = backups.documents
        self._seconds = backups.launcher.seconds
        self._cluster_id = backups.context.cluster_id
        self._fence = fence
        self._rivals = rivals
        self._ticked_s = self._seconds()
        self._unrecorded_s = 0.0
        self._writing = document_update_task("recording the handover")

    def tick(self) -> None:
        before_s, self._ticked_s = self._ticked_s, self._seconds()
        if self._writing.is_running or not self._documents.is_leader() or not self._fence.state.is_current:
            return
        stored = handover_of(catalog := self._documents.catalog(), self._cluster_id)
        has_inherited = any(standing.inherited for _, standing in self._rivals.standings())
        if stored.claim is not None and stored.uptime_s < SETTLED_AFTER_S and has_inherited:
            self._unrecorded_s += self._ticked_s - before_s
        steps, self._unrecorded_s = divmod(self._unrecorded_s, UPTIME_STEP_S)
        updated = replace(self._updated(stored, catalog), uptime_s=stored.uptime_s + int(steps) * UPTIME_STEP_S)
        if updated != stored:
            self._writing.start(self._documents.change, lambda catalog: [updated.put(catalog)])

    def _updated(self, handover: Handover, catalog: Catalog) -> Handover:
        """Adds the cluster's claim once a vault shows it, and clears `ended_source` once replication runs again."""
        number = self._fence.stored.number
        for claim in filter(None, self._fence.claims.values()):
            if claim.cluster_id == self._cluster_id and handover.number < claim.number == number and not claim.problem:
                handover = replace(handover, claim=claim.content, number=number)
        is_replicating = catalog.documents(SOURCES) and (catalog.documents(REPLICAS) or not catalog.tables)
        return replace(handover, ended_source="") if is_replicating else handover

    def issues(self) -> Iterator[Issue]:
        handover = handover_of(self._documents.catalog(), self._cluster_id)
        is_proxy = self._backups.replicated is not None and self._backups.replicated.is_proxy
        is_recent = self._documents.now_ms() < handover.ended_ms + ENDED_SOURCE_ISSUE_MS
        if (url := handover.ended_source) and (is_proxy or is_recent):
            yield Issue("replication_ended", "", is_proxy, describe_ended_replication(url), {"url": url})
        for vault, standing in self._rivals.standings():
            erasures = self._documents.all(ERASURE_LIST).values() if standing.unclaimed else ()
            if any(one.cluster_id in standing.unclaimed for one in erasures):
                text = (
                    f"A restore from vault {vault.name} that names the earlier cluster {standing.inherited[0]} still "
                    f"returns erased rows. {EXTENDING_ERASURES}"
                )
                yield Issue.warning("erasure_not_in_predecessor", vault.name, text, {"vault": vault.name})
