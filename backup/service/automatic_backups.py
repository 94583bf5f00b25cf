"""Takes the base backups that a vault cannot do without, so that it needs neither a command nor a schedule.

A vault gets a full backup whenever it cannot restore the present state: it is new, its log has a gap, or its backups
are lost or damaged. One with a retention policy also gets a backup each day unless a schedule takes them, because the
log expires only up to a base backup.
"""

import logging
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final

from rewinddb.backup.service.archiver import OK, Archiver
from rewinddb.backup.service.documents import ARCHIVER_USER, BACKUPS, SCHEDULES, VAULTS, VaultDocument, new_backup
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.model.backoff import Backoff
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.succession import succession_of
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.queue import ACTIVE

log = logging.getLogger("rewinddb.backup")

MIN_DELAY_S: Final = 5.0  # between two attempts; doubles until the vault needs none
MAX_DELAY_S: Final = 600.0
RETENTION_INTERVAL_S: Final = 86_400.0


class AutomaticBackups:
    """Call `tick` once per second on every member."""

    def __init__(self, documents: SystemDocuments, archiver: Archiver, inventory: VaultInventory) -> None:
        self._documents = documents
        self._archiver = archiver
        self._inventory = inventory
        self._queueing = BackgroundTask("requesting a base backup", log, level=logging.DEBUG)
        self._backoffs: defaultdict[str, Backoff] = defaultdict(partial(Backoff, MIN_DELAY_S, MAX_DELAY_S))
        self._delays: dict[str, tuple[float, float]] = {}  # by vault ID: the time of the last attempt, and the delay

    def tick(self) -> None:
        catalog = self._documents.catalog()
        if not self._documents.is_leader() or not succession_of(catalog, self._archiver.cluster_id).is_current:
            return
        lacking = {key for key, vault in VAULTS.all(catalog).items() if self._needs_backup(vault, catalog)}
        for key in self._backoffs.keys() - lacking:
            del self._backoffs[key], self._delays[key]
        if any(self._due_vaults(catalog)):
            self._queueing.start(self._documents.change, self._queue_backups)

    def _due_vaults(self, catalog: Catalog) -> Iterator[VaultDocument]:
        active = [job for job in BACKUPS.all(catalog).values() if job.state in ACTIVE and job.is_whole_server]
        for key, vault in VAULTS.all(catalog).items():
            status, (tried_s, delay_s) = self._archiver.statuses.get(key), self._delays.get(key, (0.0, 0.0))
            is_working = status is not None and status.state == OK and not vault.pause
            is_waiting = 0 <= self._documents.now_ms() / 1000 - tried_s < delay_s
            is_queued = any(vault.name in job.vaults for job in active)
            if is_working and not is_waiting and not is_queued and self._needs_backup(vault, catalog):
                yield vault

    def _queue_backups(self, catalog: Catalog) -> Iterator[Effect]:
        """Each vault gets a job of its own, so that one which fails does not repeat the backup of another."""
        now_ms = self._documents.now_ms()
        for vault in list(self._due_vaults(catalog)):
            self._delays[vault.id] = now_ms / 1000, self._backoffs[vault.id].next_delay_s()
            job = replace(new_backup([vault.name], now_ms, ARCHIVER_USER), full=self._inventory.lacks_base(vault))
            yield BACKUPS.put(catalog, job.id, job)
            if self._inventory.has_lost_all(vault) or self._inventory.restorable_until(vault) is not None:
                message = "vault %s has lost backups or log, and gets a new base backup; find out what deleted them"
                log.error(message, vault.name)

    def _needs_backup(self, vault: VaultDocument, catalog: Catalog) -> bool:
        if self._inventory.listing(vault) is None or self._inventory.is_missing(vault):
            return False
        return self._inventory.lacks_base(vault) or self._is_retention_due(vault, catalog)

    def _is_retention_due(self, vault: VaultDocument, catalog: Catalog) -> bool:
        policy, newest_s = vault.retention or {}, self._inventory.newest_s(vault)
        if not policy or newest_s is None or self._documents.now_ms() / 1000 - newest_s < RETENTION_INTERVAL_S:
            return False
        for one in SCHEDULES.all(catalog).values():
            is_whole_backup = one.action == "backup" and not one.databases and not one.tables
            if one.enabled and is_whole_backup and vault.name in (one.vaults or [vault.name]):
                return False
        if policy.get("window_days") or policy.get("keep_days"):
            return True
        # With "keep 4" and a weekly `rewinddb backup`, daily backups would cut four weeks of history to four days.
        jobs = [job for job in BACKUPS.all(catalog).values() if job.is_whole_server and vault.name in job.vaults]
        return bool(jobs) and max(jobs, key=lambda job: job.requested.epoch_time).requested_by == ARCHIVER_USER
