"""Vault storage backend for local and mounted directories.

A file is written under a temporary name, synced and then renamed, never copied. Its directory and any newly created
parents are synced too, so that a stored object survives a power loss.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from rewinddb.backup.stores.store import FILE_MODE, FOLDER_MODE, part_of
from rewinddb.os_calls import sync_file, sync_path

T = TypeVar("T")


class FolderStore:
    """Stores objects as files. Files and directories below `root` are accessible to their owner only."""

    def __init__(self, root: str) -> None:
        self._root = Path(root)

    def read(self, path: str) -> bytes:
        content = _ask(lambda path: Path(path).read_bytes(), path)
        if content is None:
            raise FileNotFoundError(path)
        return content

    def size(self, path: str) -> int | None:
        found = _ask(os.stat, path)
        return None if found is None else found.st_size

    def write(self, path: str, content: bytes, is_settled: bool) -> None:
        folder, part = Path(path).parent, Path(part_of(path))
        self._make(folder)
        try:
            with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE), "wb") as file:
                file.write(content)
                file.flush()
                sync_file(file.fileno())
            part.replace(path)
        except Exception:
            with suppress(OSError):  # keep the original error; `Vault.sweep` removes leftovers
                part.unlink()
            raise
        if is_settled:
            sync_path(folder)

    def _make(self, folder: Path) -> None:
        """Creates a directory and its parents, making each durable before anything is created in it."""
        mode = FOLDER_MODE if folder.is_relative_to(self._root) else 0o777
        try:
            try:
                folder.mkdir(mode)
            except FileNotFoundError:
                self._make(folder.parent)
                folder.mkdir(mode)  # fails again where directories cannot be created, as in /proc
        except FileExistsError:
            return
        sync_path(folder.parent)

    def settle(self, folder: str) -> None:
        sync_path(Path(folder))

    def delete(self, path: str) -> None:
        Path(path).unlink(missing_ok=True)

    def files(self, folder: str) -> list[tuple[str, int]]:
        return list(_files(folder))

    def folders(self, folder: str) -> list[str]:
        paths = ((name, _ask(os.lstat, f"{folder}/{name}")) for name in _names(folder))
        return [name for name, found in paths if found is not None and stat.S_ISDIR(found.st_mode)]

    def delete_empty(self, folder: str) -> None:
        for name in self.folders(folder):
            self.delete_empty(f"{folder}/{name}")
        try:
            Path(folder).rmdir()
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.EEXIST, errno.ENOENT):
                raise

    def mode(self, folder: str) -> int | None:
        return Path(folder).stat().st_mode & 0o777


def _files(folder: str) -> Iterator[tuple[str, int]]:
    for name in _names(folder):
        path = f"{folder}/{name}"
        found = _ask(os.stat, path)
        if found is None:
            continue  # deleted since it was listed
        if stat.S_ISDIR(found.st_mode):
            yield from _files(path)
        else:
            yield path, found.st_size


def _names(folder: str) -> list[str]:
    """Lists a directory. A missing directory counts as empty."""

    def scan(folder: str) -> list[str]:
        with os.scandir(folder) as found:
            return [entry.name for entry in found]

    return _ask(scan, folder) or []


def _ask(ask: Callable[[str], T], path: str) -> T | None:
    """Returns `ask(path)`, or None if the path does not exist.

    Raises OSError if the path exists but cannot be opened, which can happen briefly on a network file system.
    """
    try:
        return ask(path)
    except FileNotFoundError:
        if _is_gone(path):
            return None
    try:
        return ask(path)  # it may just have been created
    except FileNotFoundError as error:
        raise OSError(f"{path} is there, and cannot be opened") from error


def _is_gone(path: str) -> bool:
    """Whether the path does not exist. Raises OSError for a dangling symlink, such as one to an unmounted volume."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return True
    if stat.S_ISLNK(found.st_mode):
        raise OSError(f"{path} is a link, and what it leads to is not there")
    return False
