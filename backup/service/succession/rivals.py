"""Warns the operator when another cluster may be serving the same applications as this one.

A claim fences the cluster that it replaces, but a recovery from backups writes no claim. Two clusters of one family can
then both accept writes. The leader therefore lists each vault periodically and looks for *rivals*: a successor that no
claim discards, or a predecessor that has written since it was replaced. A rival is reported as the issue
`cluster_has_rival`. It never stops a cluster, because it may be a harmless staging server.

A cluster counts as writing once its log has changed between three checks in a row. This compares no clocks, and ignores
the last few entries of a cluster that has just been fenced.

Invariant: a cluster that may be a copy or a rehearsal is never advised to run a command that discards another.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Final

from rewinddb.backup.service.archiver import OK
from rewinddb.backup.service.documents import TASKS, VAULTS, VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.service.succession.vault_jobs import FindRelatives, Standing
from rewinddb.backup.vaults.archiving.archive_job import MARK_INTERVAL_S
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, Relative
from rewinddb.model.issue import Issue
from rewinddb.model.succession import handover_of
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.backup")

CHECK_INTERVAL_S: Final = 900.0
ACTIVE_CHECK_INTERVAL_S: Final = MARK_INTERVAL_S + 5  # a running cluster changes its vault more often than this
PAUSED_CHECK_INTERVAL_S: Final = 60.0  # while another vault is paused, and may hide a promotion
RETRY_S: Final = 60.0
WRITING_CHECKS: Final = 2
COPY_ADVICE: Final = (
    "This cluster was started from a backup, and has not been promoted. If it is a copy, such as for staging, restart "
    "it with `rewinddb serve --as-new-cluster`. Only if it is a recovery that replaces the other cluster for good, run "
    "`rewinddb promote`, which says what that would discard."
)


def promote_command(discarded: Iterable[str]) -> str:
    return " ".join(["rewinddb promote", *(f"--discard {one[:ID_DIGITS]}" for one in sorted(discarded))])


@dataclass(slots=True)
class _VaultCheck:
    """The last check of one vault. `changes` counts, by cluster, the checks in a row that found its log changed."""

    task: BackgroundTask
    inputs: object = None
    counted_s: float = -inf
    standing: Standing = field(default_factory=Standing)
    ends: dict[str, tuple[int, int]] = field(default_factory=dict)
    changes: dict[str, int] = field(default_factory=dict)

    def is_writing(self, cluster_id: str) -> bool:
        return self.changes.get(cluster_id, 0) >= WRITING_CHECKS


class Rivals:
    """Checks the vaults on the leader, and keeps the last result of each. Call `tick` once per second."""

    def __init__(self, backups: BackupService, fence: Fence) -> None:
        self._backups = backups
        self._fence = fence
        self._checks: dict[str, _VaultCheck] = {}  # by vault ID

    def tick(self) -> None:
        statuses = self._backups.archiver.statuses
        self._checks = {key: check for key, check in self._checks.items() if key in statuses}
        tasks = self._backups.documents.all(TASKS).values() if statuses else ()
        finished = {task.id for task in tasks if task.finished}  # a check or an expiry may have news
        for key, status in statuses.items():
            vault, check = status.document, self._checks.get(key) or self._add_check(status.document)
            inputs = (vault.url, vault.claimed, status.display_state, self._fence.stored, finished, self._interval_s)
            if check.task.is_due or (inputs != check.inputs and not check.task.is_running):
                check.inputs = inputs
                if vault.claimed and not vault.pause and (status.state == OK or status.is_stopped):
                    check.task.start(self._check, vault, check)

    def _add_check(self, vault: VaultDocument) -> _VaultCheck:
        what, seconds = f"the check of vault {vault.name} for rivals", self._backups.launcher.seconds
        task = BackgroundTask(what, log, level=logging.INFO, retry_s=RETRY_S, seconds=seconds)
        return self._checks.setdefault(vault.id, _VaultCheck(task))

    def invalidate(self) -> None:
        """Discards all results, because a new claim has made them obsolete. The next tick checks again."""
        self._checks.clear()

    def standings(self) -> Iterator[tuple[VaultDocument, Standing]]:
        """Yields the result of each vault's last check."""
        vaults = self._backups.documents.all(VAULTS)
        return ((vaults[key], check.standing) for key, check in self._checks.items() if key in vaults)

    def suggested_promotion(self, discarded: Iterable[str]) -> str:
        """Returns the `rewinddb promote` command to suggest for replacing the clusters `discarded`.

        Where that could stop production, --discard is omitted. The command then only explains what it would replace.
        """
        state, discarded = self._fence.stored, set(discarded)
        earlier = {state.family, state.predecessor, *self._predecessors()}
        is_discarded = any(state.cluster_id in one.content.discarded for one in self._fence.claims.values() if one)
        return promote_command(() if self._may_be_copy or is_discarded or discarded & earlier else discarded)

    @property
    def _interval_s(self) -> float:
        has_paused = any(vault.pause for vault in self._backups.documents.all(VAULTS).values())
        return PAUSED_CHECK_INTERVAL_S if has_paused else CHECK_INTERVAL_S

    @property
    def _may_be_copy(self) -> bool:
        """Whether this cluster was started from another's backups and has never been promoted."""
        state = self._fence.stored
        has_claim = handover_of(self._backups.documents.catalog(), state.cluster_id).claim is not None
        return not has_claim and bool(state.predecessor or self._predecessors())

    def _predecessors(self) -> set[str]:
        return {one.cluster_id for _, _, one in self._found() if one.is_predecessor}

    def writing_predecessors(self) -> set[str]:
        """Returns the IDs of the predecessors whose archived log is still growing."""
        return {
            one.cluster_id for _, check, one in self._found() if one.is_predecessor and check.is_writing(one.cluster_id)
        }

    def cluster_ids(self) -> set[str]:
        """Returns the IDs of all rivals."""
        return {one.cluster_id for _, _, one in self._found() if one.is_rival} | self.writing_predecessors()

    def issues(self) -> Iterator[Issue]:
        holders = {one.cluster_id for one in self._fence.problems.values()} - {self._backups.context.cluster_id}
        reported: set[str] = set()
        command = self.suggested_promotion({*self.cluster_ids(), *holders})
        for vault, check, rival in sorted(
            self._found(),
            key=lambda found: (not found[1].is_writing(found[2].cluster_id), not found[1].standing.misdirection),
        ):
            is_writing = check.is_writing(rival.cluster_id)
            if rival.cluster_id not in reported and (rival.is_rival or is_writing):
                reported.add(rival.cluster_id)
                yield _rival_issue(vault, rival, check, COPY_ADVICE if self._may_be_copy else _advice(command))
        for vault, standing in self.standings():
            if standing.misdirection and not reported and vault.id not in self._fence.problems:
                text = f"The URL of vault {vault.name} does not lead to this cluster. {standing.misdirection}"
                about = {"vault": vault.name, "cluster_id": None, "is_writing": False}
                yield Issue("cluster_has_rival", f"url {vault.id}", True, text, about)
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
                yield from ((vaults[key], check, one) for one in check.standing.relatives)

    async def _check(self, vault: VaultDocument, check: _VaultCheck) -> None:
        check.standing = await self._backups.tasks.run(
            FindRelatives(vault=vault.ref, succession=self._fence.stored, known=check.standing.archives)
        )
        now_s = self._backups.launcher.seconds()
        if now_s >= check.counted_s + ACTIVE_CHECK_INTERVAL_S:  # a running cluster need not have written sooner
            before, check.ends = check.ends, {one.cluster_id: one.end for one in check.standing.relatives}
            changed = [key for key, end in check.ends.items() if end != before.get(key)]
            check.changes, check.counted_s = (
                {key: check.changes.get(key, 0) + (key in before) for key in changed},
                now_s,
            )
        is_active = check.changes or check.ends != {one.cluster_id: one.end for one in check.standing.relatives}
        check.task.postpone(ACTIVE_CHECK_INTERVAL_S if is_active else self._interval_s)


def _advice(command: str) -> str:
    return f"If this cluster is the current one, run `{command}`, which makes the other one read-only."


def _rival_issue(vault: VaultDocument, rival: Relative, check: _VaultCheck, advice: str) -> Issue:
    is_writing, is_misdirected = check.is_writing(rival.cluster_id), bool(check.standing.misdirection)
    if rival.is_predecessor:
        activity = "still runs, and archives" if is_writing else "has continued to archive"
        text = f"The cluster {rival.cluster_id}, from which this one comes, {activity} into {rival.url}."
    elif is_writing:
        text = f"The cluster {rival.cluster_id} also accepts writes, and archives them into {rival.url}."
    else:
        text = f"Vault {vault.name} also holds the cluster {rival.cluster_id}."
    if is_misdirected:
        text += f" Restores and standbys that use the URL of vault {vault.name} fail, or take another cluster."
    info = {"vault": vault.name, "cluster_id": rival.cluster_id, "is_writing": is_writing}
    return Issue("cluster_has_rival", rival.cluster_id, is_writing or is_misdirected, f"{text} {advice}", info)
