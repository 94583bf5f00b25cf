"""Sources for tests of recovery that have no erasures. They make no request before they are read."""

from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.log_entries import VaultLog
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Log


def vault_source(vault, plan, is_own=False):
    log = VaultLog(vault, plan.image.cluster_id, (step.segment for step in plan.replays))
    return RestoreSource(plan, log, VaultRows(vault, plan.image), is_own)


def read_entries(vault, plan):
    return vault_source(vault, plan).entries()


class ComputedLog(Log):
    """A log whose entries are `entry_at(index)`."""

    def __init__(self, segments, entry_at):
        super().__init__(segments)
        self.entry_at = entry_at

    def scan(self, requested, only, until_ms):
        for first, last in requested:
            for index in range(first, last + 1):
                yield LogEntry(*self.entry_at(index))
