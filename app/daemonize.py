"""Daemonizes the process as RethinkDB's init scripts expect: in the background, as another user, with a PID file.

This must happen before any file is opened or thread started. systemd and containers need none of it.
"""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rewinddb.model.errors import BadSetting, RewindError


def switch_user(user: str, group: str, directory: Path) -> None:
    """Switches to `user` and `group`, if given. Creates a missing data directory with them as its owner."""
    try:
        account = pwd.getpwnam(user) if user else None
        group_id = grp.getgrnam(group).gr_gid if group else account.pw_gid if account else -1
    except KeyError as error:
        raise BadSetting(f"--runuser, --rungroup: {error.args[0]}") from error
    try:
        if not directory.exists():
            directory.mkdir(parents=True, mode=0o700)
            os.chown(directory, account.pw_uid if account else -1, group_id)
        if group_id >= 0:
            os.setgid(group_id)
        if account is not None:
            if os.geteuid() == 0 and account.pw_uid:  # a container may not allow root to set groups
                os.initgroups(user, group_id)
            os.setuid(account.pw_uid)
    except OSError as error:
        raise RewindError(
            f"Cannot run as user {user or 'unchanged'} and group {group or 'of that user'}: {error.strerror}.",
            "Start the server as root, or as that user.",
        ) from error


def daemonize() -> None:
    """Forks and detaches from the terminal. The parent exits with code 0, and the call returns in the child."""
    if os.fork():
        os._exit(0)
    os.setsid()
    nowhere = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(nowhere, stream)
    os.close(nowhere)


@contextmanager
def pid_file(path: str) -> Iterator[None]:
    """Maintains a PID file for the duration of the block. Does nothing if `path` is ""."""
    if not path:
        yield
        return
    file = Path(path)
    try:
        file.write_text(f"{os.getpid()}\n", encoding="ascii")
    except OSError as error:
        raise BadSetting(f"--pid-file: {path} cannot be written: {error.strerror}") from error
    try:
        yield
    finally:
        file.unlink(missing_ok=True)
