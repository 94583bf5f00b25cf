"""Repeats the first base backup of a new cluster until one has succeeded.

A recovered or copied cluster archives into a new location, and queues a backup when it is created. If that job failed
for good, the location would have no base backup until a schedule or an operator took one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from rewinddb.backup.service.documents import BACKUPS, VAULTS, new_backup
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.effect import Effect
from rewinddb.server.jobs.queue import FAILED

FIRST_BACKUP: Final = "new cluster"  # `requested_by` and `schedule` of that job
MIN_DELAY_S: Final = 5.0
MAX_DELAY_S: Final = 600.0


def first_backup_effects(catalog: Catalog, now_ms: int) -> Iterator[Effect]:
    """Yields the effect that queues another attempt, if one is due. The delay doubles with each failure."""
    jobs = [job for job in BACKUPS.all(catalog).values() if job.is_whole_server]
    failed_s = [job.finished.epoch_time for job in jobs if job.schedule == FIRST_BACKUP and job.finished is not None]
    if not failed_s or any(job.state != FAILED for job in jobs):
        return
    vaults = sorted(vault.name for vault in VAULTS.all(catalog).values() if not vault.pause)
    if vaults and abs(now_ms / 1000 - max(failed_s)) >= min(MIN_DELAY_S * 2 ** (len(failed_s) - 1), MAX_DELAY_S):
        job = replace(new_backup(vaults, now_ms, FIRST_BACKUP), schedule=FIRST_BACKUP)
        yield BACKUPS.put(catalog, job.id, job)
