"""Keeps the erasure list in every vault: also in one that is added later, was unreachable, or has lost the list."""

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import DeferredLock

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.history.erasure.vault_jobs import StoreErasures
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.backup")

CHECK_INTERVAL_S: Final = 900.0
RETRY_S: Final = 10.0


@dataclass(slots=True)
class _Delivery:
    """The last attempt for one vault. It is repeated when it is due, or when `inputs` are outdated."""

    task: BackgroundTask
    lock: DeferredLock  # an erasure job also delivers, and waits for its turn
    inputs: object = None
    error: str = ""


class ListDelivery:
    """Call `tick` once per second."""

    def __init__(self, backups: BackupService) -> None:
        self._backups = backups
        self._documents = backups.documents
        self._deliveries: dict[str, _Delivery] = {}  # by vault ID

    def tick(self) -> None:
        is_needed = self._documents.is_leader() and self._documents.catalog().documents(ERASURE_LIST.name)
        vaults = self._documents.all(VAULTS) if is_needed else {}
        self._deliveries = {key: delivery for key, delivery in self._deliveries.items() if key in vaults}
        for vault in vaults.values():
            delivery = self._delivery(vault)
            is_due = delivery.inputs != self._inputs(vault) or delivery.task.is_due
            if is_due and vault.claimed and not delivery.lock.locked:
                delivery.task.start(self.deliver, vault)

    async def deliver(self, vault: VaultDocument) -> str:
        """Writes the list to a vault and reads it back. Returns the reason if that fails, or else ""."""
        backups, delivery = self._backups, self._delivery(vault)
        async with delivery.lock:
            delivery.inputs = self._inputs(vault)
            delivery.task.postpone(RETRY_S)
            request = StoreErasures(
                vault=VaultRef(vault.access, vault.claimed, backups.context.cluster_id),
                writer=ServerJob(backups.context.data_dir),
                erasures=list(self._documents.all(ERASURE_LIST).values()),
                ancestry=backups.context.succession.ancestry,
            )
            try:
                await backups.tasks.run(request)
            except RewindError as error:
                if not delivery.error:
                    log.warning("the erasure list could not be written to vault %s: %s", vault.name, error)
                delivery.error = error.message
            else:
                delivery.error = ""
                delivery.task.postpone(CHECK_INTERVAL_S)
            return delivery.error

    def issues(self) -> Iterator[Issue]:
        for key, vault in self._documents.all(VAULTS).items():
            if key in self._deliveries and (error := self._deliveries[key].error):
                text = (
                    f"Vault {vault.name} may lack erasures, so a restore from it alone may return erased rows. {error}"
                )
                yield Issue.warning("erasure_not_in_vault", vault.name, text, {"vault": vault.name})

    def _delivery(self, vault: VaultDocument) -> _Delivery:
        if vault.id not in self._deliveries:
            task = BackgroundTask("the delivery of the erasure list", log, seconds=self._backups.launcher.seconds)
            self._deliveries[vault.id] = _Delivery(task, DeferredLock())
        return self._deliveries[vault.id]

    def _inputs(self, vault: VaultDocument) -> object:
        """Changes whenever the vault may need the list again."""
        status = self._backups.archiver.statuses.get(vault.id)
        count = len(self._documents.catalog().documents(ERASURE_LIST.name))
        return count, vault.access, None if status is None else status.state
