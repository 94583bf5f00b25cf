"""Normalizes vault URLs and checks that a location is suitable for a vault.

Invariant: a stored URL is absolute. `~` and relative paths are resolved or rejected first.
"""

import os.path
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from rewinddb.backup.stores.failures import read_only_hint
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.user_paths import expand_home
from rewinddb.operating_system.paths import exists, is_dir

LOCAL_SCHEMES: Final = frozenset({"file", "local"})
SSH_SCHEMES: Final = frozenset({"ssh", "sftp"})
_SCHEME_ALIASES: Final = {"local": "file", "sftp": "ssh", "s3a": "s3", "gcs": "gs", "az": "abfs", "abfss": "abfs"}


def directory_url(directory: str) -> str:
    """Returns the URL of a local directory. Nothing is percent-encoded, because URLs are never decoded."""
    return f"file://{Path(expand_home(directory)).absolute()}"


def local_directory(url: str) -> str | None:
    """Returns the local directory that a URL names, or None for a remote store."""
    scheme, _, rest = url.partition("://")
    return rest if _base_scheme(scheme) in LOCAL_SCHEMES else None


def canonical_scheme(url: str) -> str:
    """Returns the URL's scheme, the same for all its aliases."""
    scheme = _base_scheme(url.partition("://")[0])
    return _SCHEME_ALIASES.get(scheme, scheme)


def absolute_url(url: str) -> str:
    """Returns the URL with an absolute path. Raises BadSetting if it starts at neither `/` nor a home directory."""
    scheme, _, rest = url.partition("://")
    if _base_scheme(scheme) in SSH_SCHEMES and rest.partition("/")[2].partition("/")[0].startswith("~"):
        raise BadSetting(f"{url}: `~` cannot be expanded for another machine.", "Use an absolute path.")
    if _base_scheme(scheme) not in LOCAL_SCHEMES:
        return url
    name = rest.removeprefix("localhost") if rest.startswith("localhost/") else rest
    name = expand_home(name.removeprefix("/") if name.startswith("/~") else name)
    if not name.startswith("/"):
        raise BadSetting(
            f"{url} has the relative path {name!r}: a slash is missing, or the path is incomplete.",
            f"For the directory /{name}, use {scheme}:///{name}",
        )
    return f"{scheme}://{name}"


def urls_overlap(one: str, other: str) -> bool:
    """Whether two URLs name the same location or one contains the other. Does not follow symlinks."""
    first, second = _parts(one), _parts(other)
    shorter = min(len(first), len(second))
    return first[:shorter] == second[:shorter]


def location_conflict(url: str, others: Mapping[str, str], data_dir: Path) -> str:
    """Returns the reason why a new vault cannot be at `url`, or "". Blocks, because it follows symlinks.

    Args:
        others: URLs of the existing vaults, by name.
        data_dir: this server's data directory.
    """
    path = _resolve_symlinks(url)
    if urls_overlap(path, _resolve_symlinks(f"file://{data_dir}")):
        return (
            f"{url} overlaps the data directory {data_dir}, so a failure that destroys the data would destroy the "
            "backups too. Choose a directory elsewhere, preferably on another disk."
        )
    for name, other in others.items():
        if urls_overlap(path, _resolve_symlinks(other)) or _is_same_directory(url, other):
            return f"{url} overlaps the location of the vault `{name}` ({other}). Every vault needs its own directory."
    return ""


def directory_creation_error(url: str) -> str:
    """Returns the reason why the URL's directory cannot be created, or "". Removes what it creates to find out."""
    directory = local_directory(url)
    if directory is None:
        return ""
    missing = None
    try:
        for path in (Path(directory), *Path(directory).parents):
            if not exists(path, follow_symlinks=False):
                missing = path
                continue
            if not is_dir(path):
                return f"{url} cannot be created: {path} is not a directory."
            break
        if missing is not None:
            missing.mkdir()
            missing.rmdir()
    except OSError as error:
        return f"The directory {directory} cannot be created: {error.strerror}. {read_only_hint(error)}".rstrip()
    return ""


def _resolve_symlinks(url: str) -> str:
    directory = local_directory(url)
    return url if directory is None else f"file://{os.path.realpath(directory)}"


def _is_same_directory(url: str, other: str) -> bool:
    """Whether two URLs lead to the same directory under different paths, for example through a second mount."""
    directory, other_folder = local_directory(url), local_directory(other)
    try:
        return directory is not None and other_folder is not None and Path(directory).samefile(other_folder)
    except OSError:
        return False  # one does not exist yet, so they differ


def _parts(url: str) -> list[str]:
    return [canonical_scheme(url), *filter(None, os.path.normpath(url.partition("://")[2]).split("/"))]


def _base_scheme(scheme: str) -> str:
    """Returns the protocol without any fsspec chaining prefix (`simplecache::file`)."""
    return scheme.rpartition("::")[2].lower()
