"""A vault: a place that keeps backups, reached through fsspec: a folder, S3, Google Cloud, Azure, SFTP and others.

One rule: an object appears under its final name only when it is complete, is written once, and is never changed.
Names are relative, with "/"; the layout below the vault's folder:

    vault.json                                    which cluster this is, in clear
    images/<image>/manifest                       written last: without it there is no image
    images/<image>/<table uuid>/<number>          blocks of rows
    log/<first index>-<last index>                slices of the log
    marks/<index>-<time>                          at that time, that was the last entry of the log
    holds/<image>                                 images that must not expire
    expired/<index>                               up to there the log behind held images was deleted
    checks/<image>                                images that were read whole once
"""

from __future__ import annotations

import json
import re
import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from rewinddb.backup.stores.opening import open_store
from rewinddb.backup.stores.store import OTHERS, PART, Store
from rewinddb.backup.vaults.places import folder_of
from rewinddb.backup.vaults.sealing import DEFAULT_LEVEL, Keyring, digest, seal, unseal
from rewinddb.model.errors import BadSetting, RewindError, UnfitArchive
from rewinddb.model.file_names import has_variable

FORMAT: Final = 1
LABEL: Final = "vault.json"
NAME: Final = re.compile(r"[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*\Z")


class VaultUnavailable(RewindError):
    """The place cannot be reached or refuses; the operation may be tried again."""

    is_of_source = True


class NotInVault(VaultUnavailable):
    """The place answers that it does not have the object."""


class DamagedLabel(UnfitArchive):
    """The file that says whose the vault is cannot be read; the backups in it may be whole."""


T = TypeVar("T")
Options = Mapping[str, Any]
WRONG_CLOCK: Final = (
    "The clock of this machine may be wrong: S3 refuses one that is 15 minutes off. Look at `timedatectl`."
)
_OF_CLOCKS: Final = re.compile(
    r"TimeTooSkewed|request time|not yet valid|certificate has expired|date header|iat and exp", re.IGNORECASE
)
"""What S3, certificates, Azure and Google say to a clock that is wrong."""
PAUSES_S: Final = (0.2, 1.0, 3.0)  # between attempts
MAX_TIMEOUTS: Final = 2  # attempts that may time out: more would delay the report of an outage by minutes


class Vault:
    """One vault. All calls block: they run in child processes or threads, never on the reactor's thread.

    After a failure the place is opened anew, with the credentials that there are then.
    """

    def __init__(
        self,
        url: str,
        options: Options | Callable[[], Options] | None = None,
        keyring: Keyring | None = None,
        level: int = DEFAULT_LEVEL,
        pauses_s: Sequence[float] = (),
    ) -> None:
        """options: of the place's client; a function is asked at each opening.

        pauses_s: between attempts of whatever is asked of the place; none: one attempt (see PAUSES_S).
        """
        check_url(url)
        self.url = url
        self.keyring = keyring if keyring is not None else Keyring()
        self.level = level
        self._options = options
        self._pauses_s = pauses_s
        self._opening = threading.Lock()
        self._store: Store | None = None
        self._root = ""
        self._try("open", lambda store: None)

    def __getstate__(self) -> dict[str, Any]:
        """For another process, which opens the place for itself."""
        return {name: value for name, value in vars(self).items() if name not in ("_opening", "_store")}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        vars(self).update(state, _opening=threading.Lock(), _store=None)

    # -- objects

    def put(self, name: str, content: bytes, threads: int = 0) -> tuple[str, int]:
        """Seals and stores an object; gives the hash and size of what is stored. The same name twice is refused."""
        sealed = seal(name, content, self.keyring, self.level, threads)
        self.put_stored(name, sealed.stored)
        return sealed.sha256, len(sealed.stored)

    def put_stored(self, name: str, stored: bytes, is_settled: bool = True) -> None:
        """Stores bytes that are sealed already. Not settled: its name may be lost with the power until `settle`."""
        path = self._path(name)

        def put(store: Store) -> None:
            if store.size(path) is None:
                store.write(path, stored, is_settled)
            elif store.read(path) != stored:
                raise UnfitArchive(f"{name} exists in {self.url} with other content; objects are written once.")
            elif is_settled:  # an interrupted upload is being repeated, which may have ended before this
                store.settle(path.rpartition("/")[0])

        self._retried(f"write {name}", put)

    def settle(self, folder: str) -> None:
        """From now on no power loss takes away the names of objects in a folder."""
        self._retried(f"settle {folder}", lambda store: store.settle(self._path(folder)))

    def read_back(self, name: str, stored: bytes) -> None:
        """Reads an object that was just stored. Raises UnfitArchive if it is not what it was."""
        if self.get_stored(name) != stored:
            raise UnfitArchive(
                f"{name} in {self.url} does not read back as it was written: the vault is not to be used."
            )

    def get(self, name: str, expected: str | None = None) -> bytes:
        """The content of an object; raises UnfitArchive if it is damaged or not the one with the hash `expected`."""
        return unseal(name, self.get_stored(name, expected), self.keyring, is_known=expected is not None)

    def get_stored(self, name: str, expected: str | None = None) -> bytes:
        """The stored bytes of an object. Raises NotInVault if there is none."""
        path = self._path(name)

        def get(store: Store) -> bytes:
            try:
                return store.read(path)
            except FileNotFoundError as error:
                raise NotInVault(f"The vault {self.url} does not have {name}.") from error

        stored = self._retried(f"read {name}", get)
        if expected is not None and digest(stored) != expected:
            raise UnfitArchive(f"{name} in {self.url} does not have the hash that its manifest says: it is damaged.")
        return stored

    def exists(self, name: str) -> bool:
        """Whether the place says that it has the object. Raises VaultUnavailable if it says nothing."""
        return self._retried(f"look for {name}", lambda store: store.size(self._path(name))) is not None

    def delete(self, name: str) -> None:
        """Removes an object; it is no error if it is not there."""
        self._retried(f"delete {name}", lambda store: store.delete(self._path(name)))

    def names(self, folder: str) -> list[tuple[str, int]]:
        """(name, size) of all objects below a folder, sorted; all of them, or VaultUnavailable.

        Unfinished uploads are left out, and strangers' files whose names no object can have.
        """
        return [(name, size) for name, size in self._listed(folder) if PART not in name and NAME.match(name)]

    def _listed(self, folder: str) -> list[tuple[str, int]]:
        found = self._retried(f"list {folder}", lambda store: store.files(self._path(folder)))
        return sorted((path[len(self._root) + 1 :], size) for path, size in found)

    def sweep(self, folder: str) -> int:
        """Removes what interrupted uploads left behind; gives how many files."""
        left = [name for name, _ in self._listed(folder) if PART in name]
        for name in left:
            self.delete(name)
        return len(left)

    def folders(self, folder: str) -> list[str]:
        """The names of the folders in a folder, empty ones too, where the place has such things."""
        return self._retried(f"list {folder}", lambda store: store.folders(self._path(folder)))

    def delete_empty(self, folder: str) -> None:
        """Removes a folder and those in it, as far as there is nothing in them."""
        self._retried(f"tidy {folder}", lambda store: store.delete_empty(self._path(folder)))

    def exposure(self) -> str:
        """What is to be said if other accounts of the vault's machine can reach into it; else nothing."""
        mode = self._retried("look at its folder", lambda store: store.mode(self._root))
        if mode is None or not mode & OTHERS:
            return ""
        return (
            f"The vault {self.url} is open to other accounts of its machine (mode {mode:04o}): it holds all data. "
            f"Close it: chmod -R go-rwx {self._root}"
        )

    # -- the label

    def label(self) -> dict[str, Any] | None:
        """What the vault says of itself, or None if it is new."""
        try:
            raw = self.get_stored(LABEL)
        except NotInVault:
            return None
        try:
            label = json.loads(raw)
            if label["format"] != FORMAT:
                raise UnfitArchive(f"{self.url} has vault format {label['format']}; this version reads {FORMAT}.")
            fields = (label["cluster_id"], label.get("id", ""), label.get("created_ms", 0))
            if tuple(map(type, fields)) != (str, str, int):
                raise TypeError("a field has the wrong type")
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise DamagedLabel(
                f"{LABEL} in {self.url} is damaged.",
                "What the vault holds can still be restored (--vault URL); give the server a new vault.",
            ) from error
        return dict(label)

    def claim(self, cluster_id: str, time_ms: int) -> None:
        """Makes a new vault this cluster's; raises UnfitArchive if it is another's.

        Its label gets an id, by which servers can tell whether they see the same place.
        """
        label = self.label()
        if label is not None:
            if label["cluster_id"] != cluster_id:
                raise UnfitArchive(
                    f"The vault {self.url} belongs to the cluster {label['cluster_id']}, not to {cluster_id}.",
                    "Every cluster needs a vault of its own: choose another directory. If this cluster has lost its "
                    "data, restore them: start all servers with empty data directories and --bootstrap-vault "
                    f"{self.url}.",
                )
            return
        new = {"format": FORMAT, "id": secrets.token_hex(8), "cluster_id": cluster_id, "created_ms": time_ms}
        text = json.dumps(new).encode()
        self._retried(f"write {LABEL}", lambda store: store.write(self._path(LABEL), text, True))

    # -- inside

    def _retried(self, what: str, ask: Callable[[Store], T]) -> T:
        """Asks the place for something; again after each pause while it is unavailable."""
        timeouts = 0
        for pause_s in self._pauses_s:
            try:
                return self._try(what, ask)
            except NotInVault:
                raise
            except VaultUnavailable as error:
                timeouts += isinstance(error.__cause__, TimeoutError)
                if timeouts == MAX_TIMEOUTS:
                    raise
                time.sleep(pause_s)
        return self._try(what, ask)

    def _try(self, what: str, ask: Callable[[Store], T]) -> T:
        """Turns whatever a place raises into VaultUnavailable that says what was being done."""
        store = None
        try:
            with self._opening:
                if self._store is None:
                    self._store, self._root = self._open()
                store = self._store
            return ask(store)
        except RewindError:
            raise
        except Exception as error:
            with self._opening:
                if self._store is store:  # not one that another thread has opened since
                    self._store = None
            reason = str(error) or type(error).__name__
            hint = WRONG_CLOCK if _OF_CLOCKS.search(reason) else ""
            raise VaultUnavailable(f"The vault {self.url} fails to {what}: {reason}.", hint) from error

    def _open(self) -> tuple[Store, str]:
        options = self._options() if callable(self._options) else self._options
        return open_store(self.url, options or {})

    def _path(self, name: str) -> str:
        if (PART not in name and not NAME.match(name)) or ".." in name.split("/"):
            raise UnfitArchive(f"{name!r} cannot be the name of an object in a vault.")
        return f"{self._root}/{name}"


def other_owner_in(error: str) -> str:
    """The cluster that an error of `Vault.claim` names as the owner; "" for any other error."""
    found = re.search(r" belongs to the cluster (\S+), not to ", error)
    return found[1] if found else ""


def check_new_url(url: str) -> None:
    """Raises BadSetting for a URL that cannot be meant, before it is stored."""
    from fsspec.registry import available_protocols  # type: ignore[import-untyped]

    kind, _, place = url.partition("://")
    folder = folder_of(url)
    if url != url.strip() and not (folder and Path(folder).is_dir()):
        raise BadSetting(f"The URL {url!r} begins or ends with white space.", "Write it without.")
    if kind.partition("::")[0] not in available_protocols():
        raise BadSetting(
            f"{kind}:// is no kind of place that is known.", "Use file://, s3://, gs://, abfs://, ssh:// or sftp://."
        )
    if has_variable(url) and not (folder and Path(folder).is_dir()):
        raise BadSetting(f"{url} holds a variable, which nobody fills in here.", "Write what it stands for.")
    if folder is not None:
        return
    if not place.strip("/"):
        raise BadSetting(f"{url} names no place.", f"Write it behind the slashes: {kind}://PLACE/FOLDER.")
    try:
        _ = urlsplit(url).port
    except ValueError as error:
        raise BadSetting(f"{url}: {error}.") from error


def check_url(url: str) -> None:
    """Raises BadSetting for a URL with a secret in it: URLs are printed and logged."""
    parts = urlsplit(url)
    if parts.password or ("@" in parts.netloc and ":" in parts.netloc.split("@")[0]):
        raise BadSetting(
            "A vault's URL must not hold a password, since URLs are shown.",
            "Give secrets through the vault's options file or the environment of its client library.",
        )
