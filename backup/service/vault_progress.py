"""Waits for the vaults to catch up with the log, and reports those that have not.

A demotion and a clean shutdown use this, so that a standby or a restore gets the cluster's last write.
"""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

from rewinddb.backup.service.archiver import REFUSED, Archiver
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.summary import VaultSummary

POLL_INTERVAL_S: Final = 0.01


class VaultBehind(Struct, frozen=True):
    """A vault that is not known to have the log entries `first_index` to `last_index`. `error` may be ""."""

    name: str
    first_index: int
    last_index: int
    error: str


class VaultProgress:
    """How far each vault has the log. Paused vaults are ignored.

    Args:
        may_archive: returns False while no worker may be started, as during startup or a purge.
    """

    def __init__(self, context: BackupContext, archiver: Archiver, may_archive: Callable[[], bool]) -> None:
        self._context = context
        self._archiver = archiver
        self._may_archive = may_archive
        self._last_known: dict[tuple[str, str], int] = {}  # by vault ID and URL; it outlives a leadership

    async def wait_for(self, log_index: int, timeout_s: float) -> list[VaultBehind]:
        """Archives the log up to `log_index` without delay, and returns the vaults that are still behind.

        Vaults that were failing are tried again at once. The wait ends early if this server stops leading, or if only
        vaults are left that need an operator, such as one with a wrong key.
        """
        seconds, archiver = self._context.launcher.seconds, self._archiver
        until_s, is_first = seconds() + timeout_s, True
        while self._context.documents.is_leader():
            if self._may_archive():
                archiver.expedite(retry_failed=is_first)
                is_first = False
            statuses = [archiver.statuses.get(vault.id) for vault in self._lagging(log_index)]
            if all(status is not None and status.state == REFUSED for status in statuses) or seconds() >= until_s:
                break
            await self._context.sleeper.sleep(POLL_INTERVAL_S)
        return self.behind(log_index)

    def behind(self, log_index: int) -> list[VaultBehind]:
        """Returns the vaults that lack entries up to `log_index`, as far as this member knows."""
        errors = {vault_id: status.error for vault_id, status in self._archiver.statuses.items()}
        return [
            VaultBehind(vault.name, self._archived_index(vault) + 1, log_index, errors.get(vault.id, ""))
            for vault in self._lagging(log_index)
        ]

    def record(self, reported: Iterable[VaultSummary] = ()) -> None:
        """Remembers this server's positions and those that the leader `reported`, for a time without a leader."""
        for vault in reported:
            self._last_known[vault.vault_id, vault.url] = vault.shipped_index
        for vault_id, status in self._archiver.statuses.items():
            if status.shipped_index is not None:
                self._last_known[vault_id, status.document.url] = status.shipped_index

    def _lagging(self, log_index: int) -> list[VaultDocument]:
        vaults = self._context.documents.all(VAULTS).values()
        return [
            vault
            for vault in vaults
            if not vault.pause and self._archived_index(vault) < min(log_index, self._archiver.final_index(vault))
        ]

    def _archived_index(self, vault: VaultDocument) -> int:
        status = self._archiver.statuses.get(vault.id)
        if status is not None and status.shipped_index is not None and status.document.url == vault.url:
            return status.shipped_index
        return max(vault.noted_index, self._last_known.get((vault.id, vault.url), 0))

    # -- `LogArchive` (`server.cluster.departure`), which archives the end of the log while a server shuts down

    async def complete(self, log_index: int, timeout_s: float) -> None:
        await self.wait_for(log_index, timeout_s)

    def warnings(self, log_index: int) -> list[str]:
        return [
            f"vault {vault.name} may lack the log entries {vault.first_index} to {vault.last_index}. "
            f"{vault.error}{' ' if vault.error else ''}To archive them, keep the data directories, and start the "
            "server, or a majority of its cluster, while the vault is reachable."
            for vault in self.behind(log_index)
        ]
