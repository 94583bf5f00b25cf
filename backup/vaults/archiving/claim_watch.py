"""Lets a running cluster notice that another one was promoted, by polling a vault for the newest claim.

The poll runs in the archiver's worker, but in a thread of its own. The archiver may wait for its lease or for a retry,
and a replaced cluster must not keep accepting writes for that long.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.vaults.format.access import VaultAccess, file_fingerprints, open_vault
from rewinddb.backup.vaults.format.claims import CLAIMS, NewestClaim, list_claims, newest_name, read_claim
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.successors import base_url
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.os_calls import boot_seconds
from rewinddb.operating_system.paths import is_dir

LOCAL_POLL_S: Final = 1.0
REMOTE_POLL_S: Final = 10.0  # object stores charge for listings


def create_claims_directory(url: str, family: str) -> None:
    """Creates the directory for a family's claims in advance, if the vault is in the file system.

    An NFS client remembers that a name is missing, so without the directory it would see the first claim late.
    """
    if (base := local_directory(base_url(url))) is not None:
        with suppress(OSError):  # a promotion creates it too
            if is_dir(Path(base)):
                DirectoryStore(base).make_directory(Path(base, CLAIMS, family))


class ClaimWatch:
    """Calls `on_change` with the newest claim at first, and whenever that changes."""

    def __init__(self, access: VaultAccess, family: str, on_change: Callable[[NewestClaim | None], object]) -> None:
        self._access = replace(access, url=base_url(access.url))
        self._family = family
        self._on_change = on_change
        self._base: Vault | None = None
        self._fingerprints: object = None
        self._newest: NewestClaim | None = None
        self._has_reported = False
        self.interval_s = REMOTE_POLL_S if local_directory(access.url) is None else LOCAL_POLL_S

    def poll(self) -> None:
        """Checks for a new claim. This costs one request, unless the claim is new or invalid. Raises RewindError."""
        if (fingerprints := file_fingerprints(self._access)) != self._fingerprints or self._base is None:
            self._base, self._fingerprints = open_vault(self._access, retries=False), fingerprints
        name, known = newest_name(list_claims(self._base, self._family)), self._newest
        if name and known and not known.problem and (name.number, name.cluster_id) == (known.number, known.cluster_id):
            return
        self._newest = None if name is None else read_claim(self._base, name)
        if self._newest != known or not self._has_reported:
            self._has_reported = True
            self._on_change(self._newest)

    @contextmanager
    def polling(self) -> Iterator[None]:
        """Polls in a thread while the block runs."""
        has_ended = threading.Event()

        def run() -> None:
            due_s: float = boot_seconds()
            while not has_ended.wait(max(due_s - boot_seconds(), 0)):
                due_s = boot_seconds() + self.interval_s
                with suppress(RewindError):  # the archiver reports a vault that cannot be used
                    self.poll()

        threading.Thread(target=run, name="claims", daemon=True).start()
        try:
            yield
        finally:
            has_ended.set()
