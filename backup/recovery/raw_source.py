"""Reads a vault as it is stored, including erased rows. Only checks and new base backups may use this.

A manifest's hashes cover the erased rows, and so must a backup that replaces older ones.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.image_rows import VaultRows
from rewinddb.backup.recovery.log_entries import read_entries
from rewinddb.backup.recovery.rebuild import RebuildResult, rebuild
from rewinddb.backup.recovery.sources import RestoreSource
from rewinddb.backup.vaults.plan import ReplayPlan
from rewinddb.backup.vaults.vault import Vault


@dataclass(frozen=True, slots=True)
class RawSource:
    """A plan in a vault. It is not a `RestoreSource`, so nothing that returns rows to a user accepts it."""

    vault: Vault
    plan: ReplayPlan

    def rebuild(self, scratch: Path, progress: Progress, workers: int = 0) -> RebuildResult:
        """See `rebuild.rebuild`. The caller must delete `scratch` and never serve it."""
        source = RestoreSource(self.plan, partial(read_entries, self.vault), VaultRows(self.vault, self.plan.image))
        return rebuild(source, scratch, progress, workers=workers)
