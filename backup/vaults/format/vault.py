"""Object-level access to a vault (a backup repository) in a directory, S3, Google Cloud, Azure, SFTP or another store.

Invariant: an object appears under its final name only when it is complete, and is never modified. The one exception
is a manifest, which `images/consolidation` may replace by one of the same rows. Names are relative to the vault's root
and use "/":

    vault.json                                    the label: which cluster owns the vault; not encrypted
    images/<image>/manifest                       written last; a base backup without one is incomplete
    images/<image>/<table uuid>/<number>          blocks of rows
    images/<image>/<table uuid>/i<ID>-<number>    blocks of index entries
    images/<image>/finished, begun-<time>         it had a manifest; it is being written since that time
    log/<first index>-<last index>-<times>        archived log segments
    marks/<index>-<time>                          the last log entry at that time
    erasures/<random>                             the erasure list
    holds/<image>                                 base backups that must not expire
    expired/<index>                               the log after held backups was deleted up to this index
    damaged/log/<segment>                         segments that failed a check
    checks/<image>                                base backups that have been read in full once
    deleted/<image>                               base backups that were deleted on purpose
"""

import json
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from rewinddb.backup.stores.connection import StoreConnection
from rewinddb.backup.stores.factory import open_store
from rewinddb.backup.stores.failures import Failure, classify, read_only_hint
from rewinddb.backup.stores.store import GROUP_AND_OTHER_BITS, PARTIAL_MARKER, ObjectStore, StoreTraits
from rewinddb.backup.stores.store import LABEL as LABEL
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.sealing import DEFAULT_LEVEL, Keyring, digest, unseal
from rewinddb.model.errors import BadSetting, RewindError, UnfitArchive
from rewinddb.model.text.user_paths import has_variable
from rewinddb.operating_system.os_calls import boot_seconds
from rewinddb.operating_system.paths import is_dir

FORMAT: Final = 1
NAME: Final = re.compile(r"[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*\Z")
_OBJECT_NAME: Final = re.compile(r"(?!images/[^/]+\Z|erasures/(?![0-9a-f]{16}\Z))[A-Za-z0-9_/-]+((?<=/)vault\.json)?\Z")
"""Excludes the files of other programs: no object but a label has a dot, and none is directly in `images`."""


class VaultUnavailable(RewindError):
    """The store is unreachable or refused a request. The operation can be retried."""

    is_of_source = True


class NotInVault(VaultUnavailable):
    """The store reports that the object does not exist."""


class ObjectArchived(VaultUnavailable):
    """The object is in a storage class that needs a restore request."""


class DamagedLabel(UnfitArchive):
    """vault.json cannot be parsed. The backups in the vault may still be intact."""


Options = Mapping[str, Any]
Label = dict[str, Any]
"""The content of vault.json. It is compared and hashed as a whole, including fields that this version does not know."""
WRONG_CLOCK_HINT: Final = (
    "The clock of this machine may be wrong: S3 refuses one that is 15 minutes off. Check it with `timedatectl`."
)
_CLOCK_ERRORS: Final = re.compile(
    r"TimeTooSkewed|request time|not yet valid|certificate has expired|date header|iat and exp", re.IGNORECASE
)
"""Matches the errors that S3, TLS, Azure and Google Cloud give when the local clock is wrong."""
ARCHIVED_HINT: Final = (
    "Its storage class needs a restore request. Make one with the store's own tools, and exempt the vault from the "
    "lifecycle rule."
)
_LOCATION: Final = re.compile(r"(?P<base>[\w+]+://[^?#]*?)(?P<nested>(/clusters/[\w-]+)?)/*")
RETRY_DELAYS_S: Final = (0.2, 1.0, 3.0)  # between attempts
MAX_TIMEOUTS: Final = 2  # attempts that may time out: more would delay the report of an outage by minutes
_SHARED_ATTRIBUTES: Final = (
    *("keyring", "level", "index_entries", "is_patient", "traits"),
    *("_options", "_connect", "_retry_delays_s", "_connection"),
)


class Vault:
    """One vault, for reading. Only a `writable.WritableVault` can modify it once it is claimed.

    All methods block, so they must run in a worker process or thread, never on the reactor thread. After a failure,
    the store is reopened with the current credentials.

    Args:
        options: options for the storage client, or a function that returns them on each reconnect.
        retry_delays_s: delays between the attempts of a request (see RETRY_DELAYS_S); empty for a single attempt.
        connect: opens the store, given the URL and the options.
        is_patient: after those delays, wait for minutes for a store that has answered before (`StoreConnection`).

    Attributes:
        successors: see `VaultRef`.
    """

    successors: tuple[str, ...] = ()

    def __init__(
        self,
        url: str,
        options: Options | Callable[[], Options] | None = None,
        keyring: Keyring | None = None,
        level: int = DEFAULT_LEVEL,
        retry_delays_s: Sequence[float] = (),
        connect: Callable[[str, Options], tuple[ObjectStore, str]] = open_store,
        index_entries: bool = True,
        is_patient: bool = False,
    ) -> None:
        check_url(url)
        self.url = url
        self.keyring = keyring if keyring is not None else Keyring()
        self.level = level
        self.index_entries = index_entries
        self._options = options
        self._connect = connect
        self._retry_delays_s = retry_delays_s
        self.is_patient = is_patient
        self._connection = StoreConnection(partial(_open, connect, url, options))
        self.traits: StoreTraits = self._try("open", lambda store: store.traits)
        self._root = self._connection.root

    def at(self, url: str) -> Vault:
        """Opens another location for reading, with the same keys and credentials.

        The locations of one remote vault share a connection, because servers limit logins.
        """
        own, other = _LOCATION.fullmatch(self.url), _LOCATION.fullmatch(url)
        if self.traits.is_local or not (own and other and own["base"] == other["base"]) or "::" in url:
            settings = (self._options, self.keyring, self.level, self._retry_delays_s, self._connect)
            return Vault(url, *settings, self.index_entries, self.is_patient)
        location, root = Vault.__new__(Vault), self._root.removesuffix(own["nested"]) + other["nested"]
        vars(location).update({name: vars(self)[name] for name in _SHARED_ATTRIBUTES}, url=url, _root=root)
        return location

    # -- objects

    def read_back(self, name: str, stored: bytes) -> None:
        """Verifies an object that was just stored. Raises UnfitArchive if it differs from `stored`."""
        if self.get_stored(name) != stored:
            raise UnfitArchive(
                f"{name} in {self.url} does not read back as it was written: this storage is unreliable."
            )

    def get(self, name: str, expected: str | None = None) -> bytes:
        """Returns an object's content. Raises UnfitArchive if it is damaged or its hash is not `expected`."""
        with reading(name):
            return unseal(name, self.get_stored(name, expected), self.keyring, is_known=expected is not None)

    def get_stored(self, name: str, expected: str | None = None) -> bytes:
        """Returns an object's stored bytes. Raises NotInVault if it does not exist."""
        with reading(name):
            stored = self._fetch(name)
            if expected is not None and digest(stored) != expected:
                raise UnfitArchive(
                    f"{name} in {self.url} does not have the hash that its manifest says: it is damaged."
                )
        return stored

    def exists(self, name: str) -> bool:
        """Whether the object exists. Raises VaultUnavailable if the store does not answer."""
        return self._with_retries(f"check for {name}", lambda store: store.size(self._path(name))) is not None

    def names(self, directory: str) -> list[tuple[str, int]]:
        """Lists (name, size) of all objects below a directory, sorted. Raises VaultUnavailable, never returns a part.

        Skips incomplete uploads, and the files of other programs.
        """
        return _complete_objects(self._listed(directory))

    def names_after(self, name: str) -> list[tuple[str, int]]:
        """Like `names`, for the objects that sort after `name` in its directory. That object need not exist."""
        return _complete_objects(self._listed(name.rpartition("/")[0], self._path(name)))

    def names_from(self, name: str) -> list[tuple[str, int]]:
        """Lists the end of a directory from a name on, or all of it if it ends before that name."""
        found = [one for one in self.names_after(name[:-1]) if one[0] >= name]
        return found or self.names(name.rpartition("/")[0])

    def files(self, directory: str) -> list[str]:
        """Lists everything below a directory, including what `names` skips."""
        return [name for name, _ in self._listed(directory)]

    def _listed(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        found = self._with_retries(f"list {directory}", lambda store: store.files(self._path(directory), after))
        return sorted((path[len(self._root) + 1 :], size) for path, size in found)

    def directories(self, directory: str) -> list[str]:
        """Lists subdirectories, including empty ones (see `ObjectStore.directories`)."""
        found = self._with_retries(f"list {directory}", lambda store: store.directories(self._path(directory)))
        return list(filter(is_object_name, found))

    def has_location(self) -> bool:
        """Whether the vault's directory or bucket exists. Listings do not distinguish that from an empty one."""
        return self._with_retries("check its location", lambda store: store.has_location(self._root))

    def permissions_warning(self) -> str:
        """Returns a warning if other OS users have access to the vault's directory, or else ""."""
        mode = self._with_retries("read its permissions", lambda store: store.mode(self._root))
        if mode is None or not mode & GROUP_AND_OTHER_BITS:
            return ""
        return (
            f"The vault {self.url} holds all data and is accessible to other OS users (mode {mode:04o}). Restrict it: "
            f"chmod -R go-rwx {self._root}"
        )

    # -- the label

    def label(self) -> Label | None:
        """Returns the content of vault.json, or None for a new vault."""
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

    # -- internals

    def _fetch(self, name: str) -> bytes:
        path = self._path(name)

        def get(store: ObjectStore) -> bytes:
            try:
                return store.read(path)
            except FileNotFoundError as error:
                raise NotInVault(f"The vault {self.url} does not have {name}.") from error

        return self._with_retries(f"read {name}", get)

    def _with_retries[T](
        self, what: str, request: Callable[[ObjectStore], T], permit: Callable[[], None] = lambda: None
    ) -> T:
        """Runs a request, retrying while the store is unavailable. `permit` is called before each attempt."""
        timeouts, delays_s, began_s = 0, iter(self._retry_delays_s), boot_seconds()
        while True:
            permit()
            try:
                result = self._try(what, request)
            except NotInVault, ObjectArchived:
                raise
            except VaultUnavailable as error:
                timeouts += classify(error) is Failure.TIMED_OUT
                if timeouts == MAX_TIMEOUTS:
                    raise
                if (delay_s := next(delays_s, None)) is not None:
                    time.sleep(delay_s)
                elif not (
                    self.is_patient
                    and self._connection.wait_out(classify(error), boot_seconds() - began_s, error.message)
                ):
                    raise
            else:
                self._connection.note_answer()
                return result

    def _try[T](self, what: str, request: Callable[[ObjectStore], T]) -> T:
        """Runs a request once, converting the store's errors to VaultUnavailable."""
        try:
            return self._connection.run(request)
        except RewindError:
            raise
        except Exception as error:
            reason = str(error).rstrip(".") or type(error).__name__
            message = f"The vault {self.url} failed to {what}: {reason}."
            if classify(error) is Failure.ARCHIVED:
                raise ObjectArchived(message, ARCHIVED_HINT) from error
            hint = WRONG_CLOCK_HINT if _CLOCK_ERRORS.search(reason) else read_only_hint(error)
            raise VaultUnavailable(message, hint) from error

    def _path(self, name: str) -> str:
        if (PARTIAL_MARKER not in name and not NAME.match(name)) or ".." in name.split("/"):
            raise UnfitArchive(f"{name!r} is not a valid name for an object in a vault.")
        return f"{self._root}/{name}"


def _open(
    connect: Callable[[str, Options], tuple[ObjectStore, str]],
    url: str,
    options: Options | Callable[[], Options] | None,
) -> tuple[ObjectStore, str]:
    return connect(url, (options() if callable(options) else options) or {})


@contextmanager
def reading(name: str) -> Iterator[None]:
    """Attributes the errors of the block to an object."""
    try:
        yield
    except RewindError as error:
        error.object_name = name
        raise


def is_object_name(name: str) -> bool:
    """False for incomplete uploads and the files of other programs."""
    return bool(_OBJECT_NAME.match(name) and NAME.match(name))


def _complete_objects(listed: Iterable[tuple[str, int]]) -> list[tuple[str, int]]:
    return [(name, size) for name, size in listed if is_object_name(name)]


def parse_other_owner(error: str) -> str:
    """Extracts the owning cluster from an error message of `Vault.claim`. Returns "" for other errors."""
    found = re.search(r" belongs to the cluster (\S+), not to ", error)
    return found[1] if found else ""


def check_new_url(url: str) -> None:
    """Validates the URL of a new vault before it is stored. Raises BadSetting."""
    from fsspec.registry import available_protocols  # type: ignore[import-untyped]

    scheme, _, location = url.partition("://")
    directory = local_directory(url)
    if url != url.strip() and not (directory and is_dir(Path(directory))):
        raise BadSetting(f"The URL {url!r} begins or ends with white space.", "Remove it.")
    if scheme.partition("::")[0] not in available_protocols():
        raise BadSetting(
            f"{scheme}:// is not a supported URL scheme.", "Use file://, s3://, gs://, abfs://, ssh:// or sftp://."
        )
    if has_variable(url) and not (directory and is_dir(Path(directory))):
        raise BadSetting(f"{url} contains a variable, which is not expanded here.", "Replace it with its value.")
    if directory is not None:
        return
    if not location.strip("/"):
        raise BadSetting(f"{url} has no host or bucket.", f"Use the form {scheme}://HOST/DIRECTORY.")
    try:
        _ = urlsplit(url).port
    except ValueError as error:
        raise BadSetting(f"{url}: {error}.") from error


def check_url(url: str) -> None:
    """Raises BadSetting if the URL contains a password, because URLs are displayed and logged."""
    parts = urlsplit(url)
    if parts.password or ("@" in parts.netloc and ":" in parts.netloc.split("@")[0]):
        raise BadSetting(
            "A vault's URL must not contain a password, because URLs are displayed and logged.",
            "Give secrets through the vault's options file or the environment of its client library.",
        )
