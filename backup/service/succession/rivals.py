"""Warns the operator when another cluster may be serving the same applications as this one.

A claim fences the cluster that it replaces, but a recovery from backups writes no claim. Two clusters of one family can
then both accept writes. The leader therefore lists each vault periodically and looks for *rivals*: a successor that no
claim discards, or a predecessor that has written since it was replaced. A rival is reported as the issue
`cluster_has_rival`. It never stops a cluster, because it may be a harmless staging server.

A cluster counts as writing once its log has changed between three checks in a row. This compares no clocks, and ignores
the last few entries of a cluster that has just been fenced.

Invariant: a cluster that may be a copy or a rehearsal is never advised to run a command that discards another.
"""

import logging
import shlex
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Final

from rewinddb.backup.service.archiver import OK
from rewinddb.backup.service.documents import TASKS, VAULTS, VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.service.succession.vault_jobs import FindRelatives, Standing
from rewinddb.backup.vaults.archiving.lease_tokens import MARK_INTERVAL_S
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS, Relative
from rewinddb.backup.vaults.planning.successors import base_url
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
SURVIVOR_ADVICE: Final = "If that cluster is lost for good, then run `rewinddb promote`, which asks for --discard."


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
    """Checks the vaults on the leader, and keeps the last result of each. Call `tick` once per second.

    `driver_address` returns this server's host:port for drivers.
    """

    def __init__(self, backups: BackupService, fence: Fence, driver_address: Callable[[], str]) -> None:
        self._driver_address = driver_address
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
        # A staging server that was bootstrapped from production's vault sees production as its rival. An operator who
        # pasted `promote --discard` from its issue would make production read-only.
        return promote_command(() if self._may_be_copy or is_discarded or discarded & earlier else discarded)

    def rescue_advice(self, found: Iterable[tuple[VaultDocument, Relative]]) -> str:
        """Says how to copy the writes of other clusters into this one, from the vault that has the most of each."""
        longest = {one.cluster_id: (vault, one) for vault, one in sorted(found, key=lambda pair: pair[1].last_index)}
        return " ".join(
            _rescue_advice(vault, one, self._driver_address(), is_writable=self._fence.stored.is_current)
            for vault, one in longest.values()
            if one.last_index > (one.shared_index or 0)
        )

    def describe_unrestored(self, found: Iterable[tuple[VaultDocument, Relative]]) -> str:
        """Reports entries that a recovery has left behind in a second vault, or beyond a gap. Returns "" for none."""
        state = self._fence.stored
        if state.is_survivor or not self._may_be_copy:
            return ""
        stopped = (pair for pair in found if pair[1].cluster_id == state.predecessor and not pair[1].is_rival)
        return self.rescue_advice(stopped)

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
        return {one.cluster_id for _, _, one in self._found() if one.is_rival} | self.writing_predecessors()

    def issues(self) -> Iterator[Issue]:
        holders = {one.cluster_id for one in self._fence.problems.values()} - {self._backups.context.cluster_id}
        reported: set[str] = set()
        command = self.suggested_promotion({*self.cluster_ids(), *holders})
        # A rival may be in several vaults, and is reported once. The vault that makes its issue critical goes first.
        for vault, check, rival in sorted(
            self._found(),
            key=lambda found: (not found[1].is_writing(found[2].cluster_id), not found[1].standing.misdirection),
        ):
            is_writing = check.is_writing(rival.cluster_id)
            if rival.cluster_id not in reported and (rival.is_rival or is_writing):
                reported.add(rival.cluster_id)
                rescue = self.rescue_advice(
                    pair for pair in self._relatives() if pair[1].cluster_id == rival.cluster_id
                )
                is_behind = self._fence.stored.is_survivor and rival.is_independent and not is_writing
                advice = SURVIVOR_ADVICE if is_behind else COPY_ADVICE if self._may_be_copy else _advice(command)
                yield _rival_issue(vault, rival, check, f"{rescue} {advice}", is_behind=is_behind)
        if not reported:
            yield from self._unpromoted_issues()
        for vault, standing in self.standings():
            if standing.misdirection and not reported and vault.id not in self._fence.problems:
                text = f"The URL of vault {vault.name} does not lead to this cluster. {standing.misdirection}"
                about = {"vault": vault.name, "cluster_id": None, "is_writing": False}
                yield Issue.critical("cluster_has_rival", f"url {vault.id}", text, about)
        for key, vault in self._backups.documents.all(VAULTS).items():
            if (claim := self._fence.problems.get(key)) is not None and not vault.pause:
                text = (
                    f"The newest claim in vault {vault.name} cannot be used, so its URL leads to no cluster. "
                    f"{claim.problem} If this cluster is the current one, run `{command}`."
                )
                info = {"vault": vault.name, "cluster_id": claim.cluster_id, "is_writing": False}
                yield Issue.warning("cluster_has_rival", f"claim {key}", text, info)

    def _unpromoted_issues(self) -> Iterator[Issue]:
        """Reports a recovery until an operator confirms it, since an empty mount point is enough to cause one."""
        state = self._fence.stored
        # A promoted standby knows that its claim number is its own only once it has read a vault.
        may_have_claim = state.number > 0 and not self._predecessors()
        may_have_claim |= any(one and one.cluster_id == state.cluster_id for one in self._fence.claims.values())
        if state.ancestry is None or not self._checks or not self._may_be_copy or may_have_claim:
            return
        origin = (
            "a surviving member" if state.is_survivor else f"the backups, up to log index {state.ancestry.fork_index},"
        )
        sentences = (
            f"This cluster was recovered from {origin} of the cluster {state.predecessor}. If nobody intended that, "
            "check that the data volumes are mounted.",
            self.describe_unrestored(self._relatives()),
            "If that cluster is gone for good, run `rewinddb promote`. If this one is a copy, such as for staging, "
            "restart it with `rewinddb serve --as-new-cluster` instead.",
        )
        info = {"predecessor": state.predecessor, "fork_index": state.ancestry.fork_index}
        yield Issue.warning("cluster_not_promoted", "", " ".join(filter(None, sentences)), info)

    def _relatives(self) -> Iterator[tuple[VaultDocument, Relative]]:
        return ((vault, one) for vault, _, one in self._found())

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
            #     end of its log    100  103  103      100  103  107
            #     changes             0    1    -        0    1    2
            #                       just fenced        writing
            #
            # The first sight counts as 0, which is enough to schedule the next check soon.
            before, check.ends = check.ends, {one.cluster_id: one.end for one in check.standing.relatives}
            changed = [key for key, end in check.ends.items() if end != before.get(key)]
            check.changes = {key: check.changes.get(key, 0) + (key in before) for key in changed}
            check.counted_s = now_s
        is_active = check.changes or check.ends != {one.cluster_id: one.end for one in check.standing.relatives}
        check.task.postpone(ACTIVE_CHECK_INTERVAL_S if is_active else self._interval_s)


def _advice(command: str) -> str:
    return f"If this cluster is the current one, run `{command}`, which makes the other one read-only."


def _rescue_advice(vault: VaultDocument, other: Relative, address: str, *, is_writable: bool) -> str:
    short_id = other.cluster_id[:ID_DIGITS]
    words = ["rewinddb", "restore", "--vault", f"{base_url(vault.url)}/cluster={short_id}"]
    files = {"key": vault.key_file, "passphrase-file": vault.passphrase_file, "options": vault.options_file}
    words += [word for flag, file in files.items() if file for word in (f"--vault-{flag}", file)]
    since = "TIME" if other.shared_index is None else f"index:{other.shared_index}"
    words += ["--to", "latest", "--since", since, "--into", f"rethinkdb://admin@{address}"]
    when = "first" if is_writable else "right after promoting this cluster, which is read-only until then,"
    return (
        f"Vault {vault.name} has log entries of {short_id}, up to {other.last_index}, that this cluster lacks. Unless "
        f"they come from a test, rescue their rows {when} with `{shlex.join(words)}`."
    )


def _rival_issue(vault: VaultDocument, rival: Relative, check: _VaultCheck, advice: str, *, is_behind: bool) -> Issue:
    is_writing, is_misdirected = check.is_writing(rival.cluster_id), bool(check.standing.misdirection)
    if is_behind:
        text = f"This cluster comes from a member of the cluster {rival.cluster_id} that had missed writes."
    elif rival.is_predecessor:
        activity = "still runs, and archives" if is_writing else "has continued to archive"
        text = f"The cluster {rival.cluster_id}, from which this one comes, {activity} into {rival.url}."
    elif is_writing:
        text = f"The cluster {rival.cluster_id} also accepts writes, and archives them into {rival.url}."
    else:
        text = f"Vault {vault.name} also holds the cluster {rival.cluster_id}."
    if is_misdirected:
        text += f" Restores and standbys that use the URL of vault {vault.name} fail, or take another cluster."
    info = {"vault": vault.name, "cluster_id": rival.cluster_id, "is_writing": is_writing}
    is_critical = is_writing or is_misdirected or is_behind
    return Issue("cluster_has_rival", rival.cluster_id, is_critical, f"{text} {advice.lstrip()}", info)
