"""Who writes to a vault besides the log archiver: a job under its cluster's lease, or a tool that has no server."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from math import inf
from pathlib import Path
from typing import ClassVar

from msgspec import Struct

from rewinddb.backup.vaults.archiving.lease import check_lease
from rewinddb.backup.vaults.archiving.lease_tokens import RENEW_INTERVAL_S
from rewinddb.backup.vaults.format.access import check_still_mounted
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import check_keys
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import boot_seconds


class ServerJob(Struct, tag="server", frozen=True):
    """A job of the server with this data directory. A follower's job also has the leader's newest lease token."""

    data_dir: Path
    leader_token: str = ""

    def attach(self, vault: Vault) -> WritableVault:
        return WritableVault(vault, JobLease(vault, self))


class OfflineTool(Struct, tag="offline", frozen=True):
    """A command that was given the vault's URL. It has no log of its own that could differ from the vault's."""

    data_dir: ClassVar[None] = None

    def attach(self, vault: Vault) -> WritableVault:
        return WritableVault(vault, self)

    def confirm(self) -> None:
        """It needs no lease, and may run beside the server that holds it."""


Writer = ServerJob | OfflineTool


class JobLease:
    """Permits writes while the job's cluster holds the lease.

    Another server takes over only after LEASE_TIMEOUT_S, so a check is valid for the shorter RENEW_INTERVAL_S.
    """

    def __init__(self, vault: Vault, job: ServerJob, seconds: MonotonicClock = boot_seconds) -> None:
        self._vault = vault
        self.data_dir = job.data_dir
        self._token = job.leader_token
        self._seconds = seconds
        self._valid_until_s = -inf

    def confirm(self) -> None:
        if (now_s := self._seconds()) >= self._valid_until_s:
            self._token = check_lease(self._vault, self.data_dir, self._token)
            self._valid_until_s = now_s + RENEW_INTERVAL_S


@contextmanager
def writing_to(vault: Vault, writer: Writer) -> Iterator[WritableVault]:
    """Frames a job whose purpose is to modify a vault.

    Raises LeaseHeld or UnknownKey before it starts, and VaultMissing if the vault has gone when it ends.
    """
    writable = writer.attach(vault)
    writable.permit.confirm()
    check_keys(vault)
    with nullcontext() if vault.label() is None else check_still_mounted(vault):
        yield writable
