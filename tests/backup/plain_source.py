"""A source for tests of recovery whose vaults have no erasures. It makes no request before it is read."""

from functools import partial

from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.log_entries import read_entries
from rewinddb.backup.recovery.reading.sources import RestoreSource


def vault_source(vault, plan, is_own=False):
    return RestoreSource(plan, partial(read_entries, vault), VaultRows(vault, plan.image), is_own)
