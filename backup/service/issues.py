"""Computes the backup issues for `rethinkdb.current_issues`.

Issues are derived from the current state rather than toggled by events, which could be missed.
"""

import shlex
from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Final

from rewinddb.backup.service.archiver import REFUSED, UNAVAILABLE, Archiver, ArchiveStatus
from rewinddb.backup.service.documents import BACKUPS, SCHEDULES, TASKS, VAULTS, TaskJob, VaultDocument
from rewinddb.backup.service.last_checks import has_passed, last_finished, tasks_of
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.vaults.format.access import find_secret
from rewinddb.backup.vaults.format.vault import parse_other_owner
from rewinddb.model.documents import Row
from rewinddb.model.issue import Issue
from rewinddb.model.succession import succession_of
from rewinddb.model.text.formatting import format_duration, format_size
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.queue import FAILED

RETAINED_LOG_WARNING_RATIO: Final = 0.25  # fraction of the log retention limit at which an issue is raised
FOREIGN_VAULT_ISSUE_MS: Final = 3_600_000
UNATTENDED_TASKS: Final = ("sync", "consolidate", "synthesise")  # their failure is an issue if a schedule started them


@dataclass(eq=False, repr=False)
class BackupIssues:
    """Computes the current backup issues.

    Args:
        max_gap_s: the limit for a vault's archive lag.
        max_age_s: the limit for the age of the newest whole-server backup; 0 for none.
        access_errors: see `BackupPeers.access_errors`.
    """

    documents: SystemDocuments
    archiver: Archiver
    inventory: VaultInventory
    _: KW_ONLY
    data_dir: Path
    max_gap_s: float
    max_age_s: float
    access_errors: Callable[[str], Mapping[str, str | None]]

    def __post_init__(self) -> None:
        self._foreign: tuple[int, Issue] | None = None  # (expiry time, issue)

    def issues(self) -> list[Issue]:
        """Returns the current issues; none unless this server leads."""
        if not self.documents.is_leader():
            return []
        statuses = [status for status in self.archiver.statuses.values() if not status.is_stopped]
        found = [issue for status in statuses for issue in self._vault_issues(status)]
        if not succession_of(self.documents.catalog(), self.archiver.cluster_id).is_current:  # it takes no backups
            return found
        return [*found, *self._age_issues(), *self._job_issues(), *self._foreign_vault_issues()]

    def note_removal(self, vault_id: str) -> None:
        """Remembers a vault that is removed after it was refused as another cluster's, as `vault add` does.

        If this cluster has no other vault, it has probably lost its disks, and that vault has its data.
        """
        status = self.archiver.statuses.get(vault_id)
        if status is None or status.document.claimed or not (owner := parse_other_owner(status.error)):
            return
        url = status.document.url
        text = (
            f"This cluster has no vault, and {url} was refused because it belongs to the cluster {owner}. If the data "
            f"of that cluster are missing here, restore them: start all servers with empty data directories and "
            f"--bootstrap-vault {url}. Otherwise add another vault."
        )
        issue = Issue.critical("backup_vault_of_other_cluster", "", text, {"url": url, "cluster_id": owner})
        self._foreign = (self.documents.now_ms() + FOREIGN_VAULT_ISSUE_MS, issue)

    def _foreign_vault_issues(self) -> list[Issue]:
        has_vault = any(vault.claimed for vault in self.documents.all(VAULTS).values())
        if self._foreign is not None and (has_vault or self.documents.now_ms() > self._foreign[0]):
            self._foreign = None
        return [] if self._foreign is None else [self._foreign[1]]

    def _vault_issues(self, status: ArchiveStatus) -> Iterator[Issue]:
        vault = self.documents.get(VAULTS, status.document.id) or status.document  # which lags by up to a second
        name, gap_s = status.name, self.archiver.gap_s(status)
        info = {"vault": name, "url": vault.url, "gap": round(gap_s, 1), "error": status.error or None}
        if status.state in (UNAVAILABLE, REFUSED):
            text = f"The log cannot be archived to vault {name}: {status.error}"
            yield Issue.critical("backup_vault_unavailable", name, text, info)
        elif vault.pause and self.inventory.is_missing(vault):
            text = f"The paused vault {name} is not at {vault.url}. Check that its volume is mounted."
            yield Issue.critical("backup_vault_unavailable", name, text, info)
        else:
            yield from list(self._loss_issues(vault)) or self._promise_issues(vault)
            if gap_s > self.max_gap_s:
                yield Issue.critical("backup_gap", name, _describe_gap(status, gap_s), info)
            yield from self._member_issues(vault)
        if vault.place_problem:
            yield Issue.critical(
                "backup_vault_unconfirmed", name, vault.place_problem, {"vault": name, "url": vault.url}
            )
        if refusal := status.deletions.refusal:
            text = (
                f"Vault {name} refuses deletions ({refusal}). The log is archived, but not compacted, so the vault "
                "keeps growing and restores slow down. Allow deletions, and protect the vault with object versions."
            )
            yield Issue.warning("backup_vault_append_only", name, text, {"vault": name, "url": vault.url})
        if warning := self.inventory.protection(vault.id, self.data_dir).warning:
            yield Issue.critical("backup_vault_temporary", name, warning, {"vault": name, "url": vault.url})
        if status.warning:
            yield Issue.warning("backup_vault_exposed", name, status.warning, info)
        if secret := find_secret({"url": vault.url, "options": vault.options}):
            text = (
                f"`{secret}` of vault {name} looks like a secret, and is in the log and in backups. Replace the "
                "credential, and put the new one into an `options_file` or the `environment`."
            )
            yield Issue.warning("backup_vault_secret", name, text, {"vault": name, "field": secret})
        yield from self._retention_issues(status, info)

    def _retention_issues(self, status: ArchiveStatus, info: Row) -> Iterator[Issue]:
        """Reports log that was released before a vault had it, and warns well before that happens."""
        name, retained, limit = status.name, self.archiver.retained_bytes(status), self.archiver.log_limit()
        if status.document.missing:
            first, last = status.document.missing
            text = (
                f"Vault {name} lacks the log entries {first} to {last}, which had to be released. Points in time "
                "between them and the next base backup cannot be restored."
            )
            yield Issue.critical("backup_vault_broken", name, text, {**info, "missing": [first, last]})
        elif status.is_log_released:
            text = f"Vault {name} was too far behind, so the log it needs was released: it will need a new backup."
            yield Issue.critical("backup_log_limit", name, text, info)
        elif retained > limit * RETAINED_LOG_WARNING_RATIO:
            text = (
                f"{format_size(retained)} of log are kept for vault {name}, which is behind. At "
                f"{format_size(limit)} they are released, and it will need a new backup. Repair or remove the vault."
            )
            yield Issue.critical("backup_log_grows", name, text, {**info, "log_bytes": retained, "limit_bytes": limit})

    def _member_issues(self, vault: VaultDocument) -> Iterator[Issue]:
        """Yields an issue for each member that could not use the vault if it became the leader."""
        for server, error in self.access_errors(vault.id).items():
            if error:
                text = (
                    f"Server {server} cannot write to vault {vault.name}: {error} While {server} is the leader, the "
                    f"vault gets neither log nor backups. Share {vault.url} between all servers, or use a remote "
                    "vault, such as s3:// or ssh://."
                )
                info = {"vault": vault.name, "url": vault.url, "server": server, "error": error}
                yield Issue.warning("backup_vault_not_shared", f"{vault.name} {server}", text, info)

    def _loss_issues(self, vault: VaultDocument) -> Iterator[Issue]:
        """Yields an issue if the vault has lost its backups or part of its log."""
        name, info = vault.name, {"vault": vault.name, "url": vault.url}
        if self.inventory.has_lost_all(vault):
            text = f"Vault {name} has lost all its whole-server backups, and cannot be restored until it has a new one."
            yield Issue.critical("backup_lost", name, text, info)
        elif (restorable := self.inventory.restorable_until(vault)) is not None:
            text = (
                f"Vault {name} has lost part of the log after entry {restorable}, so later points in time cannot "
                "be restored from it until it has a new base backup."
            )
            yield Issue.critical("backup_lost", name, text, {**info, "restorable_index": restorable})

    def _promise_issues(self, vault: VaultDocument) -> Iterator[Issue]:
        """Yields an issue if the vault restores the latest state, but not all that its policy and holds cover."""
        if losses := self.inventory.losses(vault):
            images = [one.image for one in losses if one.image]
            more = f" (and {len(losses) - 1} more)" if losses[1:] else ""
            text = (
                f"Vault {vault.name} has lost history that it should keep: {losses[0].description}{more}. Check for "
                "lifecycle rules and cleanup jobs. `rewinddb vault sync` copies what another vault still has."
            )
            if gone := [one.image for one in self.inventory.vanished(vault) if one.image in images and not one.held]:
                command = shlex.join(["rewinddb", "expire", "--vault", vault.name, "--image", gone[0]])
                text += f" To accept the loss of a backup, run `{command}`."
            info = {"vault": vault.name, "url": vault.url, "images": images}
            yield Issue("backup_lost", vault.name, bool(images), text, info)

    def _age_issues(self) -> Iterator[Issue]:
        vaults = self.documents.all(VAULTS).values()
        if not self.max_age_s or not vaults:
            return
        age_s = self.inventory.age_s()
        if age_s is None:
            inventory = self.inventory  # a vault that is missing or has lost its backups has its own issue
            if not any(inventory.is_missing(vault) or inventory.has_lost_all(vault) for vault in vaults):
                text = "There are vaults, but none is known to hold a backup of the whole server."
                yield Issue.warning("backup_too_old", "all", text, {"age": None})
            return
        if age_s > self.max_age_s:
            text = f"The newest backup of the whole server is {format_duration(age_s)} old."
            yield Issue.critical("backup_too_old", "all", text, {"age": round(age_s)})
        for vault in vaults:
            if self._awaits_first_backup(vault):
                text = f"Vault {vault.name} holds no backup of the whole server yet, and cannot be restored."
                yield Issue.warning("backup_too_old", f"vault {vault.name}", text, {"age": None, "vault": vault.name})

    def _awaits_first_backup(self, vault: VaultDocument) -> bool:
        inventory = self.inventory
        has_own_issue = inventory.is_missing(vault) or inventory.has_lost_all(vault)
        return not vault.pause and not has_own_issue and inventory.newest_s(vault) is None

    def _job_issues(self) -> Iterator[Issue]:
        now_ms, seen = self.documents.now_ms(), set()
        for vault, task in self._failed_tasks():
            kind, about = task.task, {"task": task.id, "vaults": task.vaults, "error": task.error}
            if kind in ("verify", "drill") and kind not in seen:
                seen.add(kind)
                text = f"The last {kind} of backups failed: {task.error}{self._advice_on_damage(vault)}"
                if kind == "verify":
                    yield Issue.critical("backup_verify_failed", kind, text, about)
                else:
                    yield Issue.critical("backup_drill_failed", kind, text, about)
            elif kind == "expire" and vault.retention:
                text = f"Retention failed, so vault {vault.name} keeps growing: {task.error}"
                yield Issue.warning("backup_retention_failed", vault.name, text, {**about, "vault": vault.name})
            elif kind in UNATTENDED_TASKS and self._is_scheduled(task):
                text = f"The last {kind} of schedule {task.schedule} failed: {task.error}"
                info = {**about, "vault": vault.name, "schedule": task.schedule}
                yield Issue.warning("backup_task_failed", f"{task.schedule} {vault.name}", text, info)
        backup = last_finished(self.documents.all(BACKUPS).values(), now_ms)
        if backup is not None and backup.state == FAILED:
            info = {"backup": backup.id, "name": backup.name, "error": backup.error}
            yield Issue.critical("backup_failed", "backup", f"The last backup failed: {backup.error}", info)

    def _advice_on_damage(self, vault: VaultDocument) -> str:
        """A new backup does not end the issue of a failed check, since the next check reads the damaged one again."""
        listing = self.inventory.listing(vault)
        damaged = [] if listing is None else [one.image for one in listing.images if one.damage and not one.held]
        if not damaged:
            return ""
        command = shlex.join(["rewinddb", "expire", "--vault", vault.name, "--image", damaged[-1]])
        return f"\nOnce a new full backup has replaced the damaged one, run `{command}`, and repeat the check."

    def _failed_tasks(self) -> Iterator[tuple[VaultDocument, TaskJob]]:
        """Yields the last task of each kind at each vault's current location, if it failed there."""
        now_ms, tasks = self.documents.now_ms(), self.documents.all(TASKS).values()
        for vault in self.documents.all(VAULTS).values():
            by_kind: dict[tuple[str, str | None], list[TaskJob]] = {}
            for task in tasks_of(vault, tasks):
                by_kind.setdefault((task.task, task.to), []).append(task)
            for last in (last_finished(similar, now_ms) for similar in by_kind.values()):
                if last is not None and last.state == FAILED and not has_passed(last, vault.name):
                    yield vault, last

    def _is_scheduled(self, task: TaskJob) -> bool:
        return any(one.name == task.schedule and one.enabled for one in self.documents.all(SCHEDULES).values())


def _describe_gap(status: ArchiveStatus, gap_s: float) -> str:
    text = f"Vault {status.name} lacks the changes of the last {gap_s:.0f} s"
    if status.document.pause:
        return f"{text} because it is paused. `rewinddb vault resume {status.name}` archives them."
    if status.shipped_index is None:
        return f"Vault {status.name} has not responded for {gap_s:.0f} s, so the log is not being archived there."
    return f"{text}."
