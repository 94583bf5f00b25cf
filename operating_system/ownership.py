"""Gives what root writes into another user's directory to that user, who could not use it otherwise.

Root keeps its own identity while it works, because a key file may be readable only by root.
"""

import logging
import os
import stat
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from rewinddb.operating_system.paths import is_dir

log = logging.getLogger("rewinddb.server")


class Owner(NamedTuple):
    user_id: int
    group_id: int

    def take(self, paths: Collection[Path]) -> None:
        """Takes root's files among these and below them. A failure is only a warning, since the files are complete.

        The user may have made links to other files of root. Symbolic links are therefore not followed, and a file is
        taken only if all its hard links are among these paths.
        """
        links: Counter[tuple[int, int]] = Counter()
        for path in paths:
            try:
                for handle in _opened_files_of_root(path):
                    found = os.fstat(handle)
                    links[inode := (found.st_dev, found.st_ino)] += 1
                    if not found.st_uid and (stat.S_ISDIR(found.st_mode) or links[inode] >= found.st_nlink):
                        os.fchown(handle, *self)
            except OSError as error:
                log.warning("%s could not be given to user %d, who owns its directory: %s", path, self.user_id, error)


def other_owner(path: Path) -> Owner | None:
    """Returns who should own what this process writes at `path`, or None if it keeps that. Raises OSError.

    That is the owner of the nearest existing directory, unless the directory is shared in the way of /tmp.
    """
    if os.geteuid():
        return None
    path = path.absolute()
    found = next(filter(is_dir, (path, *path.parents))).stat()
    return Owner(found.st_uid, found.st_gid) if found.st_uid and not found.st_mode & stat.S_ISVTX else None


def secret_mode(path: Path) -> int:
    """Returns the permissions for a new file with a secret of the server. Raises OSError.

    Root shares it with the group of a directory that is set up for that: root's own, setgid, and closed to others.
    """
    found = path.parent.stat()
    is_for_group = found.st_mode & (stat.S_ISGID | stat.S_IRWXO) == stat.S_ISGID
    return 0o640 if is_for_group and not found.st_uid and not os.geteuid() else 0o600


def _opened_files_of_root(path: Path | str, parent: int | None = None) -> Iterator[int]:
    """Yields a descriptor for each of root's regular files in a tree, and for each directory after its entries."""
    with suppress(FileNotFoundError):
        found = os.lstat(path, dir_fd=parent)
        if (is_directory := stat.S_ISDIR(found.st_mode)) or (stat.S_ISREG(found.st_mode) and not found.st_uid):
            handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=parent)
            try:
                for name in os.listdir(handle) if is_directory else ():  # noqa: PTH208 (a descriptor)
                    yield from _opened_files_of_root(name, handle)
                yield handle
            finally:
                os.close(handle)
