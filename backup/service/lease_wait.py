"""Makes a backup job wait for the writer lease of its vaults (see `backup/vaults/lease.py`).

The job fails at once if another server is known to write to all of them, and waits while that is uncertain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rewinddb.backup.service.archiver import Archiver
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.sleeper import Sleeper

POLL_INTERVAL_S: Final = 0.2


async def wait_for_lease(archiver: Archiver, sleeper: Sleeper, vault_ids: Sequence[str]) -> None:
    """Returns once at least one of the vaults is not leased to another server. Raises RewindError."""
    while True:
        statuses = [archiver.statuses[vault_id] for vault_id in vault_ids if vault_id in archiver.statuses]
        if not statuses or not all(status.is_leased_elsewhere for status in statuses):
            return
        if all(status.is_refused for status in statuses):
            raise RewindError("; ".join(f"in vault {status.name}: {status.error}" for status in statuses))
        await sleeper.sleep(POLL_INTERVAL_S)
