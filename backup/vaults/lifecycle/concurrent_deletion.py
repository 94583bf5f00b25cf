"""Repeats a job that failed because backups or log were deleted under it.

A server runs its tasks one at a time, but a command with the vault's URL runs beside them, and takes no lock. Whether
anything was deleted is decided by two listings, since a missing object can cause many different errors.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.backup.vaults.format.segment_ranges import covered_segments
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, list_segments
from rewinddb.backup.vaults.lifecycle.retention import StillRequired
from rewinddb.model.errors import UnfitArchive

MAX_REPEATS: Final = 4


def repeat_after_deletions[T](
    vault: Vault, work: Callable[[], T], has_problems: Callable[[T], object] = lambda result: False
) -> T:
    """Returns the result of `work`, which must list the vault itself. A real loss fails the next attempt too."""
    for _ in range(MAX_REPEATS):
        before = _Listing(vault)
        try:
            result = work()
        except NotInVault, UnfitArchive, StillRequired:
            if _Listing(vault).includes(before):
                raise
        else:
            if not has_problems(result) or _Listing(vault).includes(before):
                return result
    return work()


class _Listing:
    def __init__(self, vault: Vault) -> None:
        self.objects = {name for name, _ in vault.names(IMAGES)}
        self.segments = set(list_segments(vault))

    def includes(self, earlier: _Listing) -> bool:
        """Segments that were merged are not gone."""
        merged = covered_segments(self.segments | earlier.segments)
        return earlier.objects <= self.objects and all(one.name in merged for one in earlier.segments - self.segments)
