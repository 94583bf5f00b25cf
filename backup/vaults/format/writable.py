"""The only type through which a vault's objects can be written or deleted.

Invariant: every write is preceded by a call of its `WritePermit`, except that of the label, without which no lease can
exist. `writers` has the permits of jobs and tools, and `lease.WriterLease` is that of the log archiver.

Invariant: a vault that has a key accepts only encrypted objects, again except for the label.
"""

import json
import secrets
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from operator import methodcaller
from pathlib import Path
from typing import Protocol

from rewinddb.backup.stores.failures import Failure, classify
from rewinddb.backup.stores.store import PARTIAL_MARKER, ObjectStore
from rewinddb.backup.vaults.format.sealing import is_encrypted, seal
from rewinddb.backup.vaults.format.vault import FORMAT, LABEL, Label, Vault, VaultUnavailable
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.succession import Ancestry
from rewinddb.operating_system.os_calls import locked_directory


class DeletionRefused(VaultUnavailable):
    """The store does not allow a deletion."""

    @property
    def reason(self) -> str:
        """The store's own words."""
        return str(self.__cause__).rstrip(".")


class WritePermit(Protocol):
    @property
    def data_dir(self) -> Path | None:
        """The data directory of the server that writes, if it is a server."""

    def confirm(self) -> None:
        """Raises LeaseHeld unless its holder may write now."""


class WritableVault(Vault):
    """An open vault with the permit to write to it. Each method also raises the errors of the permit."""

    def __init__(self, vault: Vault, permit: WritePermit) -> None:
        vars(self).update(vars(vault))
        self.permit = permit

    def claim(self, cluster_id: str, time_ms: int, ancestry: Ancestry | None = None) -> None:
        """Claims a new vault for this cluster. Raises UnfitArchive if it belongs to another.

        The label gets a random ID, by which servers can check that they see the same vault. A server's archiver and
        jobs may all find the vault new, and not every store has exclusive creation, so they lock their data directory.
        """
        if (label := self.label()) is None:
            data_dir = self.permit.data_dir
            with nullcontext() if data_dir is None else locked_directory(data_dir):
                label = self.label() or self._write_label(cluster_id, time_ms, ancestry)
        if label["cluster_id"] != cluster_id:
            raise UnfitArchive(
                f"The vault {self.url} belongs to the cluster {label['cluster_id']}, not to {cluster_id}.",
                "Every cluster needs a vault of its own: choose another directory. If this cluster has lost its "
                f"data, restore them: start all servers with empty data directories and --bootstrap-vault {self.url}.",
            )

    def put(self, name: str, content: bytes) -> tuple[str, int]:
        """Seals and stores an object, and returns its stored hash and size. Never overwrites."""
        sealed = seal(name, content, self.keyring, self.level)
        self.put_stored(name, sealed.stored)
        return sealed.sha256, len(sealed.stored)

    def put_marker(self, name: str) -> None:
        """Stores an empty object of which only the name counts. It may exist, and others may be writing it too.

        `put` would refuse an existing one in an encrypted vault, where each seal has a new nonce and so other bytes.
        """
        stored = seal(name, b"", self.keyring, self.level).stored
        if not self.exists(name):
            self._write(f"write {name}", self._upload(name, stored))

    def accepts(self, stored: bytes) -> bool:
        """Whether sealed bytes are as protected as this vault requires."""
        return not self.keyring.encrypts or is_encrypted(stored)

    def put_stored(self, name: str, stored: bytes, sync_directory: bool = True, is_new: bool = False) -> None:
        """Stores sealed bytes. Unless `sync_directory`, a power loss before `sync` may lose the object.

        `is_new` states that nobody else writes this name, which saves a remote store the request that checks it.
        """
        if not self.accepts(stored):
            raise UnfitArchive(f"{name} is not encrypted, so it is not written to the encrypted vault {self.url}.")
        path = self._path(name)

        def put(store: ObjectStore) -> None:
            if (is_new and not store.traits.is_local) or store.size(path) is None:
                store.write(path, stored, sync_directory)
            elif store.read(path) != stored:
                raise UnfitArchive(f"{name} exists in {self.url} with other content; objects are written once.")
            elif sync_directory:  # retry of an upload that may have stopped before the directory was synced
                store.sync(path.rpartition("/")[0])

        self._write(f"write {name}", put)

    def replace(self, name: str, content: bytes) -> None:
        """Seals an object, puts it in the place of the existing one atomically, and reads it back."""
        stored = seal(name, content, self.keyring, self.level).stored
        self._write(f"replace {name}", self._upload(name, stored))
        self.read_back(name, stored)

    def sync(self, directory: str) -> None:
        """Makes the objects in a directory durable."""
        self._write(f"sync {directory}", lambda store: store.sync(self._path(directory)))

    def delete(self, name: str) -> None:
        """Deletes an object if it exists."""
        self._delete_paths([(name, self._path(name))])

    def delete_many(self, names: Iterable[str]) -> None:
        """Deletes those of the objects that exist, in as few requests as the store allows."""
        self._delete_paths([(name, self._path(name)) for name in names])

    def discard(self, *names: str) -> str:
        """Deletes objects that do no harm if they stay. Returns the store's reason if it refuses that, or else ""."""
        paths, limit = list(map(self._path, names)), self.traits.max_deletes
        for at in range(0, len(paths), limit):
            if refusal := self._write_if_allowed(
                f"delete {names[at]}", methodcaller("delete", *paths[at : at + limit])
            ):
                return refusal
        return ""

    def blank(self, name: str) -> bool:
        """Empties an object that cannot be deleted. Returns False if the store refuses that too."""
        stored = seal(name, b"", self.keyring).stored
        return not self._write_if_allowed(f"replace {name}", self._upload(name, stored))

    def delete_directory(self, directory: str) -> None:
        """Deletes a directory with its objects, incomplete uploads and the files of other programs."""
        names = [name for name in self.files(directory) if ".." not in name.split("/")]
        self._delete_paths([(name, f"{self._root}/{name}") for name in names])
        self.delete_empty(directory)

    def _delete_paths(self, paths: list[tuple[str, str]]) -> None:
        """Deletes objects, given as (name, path)."""
        limit = self.traits.max_deletes
        for at in range(0, len(paths), limit):
            batch = paths[at : at + limit]
            try:
                self._write(f"delete {batch[0][0]}", methodcaller("delete", *(path for _, path in batch)))
            except VaultUnavailable as error:
                if classify(error) is not Failure.REFUSED:
                    raise
                hint = error.hint or "Check that its credentials have the permission to delete."
                raise DeletionRefused(error.message, hint) from error.__cause__

    def leftovers(self, directory: str) -> list[str]:
        """Lists what interrupted uploads have left."""
        return [name for name in self.files(directory) if PARTIAL_MARKER in name]

    def sweep(self, directory: str) -> int:
        """Deletes the leftovers of interrupted uploads and returns their number."""
        left = self.leftovers(directory)
        for name in left:
            self.delete(name)
        return len(left)

    def delete_empty(self, directory: str) -> None:
        """Recursively removes empty directories, including `directory` itself."""
        self._write(f"remove {directory}", lambda store: store.delete_empty(self._path(directory)))

    def _write_label(self, cluster_id: str, time_ms: int, ancestry: Ancestry | None) -> Label:
        label = {"format": FORMAT, "id": secrets.token_hex(8), "cluster_id": cluster_id, "created_ms": time_ms}
        label |= {} if ancestry is None else to_datum(ancestry)
        text = json.dumps(label).encode()
        self._with_retries(f"write {LABEL}", self._upload(LABEL, text))
        return label

    def _upload(self, name: str, content: bytes, *, sync_directory: bool = True) -> Callable[[ObjectStore], None]:
        """Returns the request that stores an object, whether or not it exists."""
        return lambda store: store.write(self._path(name), content, sync_directory)

    def _write(self, what: str, request: Callable[[ObjectStore], object]) -> None:
        self._with_retries(what, request, self.permit.confirm)

    def _write_if_allowed(self, what: str, request: Callable[[ObjectStore], object]) -> str:
        """Returns the reason for a refusal, which costs neither a retry nor a new login."""

        def attempt(store: ObjectStore) -> str:
            try:
                request(store)
            except Exception as error:
                if classify(error) is not Failure.REFUSED:
                    raise
                return str(error).rstrip(".") or type(error).__name__
            return ""

        return self._with_retries(what, attempt, self.permit.confirm)
