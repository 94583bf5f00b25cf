"""The interface of a vault's storage backend.

Invariant: an object counts as missing only if the store says so. A failed request or listing is an error, because
backups are deleted on the basis of what a listing lacks. fsspec's `exists`, `isdir`, `walk` and `find` report errors as
absence and must not be used for this.
"""

import secrets
from typing import Final, NamedTuple, Protocol

LABEL: Final = "vault.json"
PARTIAL_MARKER: Final = ".part-"  # marks the names of incomplete files
DIRECTORY_MODE: Final = 0o700  # vaults hold all data and the users' credentials
FILE_MODE: Final = 0o600
GROUP_AND_OTHER_BITS: Final = 0o077


class StoreTraits(NamedTuple):
    """What requests to a store cost.

    Attributes:
        is_local: a request is a system call, which is neither billed nor slow.
        lists_ranges: listing the end of a directory, or its subdirectories, costs nothing for the other objects.
        has_leftovers: an interrupted write may leave an object with PARTIAL_MARKER in its name.
        max_deletes: how many objects one request deletes.
    """

    is_local: bool = False
    lists_ranges: bool = False
    has_leftovers: bool = True
    max_deletes: int = 1


class ArchivedSize(int):
    """The listed size of an object in a storage class that needs a restore request. It may have had one."""


class ObjectStore(Protocol):
    """Objects addressed by path. On failure, every method raises OSError or an error of the client library."""

    traits: StoreTraits

    def read(self, path: str) -> bytes:
        """Raises FileNotFoundError if the store reports that the object does not exist."""

    def size(self, path: str) -> int | None:
        """Returns None if the store reports that the object does not exist."""

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        """Stores an object atomically. Unless `sync_directory`, a power loss before `sync` may lose it."""

    def sync(self, directory: str) -> None:
        """Makes the entries of a directory durable."""

    def delete(self, *paths: str) -> None:
        """Deletes up to `traits.max_deletes` objects, if they exist."""

    def files(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        """Lists (path, size) of the objects below a directory, or of those whose path sorts after `after`.

        A missing directory counts as empty. `after` is meant for directories without subdirectories. A size may be
        an `ArchivedSize`.
        """

    def directories(self, directory: str) -> list[str]:
        """Lists subdirectories, including empty ones. May return nothing unless `traits.lists_ranges`."""

    def delete_empty(self, directory: str) -> None:
        """Recursively removes the directories that contain no objects, including `directory` itself."""

    def has_location(self, root: str) -> bool:
        """Whether the directory exists, or its bucket if directories are only name prefixes."""

    def mode(self, directory: str) -> int | None:
        """Returns the permission bits of a directory, or None if the store has none."""


def partial_name(path: str) -> str:
    """Returns a unique temporary name for an object that is being written to `path`."""
    return f"{path}{PARTIAL_MARKER}{secrets.token_hex(4)}"
