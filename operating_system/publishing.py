"""Publishes the file or directory that a command creates: it appears complete and durable, or not at all.

The destination is checked before the work begins, and symbolic links are followed. The result is written under a
staging name on the destination's file system. A lock on that refuses a concurrent run, and lets a later run remove what
a killed one left. It has rows or keys, so only its owner can read it. What root publishes belongs to the owner of
the destination's directory.
"""

import errno
import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from rewinddb.model.errors import BadSetting, FolderInUse, ToolFailed
from rewinddb.operating_system.os_calls import sync_file, sync_path
from rewinddb.operating_system.ownership import other_owner
from rewinddb.operating_system.paths import descendants, exists, is_dir, is_file, is_symlink

LOST_AND_FOUND: Final = "lost+found"  # in the root of every new ext4 file system
_MOUNTS: Final = Path("/proc/self/mountinfo")
_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS)  # on some network file systems


def check_file(path: Path, *, overwrite: bool) -> Path:
    """Returns the file that `path` leads to. Raises BadSetting or ToolFailed if it cannot be published."""
    with reporting_os_errors(path):
        target = _resolve(path)
        if exists(path) and not (overwrite and is_file(path)):
            kind = "" if is_file(path) else " (not a regular file)"
            raise BadSetting(f"Output file already exists: {path}{kind}")
        if _is_mount_point(target):
            raise BadSetting(f"{path} is a mount point, which cannot be replaced.", "Mount its directory instead.")
        _check_writable(target.parent)
        return target


@contextmanager
def publish_file(path: Path, *, overwrite: bool) -> Iterator[BinaryIO]:
    """Opens `PATH.part`, which becomes `path` if the block succeeds. Raises as `check_file`, or FolderInUse."""
    target = check_file(path, overwrite=overwrite)
    staging = target.with_name(f"{target.name}.part")

    def create() -> int:
        return os.open(staging, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)

    with reporting_os_errors(path), _staged(staging, path, create, Path.unlink) as handle:
        with os.fdopen(handle, "w+b", closefd=False) as file:
            yield file
        if owner := other_owner(target):
            owner.take([staging])
        sync_file(handle)
        _check_still_staged(handle, staging)
        check_file(target, overwrite=overwrite)
        staging.replace(target)
        _sync_entries(target.parent)


@contextmanager
def locked_file(file: Path, subject: Path) -> Iterator[int]:
    """Opens a file for appending, creates it if necessary, and locks it. Raises FolderInUse, which names `subject`."""
    with reporting_os_errors(file):
        is_new, owner = not exists(file), other_owner(file)
        handle = os.open(file, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600)
    try:
        with reporting_os_errors(file):
            _lock(handle, file, subject)
            if is_new and owner:
                owner.take([file])
            _sync_entries(file.parent)
        yield handle
    finally:
        os.close(handle)


def check_directory(path: Path, suffix: str) -> Path:
    """Returns the directory that `path` leads to. Raises BadSetting unless it is absent or empty, or ToolFailed."""
    with reporting_os_errors(path):
        target = _resolve(path)
        if exists(target) and (
            not is_dir(target) or any(entry.name not in (LOST_AND_FOUND, suffix) for entry in target.iterdir())
        ):
            raise BadSetting(f"{path} already exists and is not an empty directory.", "Use a new or empty directory.")
        _check_writable(next(filter(exists, (target, *target.parents))))
        return target


@contextmanager
def publish_directory(path: Path, suffix: str, *, last: str = "") -> Iterator[Path]:
    """Yields an empty directory whose contents become those of `path` if the block succeeds.

    A new directory is staged as `path` with `suffix`, and renamed. An existing one may be a mount point, so it is
    filled from its subdirectory `suffix`, which exists until that is complete. Raises as `check_directory`, or
    FolderInUse.

    Args:
        last: the entry that marks the directory as complete, and so must not appear before the others.
    """
    target = check_directory(path, suffix)
    staging = target / suffix if exists(target) else target.with_name(target.name + suffix)
    new_parents = [parent for parent in target.parents if not exists(parent)]
    owner = other_owner(target)

    def create() -> int:
        staging.mkdir(0o700, parents=True)
        return os.open(staging, os.O_RDONLY | os.O_DIRECTORY)

    with reporting_os_errors(path), _staged(staging, path, create, shutil.rmtree) as handle:
        yield staging
        if owner:
            owner.take(new_parents[-1:] or [staging])
        for entry in (*descendants(staging), staging):
            entry.chmod(entry.stat().st_mode & 0o700)  # an existing directory keeps its own permissions
            sync_path(entry)
        _check_still_staged(handle, staging)
        check_directory(target, suffix)
        if staging.parent == target:
            _move_up(staging, last)
        else:
            staging.rename(target)
        for entry in (staging, *new_parents):
            _sync_entries(entry.parent)


def _move_up(staging: Path, last: str) -> None:
    """Replaces a directory by its entries. After an error, they are moved back."""
    target, entries = staging.parent, sorted(staging.iterdir(), key=lambda entry: entry.name == last)
    try:
        for entry in entries:
            if entry.name == last:
                sync_path(target)
            entry.rename(target / entry.name)
        sync_path(target)
    except BaseException:
        for entry in reversed(entries):
            if not exists(entry):
                (target / entry.name).rename(entry)
        raise
    staging.rmdir()


@contextmanager
def _staged(staging: Path, path: Path, create: Callable[[], int], remove: Callable[[Path], None]) -> Iterator[int]:
    """Creates and locks `staging`, and removes it unless the block renames it."""
    try:
        handle = create()
    except FileExistsError:
        try:
            _remove_leftover(staging, path, remove)
            handle = create()
        except (FileExistsError, FileNotFoundError) as error:
            raise _in_use_error(path) from error
    try:
        _lock(handle, staging, path)
        try:
            yield handle
        except BaseException:
            with suppress(OSError):  # keep the original error
                if has_name(handle, staging):
                    remove(staging)
            raise
    finally:
        os.close(handle)


def _remove_leftover(staging: Path, path: Path, remove: Callable[[Path], None]) -> None:
    if is_symlink(staging):
        staging.unlink()
        return
    handle = os.open(staging, (os.O_RDONLY if is_dir(staging) else os.O_RDWR) | os.O_NOFOLLOW)
    try:
        _lock(handle, staging, path)
        remove(staging)
    finally:
        os.close(handle)


def _lock(handle: int, staging: Path, path: Path) -> None:
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise _in_use_error(path) from None
    except OSError as error:
        if error.errno not in _NO_LOCKS:  # without locks, `_check_still_staged` fails the earlier run
            raise
    if not has_name(handle, staging):
        raise _in_use_error(path)


def _in_use_error(path: Path) -> FolderInUse:
    return FolderInUse(f"Another command is writing {path}.", "Wait for it to finish, or choose another name.")


def has_name(handle: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(handle), path.lstat())
    except FileNotFoundError:
        return False


def _check_still_staged(handle: int, staging: Path) -> None:
    if not has_name(handle, staging):
        raise ToolFailed(f"{staging} was removed or replaced while it was written.", "Run the command again.")


def _resolve(path: Path) -> Path:
    with suppress(FileNotFoundError):
        path.stat()  # fails for a loop, and for a link that the kernel forbids this user to follow
    for link in (path, *path.parents):
        if is_symlink(link) and not exists(parent := link.resolve().parent):
            raise ToolFailed(f"{link} is a link into {parent}, which does not exist.", "Is its disk mounted?")
    return path.resolve()


def _is_mount_point(path: Path) -> bool:
    """Unlike `Path.is_mount`, this also recognizes a bind mount within one file system."""
    if not exists(path) or not exists(_MOUNTS):
        return False
    escaped = re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % ord(match[0]), bytes(path))
    return any(line.split(b" ")[4] == escaped for line in _MOUNTS.read_bytes().splitlines())


def _check_writable(directory: Path) -> None:
    if not os.access(directory, os.W_OK | os.X_OK):
        code = errno.EROFS if os.statvfs(directory).f_flag & os.ST_RDONLY else errno.EACCES
        raise OSError(code, os.strerror(code))


def _sync_entries(directory: Path) -> None:
    with suppress(PermissionError):  # a write-only directory cannot be opened
        sync_path(directory)


@contextmanager
def reporting_os_errors(path: Path | str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ToolFailed(f"Cannot write {path}: {error.strerror or error}.") from error
