"""Daemonizes the process as RethinkDB's init scripts expect: in the background, as another user, with a PID file.

This must happen before any file is opened or thread started. systemd and containers need none of it.
"""

import fcntl
import grp
import os
import pwd
import select
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.operating_system.paths import exists
from rewinddb.operating_system.publishing import LOST_AND_FOUND
from rewinddb.server.host.start_notice import when_started


def switch_user(user: str, group: str, directory: Path | None) -> None:
    """Switches to `user` and `group`, if given. They become the owner of a missing or empty data directory."""
    try:
        account = pwd.getpwnam(user) if user else None
        group_id = grp.getgrnam(group).gr_gid if group else account.pw_gid if account else -1
    except KeyError as error:
        raise BadSetting(f"--runuser, --rungroup: {error.args[0]}") from error
    try:
        if directory is not None:
            _change_owner(directory, account.pw_uid if account else -1, group_id)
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


def _change_owner(directory: Path, user_id: int, group_id: int) -> None:
    if not exists(directory):
        directory.mkdir(parents=True, mode=0o700)
        os.chown(directory, user_id, group_id)
        return
    with suppress(PermissionError):  # the user may be able to write it as it is
        if all(entry.name == LOST_AND_FOUND for entry in directory.iterdir()):
            os.chown(directory, user_id, group_id)


def daemonize() -> None:
    """Forks, detaches from the terminal, and returns in the child.

    The parent relays the child's output. It exits with code 0 once the child has started (`start_notice`), and
    otherwise with the child's exit code. There is no timeout, since a recovery or a restore may take long.
    """
    for stream in (0, 1, 2):
        if not _is_open(stream):  # or a pipe would get its number
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
    (output, output_end), (errors, errors_end), (notice, notice_end) = os.pipe(), os.pipe(), os.pipe()
    child = os.fork()
    for end in (output_end, errors_end, notice_end) if child else (output, errors, notice):
        os.close(end)
    if child:
        os._exit(_wait_for_start(child, notice, {output: 1, errors: 2}))
    os.setsid()
    _redirect(os.open(os.devnull, os.O_RDONLY), 0)
    _redirect(output_end, 1)
    _redirect(errors_end, 2)

    def detach() -> None:
        _redirect(os.open(os.devnull, os.O_WRONLY), 1, 2)
        with suppress(BrokenPipeError):  # the parent was killed
            os.write(notice_end, b"1")
        os.close(notice_end)

    when_started(detach)


def _is_open(fd: int) -> bool:
    with suppress(OSError):
        return bool(os.fstat(fd))
    return False


def _redirect(fd: int, *streams: int) -> None:
    for stream in streams:
        os.dup2(fd, stream)
    os.close(fd)


def _wait_for_start(child: int, notice: int, relays: dict[int, int]) -> int:
    """Returns the parent's exit code. `relays` maps each pipe to the stream that gets its content."""
    signal.signal(signal.SIGINT, lambda *_: os.kill(child, signal.SIGTERM))  # Ctrl-C does not reach its session
    while (readable := select.select([notice, *relays], [], [])[0]) != [notice]:
        for pipe in relays.keys() & readable:
            if data := os.read(pipe, 1 << 16):
                _write_if_possible(relays[pipe], data)
            else:
                del relays[pipe]
    if os.read(notice, 1):
        return 0
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code <= 0:
        how = f"was killed by signal {-code}" if code else "was stopped"
        _write_if_possible(2, f"Error: The server {how} before it was ready.\n".encode())
    return max(code, 1)


def _write_if_possible(fd: int, data: bytes) -> None:
    with suppress(OSError):
        while data:
            data = data[os.write(fd, data) :]


@contextmanager
def pid_file(path: str) -> Iterator[None]:
    """Maintains a PID file for the duration of the block. Does nothing if `path` is "".

    The file is locked meanwhile, so one that a crash has left behind is replaced, and that of a running server is not.
    """
    if not path:
        yield
        return
    file, is_written = Path(path), False

    def write() -> None:
        nonlocal is_written
        os.ftruncate(fd, os.pwrite(fd, f"{os.getpid()}\n".encode(), 0))
        is_written = True

    try:
        fd = _lock_pid_file(file)
        if _is_another_process(_read_pid(fd)):
            when_started(write)  # it may be a program that does not lock the file, such as RethinkDB
        else:
            write()
    except OSError as error:
        raise BadSetting(f"--pid-file: {path} cannot be written: {error.strerror}") from error
    try:
        yield
    finally:
        if is_written:
            file.unlink(missing_ok=True)
        os.close(fd)


def _lock_pid_file(file: Path) -> int:
    while True:
        fd = os.open(file, os.O_RDWR | os.O_CREAT, 0o666)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RewindError(
                f"The PID file {file} belongs to a running server, process {_read_pid(fd) or 'unknown'}.",
                "Stop that server, or give this one its own --pid-file.",
            ) from None
        if os.fstat(fd).st_nlink:
            return fd
        os.close(fd)  # its server has just exited and deleted it


def _read_pid(fd: int) -> int:
    """Returns 0 if the file has no process ID."""
    text = os.pread(fd, 32, 0).strip()
    return int(text) if text.isdigit() else 0


def _is_another_process(pid: int) -> bool:
    if pid in (0, os.getpid()):
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError, OverflowError:
        return False
    except PermissionError:
        return True
    return True
