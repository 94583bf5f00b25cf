"""Reads a vault as it is stored, including erased rows. Only checks and new base backups may use this.

A manifest's hashes cover the erased rows, and so must a backup that replaces older ones.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, rebuild
from rewinddb.backup.vaults.format.plan import ReplayPlan
from rewinddb.backup.vaults.format.vault import Vault

if TYPE_CHECKING:
    from rewinddb.backup.recovery.restore.index_build import BuiltIndexes


@dataclass(frozen=True, slots=True)
class RawSource:
    """A plan in a vault. It is not a `RestoreSource`, so nothing that returns rows to a user accepts it."""

    vault: Vault
    plan: ReplayPlan

    def rebuild(self, scratch: Path, progress: Progress) -> RebuildResult:
        """See `rebuild.rebuild`. The caller must delete `scratch` and never serve it."""
        return rebuild(self._source(), scratch, progress)

    def rebuild_with_indexes(self, scratch: Path, progress: Progress) -> tuple[RebuildResult, BuiltIndexes]:
        """Like `rebuild`, but does all that a restore does."""
        from rewinddb.backup.recovery.restore.index_build import rebuild_with_indexes  # loads all ReQL terms, in 0.3 s

        return rebuild_with_indexes(self._source(), scratch, progress)

    def _source(self) -> RestoreSource:
        base, segments = self.plan.image, (step.segment for step in self.plan.replays)
        return RestoreSource(self.plan, VaultLog(self.vault, base.cluster_id, segments), VaultRows(self.vault, base))
