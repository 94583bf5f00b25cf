"""Makes a backup job wait for the writer lease of its vaults (see `backup/vaults/fence.py`).

The job fails at once if another server is known to write to all of them, and waits while that is uncertain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rewinddb.model.errors import RewindError
from rewinddb.server.backups.archiver import Archiver
from rewinddb.server.backups.pauses import Pauses

LOOK_AGAIN_S: Final = 0.2


async def wait_for_turn(archiver: Archiver, pace: Pauses, vault_ids: Sequence[str]) -> None:
    """Returns once at least one of the vaults is not leased to another server. Raises RewindError."""
    while True:
        shippings = [archiver.shippings[vault_id] for vault_id in vault_ids if vault_id in archiver.shippings]
        if not shippings or not all(shipping.others_write for shipping in shippings):
            return
        if all(shipping.is_refused for shipping in shippings):
            raise RewindError("; ".join(f"in vault {shipping.name}: {shipping.error}" for shipping in shippings))
        await pace.pause(LOOK_AGAIN_S)
