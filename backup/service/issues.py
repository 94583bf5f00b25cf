"""Computes the backup issues for `rethinkdb.current_issues`.

Issues are derived from the current state rather than toggled by events, which could be missed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.backup.service.archiver import REFUSED, UNAVAILABLE, Archiver, ArchiveStatus
from rewinddb.backup.service.untyped_rows import BACKUPS, FAILED, TASKS, VAULTS, Row
from rewinddb.backup.service.vault_inventory import MAX_AHEAD_S, VaultInventory, added_s, epoch_s
from rewinddb.backup.vaults.access import find_secret
from rewinddb.backup.vaults.vault import parse_other_owner
from rewinddb.model.issue import Issue
from rewinddb.server.jobs.documents import SystemDocuments

RETAINED_LOG_WARNING_RATIO: Final = 0.25  # fraction of the log retention limit at which an issue is raised
FOREIGN_VAULT_ISSUE_MS: Final = 3_600_000


@dataclass(frozen=True, slots=True)
class IssueThresholds:
    """Issue thresholds. `gap_s` limits archive lag, and `age_s` the age of the newest full backup (0 to disable)."""

    gap_s: float
    age_s: float


class BackupIssues:
    """Computes the current backup issues. For `access_errors`, see `sharing.OtherServers`."""

    def __init__(
        self,
        archiver: Archiver,
        records: SystemDocuments,
        vault_inventory: VaultInventory,
        thresholds: IssueThresholds,
        access_errors: Callable[[str], Mapping[str, str | None]] = lambda vault_id: {},
    ) -> None:
        self._archiver = archiver
        self._records = records
        self._vault_inventory = vault_inventory
        self._thresholds = thresholds
        self._access_errors = access_errors
        self._foreign: tuple[int, Issue] | None = None  # (expiry time, issue)

    def note_removal(self, vault_id: str) -> None:
        """Remembers a vault that is removed after it was refused as another cluster's, as `vault add` does.

        If this cluster has no other vault, it has probably lost its disks, and that vault has its data.
        """
        status = self._archiver.statuses.get(vault_id)
        if status is None or status.document["claimed"] or not (owner := parse_other_owner(status.error)):
            return
        url = status.document["url"]
        text = (
            f"This cluster has no vault, and {url} was refused because it belongs to the cluster {owner}. If the data "
            f"of that cluster are missing here, restore them: start all servers with empty data directories and "
            f"--bootstrap-vault {url}. Otherwise add another vault."
        )
        issue = Issue("backup_vault_of_other_cluster", "", True, text, {"url": url, "cluster_id": owner})
        self._foreign = (self._records.now_ms() + FOREIGN_VAULT_ISSUE_MS, issue)

    def _of_foreign_vault(self) -> list[Issue]:
        has_vault = any(vault["claimed"] for vault in self._records.documents(VAULTS).values())
        if self._foreign is not None and (has_vault or self._records.now_ms() > self._foreign[0]):
            self._foreign = None
        return [] if self._foreign is None else [self._foreign[1]]

    def issues(self) -> list[Issue]:
        """Returns the current issues; none unless this server leads."""
        if not self._records.is_leader():
            return []
        found = [issue for status in self._archiver.statuses.values() for issue in self._of_vault(status)]
        return [*found, *self._of_age(), *self._of_tasks(), *self._of_foreign_vault()]

    def _of_vault(self, status: ArchiveStatus) -> Iterator[Issue]:
        name, document, gap_s = status.name, status.document, self._archiver.gap_s(status)
        info = {"vault": name, "url": document["url"], "gap": round(gap_s, 1), "error": status.error or None}
        if status.state in (UNAVAILABLE, REFUSED):
            text = f"The log does not reach vault {name}: {status.error}"
            yield Issue("backup_vault_unavailable", name, True, text, info)
        else:
            yield from self._of_inventory(document)
            yield from self._of_gap(status, gap_s, info)
            yield from self._of_servers(document)
        if status.warning:
            yield Issue("backup_vault_exposed", name, False, status.warning, info)
        if secret := find_secret(document):
            text = (
                f"`{secret}` of vault {name} looks like a secret, and is in the log and in backups. Replace the "
                "credential, and put the new one into an `options_file` or the `environment`."
            )
            yield Issue("backup_vault_secret", name, False, text, {"vault": name, "field": secret})
        if document["missing"]:
            first, last = document["missing"]
            text = (
                f"Vault {name} lacks the log entries {first} to {last}, which had to be released: moments between the "
                "image before them and the next one cannot be restored. Take a new backup."
            )
            yield Issue("backup_vault_broken", name, True, text, {**info, "missing": [first, last]})
        elif status.is_log_released:
            text = f"Vault {name} was too far behind, so the log it needs was released: it will need a new backup."
            yield Issue("backup_log_limit", name, True, text, info)
        else:
            yield from self._of_held_log(status, info)

    def _of_held_log(self, status: ArchiveStatus, info: Row) -> Iterator[Issue]:
        """Warns well before the log retained for a lagging vault is released."""
        held, most = self._archiver.retained_bytes(status), self._archiver.log_limit()
        if held > most * RETAINED_LOG_WARNING_RATIO:
            name = status.name
            text = (
                f"{held // 1_000_000} MB of log are kept for vault {name}, which is behind. At {most // 1_000_000} MB "
                "they are released, and it will need a new backup. Bring the vault back, or remove it."
            )
            yield Issue("backup_log_grows", name, True, text, {**info, "log_bytes": held, "limit_bytes": most})

    def _of_gap(self, status: ArchiveStatus, gap_s: float, info: Row) -> Iterator[Issue]:
        if gap_s > self._thresholds.gap_s:
            name = status.name
            text = f"Vault {name} lacks the changes of the last {gap_s:.0f} s"
            if status.shipped_index is None and not status.document["pause"]:
                text = f"Vault {name} has not said for {gap_s:.0f} s what it holds: the log does not get there"
            advice = f": it is paused. `rewinddb vault resume {name}` ships them" if status.document["pause"] else ""
            yield Issue("backup_gap", name, True, f"{text}{advice}.", info)

    def _of_servers(self, vault: Row) -> Iterator[Issue]:
        """Yields an issue for each member that could not use the vault if it became the leader."""
        name = vault["name"]
        for server, error in self._access_errors(vault["id"]).items():
            if error:
                text = (
                    f"Server {server} does not reach vault {name}: {error} While {server} leads, neither the log nor "
                    f"backups get there. Make {vault['url']} the same place on all servers, or use a vault that all of "
                    "them reach, such as s3:// or ssh://."
                )
                info = {"vault": name, "url": vault["url"], "server": server, "error": error}
                yield Issue("backup_vault_not_shared", f"{name} {server}", False, text, info)

    def _of_inventory(self, vault: Row) -> Iterator[Issue]:
        """Yields an issue if the vault has lost its backups or part of its log."""
        name, inventory = vault["name"], self._vault_inventory.inventory(vault)
        info = {"vault": name, "url": vault["url"]}
        if self._vault_inventory.has_lost_all(vault):
            text = (
                f"Vault {name} holds no backup of the whole server any more, though it did: nothing can be restored "
                "from it. Take a new backup: `rewinddb backup`."
            )
            yield Issue("backup_lost", name, True, text, info)
        elif inventory is not None and inventory.get("ranges") and not vault["missing"]:
            restorable = max(part["last_index"] for part in inventory["ranges"])
            if restorable < (inventory["log"]["last_index"] or 0):
                text = (
                    f"Vault {name} has lost a part of the log after entry {restorable}: later moments cannot be "
                    "restored from it. Take a new backup: `rewinddb backup`."
                )
                yield Issue("backup_lost", name, True, text, {**info, "restorable_index": restorable})

    def _of_age(self) -> Iterator[Issue]:
        limit_s = self._thresholds.age_s
        if not limit_s or not self._records.documents(VAULTS):
            return
        age_s = self._vault_inventory.age_s()
        if age_s is None:
            if any(map(self._vault_inventory.has_lost_all, self._records.documents(VAULTS).values())):
                return  # reported as `backup_lost`
            text = "There are vaults, but none is known to hold a backup of the whole server."
            yield Issue("backup_too_old", "all", False, text, {"age": None})
        elif age_s > limit_s:
            text = f"The newest backup of the whole server is {age_s / 3600:.1f} hours old."
            yield Issue("backup_too_old", "all", True, text, {"age": round(age_s)})

    def _of_tasks(self) -> Iterator[Issue]:
        for task in ("verify", "drill"):
            last = self.newest(TASKS, lambda row: row["task"] == task and self._concerns(row))  # noqa: B023  (at once)
            if last is not None and last["state"] == FAILED:
                info = {"task": last["id"], "vaults": last["vaults"], "error": last["error"]}
                text = f"The last {task} of backups failed: {last['error']}"
                yield Issue(f"backup_{task}_failed", task, True, text, info)
        last = self.newest(BACKUPS, lambda row: True)
        if last is not None and last["state"] == FAILED:
            info = {"backup": last["id"], "name": last["name"], "error": last["error"]}
            yield Issue("backup_failed", "backup", True, f"The last backup failed: {last['error']}", info)

    def _concerns(self, task: Row) -> bool:
        """Whether a finished task is relevant to the current vaults. It is not if all were added after it."""
        vaults = {vault["name"]: vault for vault in self._records.documents(VAULTS).values()}
        finished_s = epoch_s(task["finished"])
        return any(name not in vaults or added_s(vaults[name]) <= finished_s for name in task["vaults"])

    def newest(self, collection: str, fits: Any) -> Row | None:
        """Returns the most recently finished job in a collection that satisfies `fits`."""
        return max(
            (row for row in self._finished(collection) if fits(row)),
            key=lambda row: float(row["finished"]["epoch_time"]),
            default=None,
        )

    def _finished(self, collection: str) -> list[Row]:
        """Returns a collection's finished jobs, except those that a wrong clock dated in the future.

        These would count as the newest until that date.
        """
        latest_s = self._records.now_ms() / 1000 + MAX_AHEAD_S
        rows = self._records.documents(collection).values()
        return [row for row in rows if row["finished"] is not None and row["finished"]["epoch_time"] <= latest_s]
