"""Checks around each of the archiver's writes that it holds the lease and that the location is still its vault.

Writes to a mount point succeed even after the volume is unmounted. On a remote store, one request shows both: the
lease's token holds a random number and exists nowhere else. The label is read only where that is free, or in doubt.
"""

from rewinddb.backup.vaults.archiving.lease import WriterLease
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.vault import Label, Vault


class WriteGuard:
    """Both checks raise LeaseHeld or VaultMissing. Without a lease, they check only the location."""

    def __init__(self, vault: Vault, lease: WriterLease | None) -> None:
        self._vault = vault
        self._lease = lease
        self.label: Label | None = None  # the first one that is read, unless it is set before

    def check(self, max_age_s: float) -> bool:
        """For the thread that renews the lease. Returns False if the vault may have been replaced by an older copy."""
        has_token = self._lease is None or self._lease.check(max_age_s)
        self._check_location(is_needed=not has_token)
        return has_token

    def verify(self) -> None:
        """For other threads."""
        if self._lease is not None:
            self._lease.verify()
        self._check_location(is_needed=False)

    def check_label(self) -> None:
        label = self._vault.label()
        self.label = self.label or label
        if label is None or label != self.label:
            raise VaultMissing(self._vault)

    def _check_location(self, is_needed: bool) -> None:
        if is_needed or self._lease is None or self._vault.traits.is_local:
            self.check_label()
