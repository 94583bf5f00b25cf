"""Checks the vaults for other clusters that may be serving the same applications, and reports them.

A rival is a successor that no claim discards, or a predecessor that still writes. Finding one never stops a cluster.
A cluster counts as writing once its log has changed between three checks in a row, so no clocks are compared, and the
last entries of a cluster that has been fenced do not count.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Final

from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.archiver import OK
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.service.succession.vault_jobs import FindRelatives
from rewinddb.backup.vaults.archiving.archive_job import MARK_INTERVAL_S
from rewinddb.backup.vaults.planning.relatives import Relative
from rewinddb.backup.vaults.planning.successors import ID_DIGITS
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue

log = logging.getLogger("rewinddb.backup")

CHECK_INTERVAL_S: Final = 900.0
ACTIVE_CHECK_INTERVAL_S: Final = MARK_INTERVAL_S + 5  # a running cluster changes its vault more often than this
RETRY_S: Final = 60.0
WRITING_CHECKS: Final = 2


def promote_command(discarded: Iterable[str]) -> str:
    return " ".join(["rewinddb promote", *(f"--discard {one[:ID_DIGITS]}" for one in sorted(discarded))])


@dataclass(slots=True)
class _VaultCheck:
    """The last check of one vault. `changes` counts, by cluster, the checks in a row that found its log changed."""

    inputs: object = None
    due_s: float = -inf
    is_running: bool = False
    relatives: dict[str, Relative] = field(default_factory=dict)
    changes: dict[str, int] = field(default_factory=dict)

    def is_writing(self, cluster_id: str) -> bool:
        return self.changes.get(cluster_id, 0) >= WRITING_CHECKS


class Rivals:
    """Call `tick` once per second. Only the leader checks."""

    def __init__(self, backups: BackupService, fence: Fence) -> None:
        self._backups = backups
        self._fence = fence
        self._checks: dict[str, _VaultCheck] = {}  # by vault ID

    def tick(self) -> None:
        statuses = self._backups.archiver.statuses
        self._checks = {key: check for key, check in self._checks.items() if key in statuses}
        for key, status in statuses.items():
            vault, check = status.document, self._checks.setdefault(key, _VaultCheck())
            inputs = (vault.url, status.display_state, self._fence.stored)  # they change with a pause or an outage
            is_due = inputs != check.inputs or self._backups.launcher.seconds() >= check.due_s
            if is_due and not check.is_running:
                check.inputs = inputs
                if vault.claimed and not vault.pause and (status.state == OK or status.is_stopped):
                    check.is_running = True
                    done = ensureDeferred(self._check(vault, check))
                    done.addErrback(lambda failure: log.error("%s", failure.getTraceback()))

    def invalidate(self) -> None:
        """Forgets what a promotion has settled."""
        self._checks.clear()

    def writing_predecessors(self) -> set[str]:
        return {
            one.cluster_id for _, check, one in self._found() if one.is_predecessor and check.is_writing(one.cluster_id)
        }

    def cluster_ids(self) -> set[str]:
        """Returns the IDs of all rivals."""
        return {one.cluster_id for _, _, one in self._found() if one.is_rival} | self.writing_predecessors()

    def issues(self) -> Iterator[Issue]:
        holders = {one.cluster_id for one in self._fence.problems.values()} - {self._backups.context.cluster_id}
        reported: set[str] = set()
        command = promote_command({*self.cluster_ids(), *holders})
        for vault, check, rival in sorted(
            self._found(), key=lambda found: not found[1].is_writing(found[2].cluster_id)
        ):
            is_writing = check.is_writing(rival.cluster_id)
            if rival.cluster_id not in reported and (rival.is_rival or is_writing):
                reported.add(rival.cluster_id)
                yield _rival_issue(vault, rival, is_writing, command)
        for key, vault in self._backups.documents.all(VAULTS).items():
            if (claim := self._fence.problems.get(key)) is not None and not vault.pause:
                text = (
                    f"The newest claim in vault {vault.name} cannot be used, so its URL leads to no cluster. "
                    f"{claim.problem} If this cluster is the current one, run `{command}`."
                )
                info = {"vault": vault.name, "cluster_id": claim.cluster_id, "is_writing": False}
                yield Issue("cluster_has_rival", f"claim {key}", False, text, info)

    def _found(self) -> Iterator[tuple[VaultDocument, _VaultCheck, Relative]]:
        vaults = self._backups.documents.all(VAULTS)
        for key, check in self._checks.items():
            if key in vaults:
                yield from ((vaults[key], check, one) for one in check.relatives.values())

    async def _check(self, vault: VaultDocument, check: _VaultCheck) -> None:
        try:
            found = await self._backups.tasks.run(FindRelatives(vault=vault.ref, succession=self._fence.stored))
        except RewindError as error:
            log.info("could not check vault %s for rivals: %s", vault.name, error)
            check.due_s = self._backups.launcher.seconds() + RETRY_S
            return
        finally:
            check.is_running = False
        before, check.relatives = check.relatives, {one.cluster_id: one for one in found}
        changed = [key for key, one in check.relatives.items() if key not in before or one.end != before[key].end]
        check.changes = {key: check.changes.get(key, 0) + (key in before) for key in changed}
        check.due_s = self._backups.launcher.seconds() + (ACTIVE_CHECK_INTERVAL_S if changed else CHECK_INTERVAL_S)


def _rival_issue(vault: VaultDocument, rival: Relative, is_writing: bool, command: str) -> Issue:
    if is_writing:
        text = (
            f"The cluster {rival.cluster_id} also accepts writes, and archives them into {rival.url}. Stop one of the "
            f"two. If this cluster is the current one, run `{command}`. Otherwise run `rewinddb demote`."
        )
    else:
        text = (
            f"Vault {vault.name} also holds the cluster {rival.cluster_id}, so restores and standbys that use its URL "
            f"may take that one or fail. If this cluster is the current one, run `{command}`."
        )
    info = {"vault": vault.name, "cluster_id": rival.cluster_id, "is_writing": is_writing}
    return Issue("cluster_has_rival", rival.cluster_id, is_writing, text, info)
