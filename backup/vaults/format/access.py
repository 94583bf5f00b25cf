"""Validates a vault's settings (its row in `rethinkdb.vaults`) and opens the vault.

Invariant: the settings contain no secrets. Rows, jobs, logs and manifests only name files and environment variables,
which the process that opens the vault reads.
"""

import json
import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, fields, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.vaults.format.locations import absolute_url
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.sealing import DEFAULT_LEVEL, Keyring, load_keyring
from rewinddb.backup.vaults.format.vault import RETRY_DELAYS_S, Vault, VaultUnavailable, check_new_url, check_url
from rewinddb.backup.vaults.format.vault_contents import check_keys
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import BadSetting
from rewinddb.model.succession import Ancestry
from rewinddb.model.text.text_files import read_text
from rewinddb.model.text.user_paths import expand_home

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}\Z")
MAX_LEVEL: Final = 19
_SECRET_WORDS: Final = ("password", "secret", "token", "passphrase", "credential")
_SECRET_NAME: Final = re.compile(
    r"password|passwd|secret|token|passphrase|credential|connection_?string|authorization"
    r"|^key$|(account|access|private|api|customer|encryption|shared)_?key$",
    re.IGNORECASE,
)
_SECRET_VALUE: Final = re.compile(
    r"AccountKey=|SharedAccess(Key|Signature)=|[?&](sig|X-Amz-Signature)=|://[^/@:\s]*:[^/@\s]+@|PRIVATE KEY-----",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class VaultAccess:
    """The settings needed to open a vault.

    Attributes:
        level: zstd compression level, 0 for none.
        key_file, passphrase_file: source of the encryption keys; at most one is set.
        options_file: file with a JSON object of fsspec options.
        environment: option name -> environment variable that holds its value.
        options: fsspec options that are not secret.
        index_entries: whether base backups store the entries of secondary indexes.
    """

    name: str
    url: str
    level: int = DEFAULT_LEVEL
    key_file: str = ""
    passphrase_file: str = ""
    options_file: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    options: Mapping[str, Any] = field(default_factory=dict)
    index_entries: bool = True

    def __post_init__(self) -> None:
        """Validates the settings and makes paths absolute, so that they do not depend on the working directory."""
        _check(self)
        object.__setattr__(self, "url", absolute_url(self.url))
        for name in FILE_FIELDS:
            if file := getattr(self, name):
                object.__setattr__(self, name, str(Path(expand_home(file)).absolute()))

    @property
    def is_encrypted(self) -> bool:
        return bool(self.key_file or self.passphrase_file)

    def as_plain(self) -> dict[str, Any]:
        """Serializes the settings for a worker's request; `parse_access` is the inverse."""
        return asdict(self)


FILE_FIELDS: Final = ("key_file", "passphrase_file", "options_file")
ACCESS_FIELDS: Final = tuple(f.name for f in fields(VaultAccess))


def parse_access(plain: Mapping[str, Any]) -> VaultAccess:
    """Parses the settings in a row or job, ignoring unrelated fields. Raises BadSetting."""
    given = {name: plain[name] for name in ACCESS_FIELDS if plain.get(name) is not None}
    missing = next((name for name in ("name", "url") if name not in given), None)
    if missing is not None:
        raise BadSetting(f"A vault needs a `name` and a `url`; it has no `{missing}`.")
    return VaultAccess(**given)


def access_for_url(url: str, key_file: str = "", passphrase_file: str = "", options_file: str = "") -> VaultAccess:
    """Builds the settings for a vault that is given by URL, as on a command line. Raises BadSetting."""
    check_new_url(url)
    check_no_secrets({"url": url})
    return VaultAccess("vault", url, key_file=key_file, passphrase_file=passphrase_file, options_file=options_file)


def open_vault(access: VaultAccess, *, retries: bool = True, is_patient: bool = True) -> Vault:
    """Reads the key and option files and opens the vault. Raises BadSetting or VaultUnavailable.

    The options are read again on every reconnect. Whatever must report an outage promptly is not `is_patient`.
    """
    keyring = _keyring(access)
    options = partial(_client_options, access)
    delays_s = RETRY_DELAYS_S if retries else ()
    entries, is_patient = access.index_entries, retries and is_patient
    return Vault(access.url, options, keyring, access.level, delays_s, index_entries=entries, is_patient=is_patient)


def check_files(access: VaultAccess, *, with_variables: bool = False) -> None:
    """Raises BadSetting unless a vault's key and option files can be used on this machine."""
    _keyring(access)
    _client_options(access if with_variables else replace(access, environment={}))


def _keyring(access: VaultAccess) -> Keyring:
    files = {"key_file": access.key_file, "passphrase_file": access.passphrase_file}
    with _translate_file_errors(access):
        return load_keyring({name: file for name, file in files.items() if file})


def _client_options(access: VaultAccess) -> dict[str, Any]:
    """Returns all options for the storage client, including secrets."""
    with _translate_file_errors(access):
        options = {**access.options, **_read_options_file(access.options_file)}
    for option, variable in access.environment.items():
        if not os.environ.get(variable):
            raise BadSetting(
                f"The vault {access.name} takes `{option}` from the environment variable {variable}, which is not set, "
                "or empty.",
                "Set it for the server process and start it again.",
            )
        options[option] = os.environ[variable]
    return options


@contextmanager
def _translate_file_errors(access: VaultAccess) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BadSetting(f"The vault {access.name} names a file that cannot be read: {error}.") from error


def file_fingerprints(access: VaultAccess) -> list[tuple[int, int, int] | None]:
    """Returns a fingerprint that changes when a key or options file is modified, replaced or removed."""
    versions: list[tuple[int, int, int] | None] = []
    for file in filter(None, (access.key_file, access.passphrase_file, access.options_file)):
        try:
            found = Path(file).stat()
        except OSError:
            versions.append(None)  # `open_vault` reports the error
        else:
            versions.append((found.st_ino, found.st_size, found.st_mtime_ns))
    return versions


class VaultMissing(VaultUnavailable):
    """The URL no longer leads to the vault: its volume is not mounted, or a different one is."""

    def __init__(self, vault: Vault, owner: str = "") -> None:
        """`owner` is the cluster whose vault was found there instead, if any."""
        if owner:
            super().__init__(
                f"The vault {vault.url} belongs to the cluster {owner}, not to this one.",
                "Check that the right volume is mounted. What is there can be restored with `--vault URL`.",
            )
            return
        super().__init__(
            f"The vault {vault.url} has lost its vault.json, so this is no longer the same location.",
            "Check that the volume is mounted. To start a new vault there, use `rewinddb vault remove` and "
            "`rewinddb vault add`, or Remove and Add a vault on the console's Backups page.",
        )


class UnusableAccess(BadSetting):
    """A vault's files, variables or options cannot be used on this machine."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class VaultRef:
    """A vault as a worker's request names it.

    Attributes:
        is_known: it was claimed before, so it must have a label.
        cluster_id: the cluster that must own it; None for any.
        successors: if the user's URL leads to a later cluster, the IDs of the clusters after this one, up to that
            one. This location is then read as their past, so their erasures apply.
    """

    access: VaultAccess
    is_known: bool = False
    cluster_id: str | None = None
    successors: tuple[str, ...] = ()

    def open(self, *, is_patient: bool = True) -> Vault:
        """Opens the vault.

        Raises:
            UnusableAccess: its files, variables or options cannot be used.
            VaultMissing: the location is empty or holds another cluster's vault.
            VaultUnavailable: the store cannot be reached.
        """
        try:
            vault = open_vault(self.access, is_patient=is_patient)
        except BadSetting as error:
            raise UnusableAccess(error.message, error.hint) from error
        vault.successors = self.successors
        label = vault.label() if self.is_known or self.cluster_id else None
        if label is None and self.is_known:
            raise VaultMissing(vault)
        if label is not None and self.cluster_id not in (None, label["cluster_id"]):
            raise VaultMissing(vault, label["cluster_id"])
        return vault


def claim_if_new(
    vault: WritableVault, cluster_id: str, is_known: bool, time_ms: int, ancestry: Ancestry | None = None
) -> None:
    """Claims a vault for this cluster if it is new.

    Raises:
        UnfitArchive: the vault belongs to another cluster.
        VaultMissing: it was claimed before (`is_known`) but has no label. An empty mount point must not be mistaken
            for a new vault.
    """
    if is_known and vault.label() is None:
        raise VaultMissing(vault)
    vault.claim(cluster_id, time_ms, ancestry)


def prepare_for_writing(
    vault: WritableVault, cluster_id: str, is_known: bool, time_ms: int, segments: Collection[SliceName] | None = None
) -> None:
    """Combines `claim_if_new` and `check_keys` for the log archiver."""
    claim_if_new(vault, cluster_id, is_known, time_ms)
    check_keys(vault, segments)


@contextmanager
def check_still_mounted(vault: Vault) -> Iterator[None]:
    """Raises VaultMissing on exit if the vault's label is missing or has changed.

    Writes to a mount point succeed even after the volume is unmounted.
    """
    label = vault.label()
    yield
    if label is None or vault.label() != label:
        raise VaultMissing(vault)


def find_secret(vault: Mapping[str, Any]) -> str:
    """Returns the path of a field in `url` or `options` that looks like a secret, or "" if there is none."""
    pending: list[tuple[str, Any]] = [(name, vault.get(name)) for name in ("url", "options")]
    while pending:
        path, value = pending.pop()
        if isinstance(value, str | bytes) and value:
            text = value if isinstance(value, str) else value.decode("latin-1")
            if _SECRET_NAME.search(path.rpartition(".")[2].replace("-", "_")) or _SECRET_VALUE.search(text):
                return path
        elif isinstance(value, Mapping):
            if value and _SECRET_NAME.search(path.rpartition(".")[2]):
                return path
            pending += [(f"{path}.{name}", inner) for name, inner in value.items()]
        elif isinstance(value, list | tuple):
            pending += [(path, inner) for inner in value]
    return ""


def check_no_secrets(vault: Mapping[str, Any]) -> None:
    """Raises BadSetting if storing these settings would put a secret into the log. Stored vaults are not checked."""
    if path := find_secret(vault):
        raise _secret_error(path)


def _secret_error(path: str) -> BadSetting:
    return BadSetting(
        f"A vault's `url` and `options` are stored in the log and visible in the table; `{path}` looks like a secret.",
        "Put it into an `options_file`, or name an environment variable in `environment`.",
    )


def _read_options_file(file: str) -> dict[str, Any]:
    if not file:
        return {}
    try:
        options = json.loads(read_text(file))
    except ValueError as error:
        raise BadSetting(f"{file} is not JSON: {error}.") from error
    if not isinstance(options, dict):
        raise BadSetting(f"{file} must hold a JSON object.")
    return options


def _check(access: VaultAccess) -> None:
    if not isinstance(access.name, str) or not NAME.match(access.name):
        raise BadSetting(f"{access.name!r} is not a valid vault name: use up to 64 letters, digits, - and _.")
    for name in ("url", *FILE_FIELDS):
        if not isinstance(getattr(access, name), str):
            raise BadSetting(f"A vault's `{name}` must be a string.")
    if "://" not in access.url:
        raise BadSetting(
            f"{access.url!r} is not the URL of a vault.",
            "Use file:///path for a directory, or s3://bucket/prefix for S3.",
        )
    check_url(access.url)
    is_level = isinstance(access.level, int) and not isinstance(access.level, bool)
    if not is_level or not 0 <= access.level <= MAX_LEVEL:
        raise BadSetting(f"A vault's `level` must be an integer from 0 (no compression) to {MAX_LEVEL}.")
    if not isinstance(access.index_entries, bool):
        raise BadSetting("A vault's `index_entries` must be true or false.")
    if access.key_file and access.passphrase_file:
        raise BadSetting("A vault can have a `key_file` or a `passphrase_file`, but not both.")
    environment = access.environment
    is_text = isinstance(environment, Mapping) and all(isinstance(variable, str) for variable in environment.values())
    if not is_text:
        raise BadSetting(
            "A vault's `environment` must be an object that maps option names to names of environment variables."
        )
    if not isinstance(access.options, Mapping):
        raise BadSetting("A vault's `options` must be an object.")
    for option in access.options:
        if any(word in str(option).lower() for word in _SECRET_WORDS) or option == "key":
            raise _secret_error(option)
