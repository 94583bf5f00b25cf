"""Vault storage backend for local and mounted directories.

A file is written under a temporary name, synced and then renamed, never copied. Its directory and any newly created
parents are synced too, so that a stored object survives a power loss.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from rewinddb.backup.stores.store import DIRECTORY_MODE, FILE_MODE, LABEL, StoreTraits, partial_name
from rewinddb.operating_system.os_calls import atomic_file, sync_path


class DirectoryStore:
    """Stores objects as files. Files and directories below `root` are accessible to their owner only."""

    traits = StoreTraits(is_local=True)

    def __init__(self, root: str) -> None:
        self._root = Path(root)

    def read(self, path: str) -> bytes:
        content = _call_if_exists(lambda path: Path(path).read_bytes(), path)
        if content is None:
            raise FileNotFoundError(path)
        return content

    def size(self, path: str) -> int | None:
        found = _call_if_exists(os.stat, path)
        return None if found is None else found.st_size

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        directory, part = Path(path).parent, Path(partial_name(path))
        self.make_directory(directory)
        with atomic_file(Path(path), mode=FILE_MODE, temporary=part) as file:  # `Vault.sweep` removes leftovers
            self._inherit_owner(part)
            file.write(content)
        if sync_directory:
            sync_path(directory)

    def make_directory(self, directory: Path) -> None:
        """Creates a directory and its parents, making each durable before anything is created in it."""
        mode = DIRECTORY_MODE if directory.is_relative_to(self._root) else 0o777
        try:
            try:
                directory.mkdir(mode)
            except FileNotFoundError:
                self.make_directory(directory.parent)
                directory.mkdir(mode)  # fails again where directories cannot be created, as in /proc
        except FileExistsError:
            return
        try:
            self._inherit_owner(directory)
        except OSError:
            directory.rmdir()
            raise
        sync_path(directory.parent)

    def _inherit_owner(self, path: Path) -> None:
        """Gives what root has created to the vault's owner, who could not read it otherwise.

        That is the owner of the parent directory. At the top, which may be a mount point, it is that of the label.
        Both are read through one descriptor, so that a symbolic link cannot gain its owner a file elsewhere.
        """
        if os.geteuid() or not path.parent.is_relative_to(self._root):
            return
        parent = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            try:
                owner = os.lstat(LABEL if path.parent == self._root else ".", dir_fd=parent)
            except FileNotFoundError:
                return  # a new vault belongs to its creator
            if owner.st_uid != os.lstat(path.name, dir_fd=parent).st_uid:
                os.chown(path.name, owner.st_uid, owner.st_gid, dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(parent)

    def sync(self, directory: str) -> None:
        sync_path(Path(directory))

    def delete(self, *paths: str) -> None:
        for path in paths:
            Path(path).unlink(missing_ok=True)

    def files(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        return list(_files(directory, after))

    def directories(self, directory: str) -> list[str]:
        visible = (name for name in _names(directory) if not name.startswith("."))
        paths = ((name, _call_if_exists(os.lstat, f"{directory}/{name}")) for name in visible)
        return [name for name, found in paths if found is not None and stat.S_ISDIR(found.st_mode)]

    def delete_empty(self, directory: str) -> None:
        for name in self.directories(directory):
            self.delete_empty(f"{directory}/{name}")
        try:
            Path(directory).rmdir()
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.EEXIST, errno.ENOENT):
                raise

    def has_location(self, root: str) -> bool:
        return self.size(root) is not None

    def mode(self, directory: str) -> int | None:
        return Path(directory).stat().st_mode & 0o777


def _files(directory: str, after: str) -> Iterator[tuple[str, int]]:
    for name in _names(directory):
        path = f"{directory}/{name}"
        if path <= after:
            continue
        is_hidden = name.startswith(".")  # such as an editor's lock, another user's trash, or a file server's snapshots
        found = _call_if_exists(os.lstat if is_hidden else os.stat, path)
        if found is None:
            continue  # deleted since it was listed
        if not stat.S_ISDIR(found.st_mode):
            yield path, found.st_size
        elif not is_hidden:
            yield from _files(path, after)


def _names(directory: str) -> list[str]:
    """Lists a directory. A missing directory counts as empty."""

    def scan(directory: str) -> list[str]:
        with os.scandir(directory) as found:
            return [entry.name for entry in found]

    return _call_if_exists(scan, directory) or []


def _call_if_exists[T](call: Callable[[str], T], path: str) -> T | None:
    """Returns `call(path)`, or None if the path does not exist.

    Raises OSError if the path exists but cannot be opened, which can happen briefly on a network file system.
    """
    try:
        return call(path)
    except FileNotFoundError:
        if _is_missing(path):
            return None
    try:
        return call(path)  # it may just have been created
    except FileNotFoundError as error:
        raise OSError(f"{path} exists but cannot be opened") from error


def _is_missing(path: str) -> bool:
    """Whether the path does not exist. Raises OSError for a dangling symlink, such as one to an unmounted volume."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return True
    if stat.S_ISLNK(found.st_mode):
        raise OSError(f"{path} is a dangling symbolic link")
    return False
