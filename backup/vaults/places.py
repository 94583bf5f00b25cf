"""Normalizes vault URLs and checks that a location is suitable for a vault.

Invariant: a stored URL is absolute. `~` and relative paths are resolved or rejected first.
"""

from __future__ import annotations

import os.path
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from rewinddb.model.errors import BadSetting
from rewinddb.model.file_names import with_home

FOLDER_KINDS: Final = frozenset({"file", "local"})
SSH_KINDS: Final = frozenset({"ssh", "sftp"})
_SAME_KINDS: Final = {"local": "file", "sftp": "ssh", "s3a": "s3", "gcs": "gs", "az": "abfs"}


def url_of(folder: str) -> str:
    """Returns the URL of a local directory. Nothing is percent-encoded, because URLs are never decoded."""
    return f"file://{Path(with_home(folder)).absolute()}"


def folder_of(url: str) -> str | None:
    """Returns the local directory that a URL names, or None for a remote store."""
    kind, _, rest = url.partition("://")
    return rest if _kind(kind) in FOLDER_KINDS else None


def settled_url(url: str) -> str:
    """Returns the URL with an absolute path. Raises BadSetting if it starts at neither `/` nor a home directory."""
    kind, _, rest = url.partition("://")
    if _kind(kind) in SSH_KINDS and rest.partition("/")[2].partition("/")[0].startswith("~"):
        raise BadSetting(f"{url}: the home folder of another machine is not known here.", "Write the whole name.")
    if _kind(kind) not in FOLDER_KINDS:
        return url
    name = rest.removeprefix("localhost") if rest.startswith("localhost/") else rest
    name = with_home(name.removeprefix("/") if name.startswith("/~") else name)
    if not name.startswith("/"):
        raise BadSetting(
            f"{url} does not say where the folder {name!r} is: it has a slash too few, or is no whole name.",
            f"For the folder /{name} write {kind}:///{name}",
        )
    return f"{kind}://{name}"


def url_as_stored(url: str) -> str:
    """Interprets a URL that an earlier version stored as typed.

    A relative path is resolved against the server's working directory.
    """
    folder = folder_of(url)
    if folder is None or folder.startswith("/"):
        return url.replace(":///~", ":///./~", 1) if folder is not None else url
    kind = url.partition("://")[0]
    return f"{kind}://{with_home(folder) if folder.startswith('~') else Path(folder).absolute()}"


def overlap(one: str, other: str) -> bool:
    """Whether two URLs name the same location or one contains the other. Does not follow symlinks."""
    first, second = _parts(one), _parts(other)
    shorter = min(len(first), len(second))
    return first[:shorter] == second[:shorter]


def why_not_there(url: str, others: Mapping[str, str], data_dir: Path) -> str:
    """Returns the reason why a new vault cannot be at `url`, or "". Blocks, because it follows symlinks.

    Args:
        others: URLs of the existing vaults, by name.
        data_dir: this server's data directory.
    """
    place = _real(url)
    if overlap(place, _real(f"file://{data_dir}")):
        return (
            f"{url} and the data folder {data_dir} lie in one another: what befalls the data would befall the backups. "
            "Choose a folder elsewhere, on another disk if there is one."
        )
    for name, other in others.items():
        if overlap(place, _real(other)) or _is_same_folder(url, other):
            return (
                f"{url} is the place of the vault `{name}` ({other}), or one of the two lies in the other. Every vault "
                "needs a folder of its own."
            )
    return ""


def why_no_folder(url: str) -> str:
    """Returns the reason why the URL's directory cannot be created, or "". Removes what it creates to find out."""
    folder = folder_of(url)
    if folder is None:
        return ""
    missing = None
    for place in (Path(folder), *Path(folder).parents):
        if not os.path.lexists(place):
            missing = place
            continue
        if not place.is_dir():
            return f"{url} cannot be a folder: {place} is none."
        break
    try:
        if missing is not None:
            missing.mkdir()
            missing.rmdir()
    except OSError as error:
        return f"The folder {folder} cannot be made: {error.strerror}."
    return ""


def _real(url: str) -> str:
    """Returns the URL with symlinks resolved."""
    folder = folder_of(url)
    return url if folder is None else f"file://{os.path.realpath(folder)}"


def _is_same_folder(url: str, other: str) -> bool:
    """Whether two URLs lead to the same directory under different paths, for example through a second mount."""
    folder, other_folder = folder_of(url), folder_of(other)
    try:
        return folder is not None and other_folder is not None and Path(folder).samefile(other_folder)
    except OSError:
        return False  # one does not exist yet, so they differ


def _parts(url: str) -> list[str]:
    kind, _, rest = url.partition("://")
    kind = _kind(kind)
    if kind in FOLDER_KINDS:
        return ["file", *filter(None, os.path.normpath(rest).split("/"))]
    return [_SAME_KINDS.get(kind, kind), *filter(None, os.path.normpath(rest).split("/"))]


def _kind(kind: str) -> str:
    """Returns the protocol without any fsspec chaining prefix (`simplecache::file`)."""
    return kind.rpartition("::")[2].lower()
