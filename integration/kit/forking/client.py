"""Makes `subprocess` and `multiprocessing` request their children from a template."""

import ctypes
import inspect
import os
import pickle
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from multiprocessing import util
from pathlib import Path
from typing import NamedTuple

PR_SET_CHILD_SUBREAPER = 36
MAX_REQUEST_BYTES = 1 << 17
PLAIN_OPTIONS = {
    "executable": None,
    "preexec_fn": None,
    "close_fds": True,
    "shell": False,
    "restore_signals": True,
    "gid": None,
    "gids": None,
    "uid": None,
    "umask": -1,
    "process_group": -1,
}
"""The arguments of `Popen._execute_child` that a fork supports only with these values."""
PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
NAMESPACES = {"-U": "user", "-n": "net", "-m": "mnt"}  # the options of nsenter, in the order of joining

_adoption_lock = threading.Lock()


class Request(NamedTuple):
    """A process to start. descriptors: for each of its file descriptors, the one of this process to duplicate."""

    command: list[str]
    environment: dict[str, str]
    directory: str
    descriptors: dict[int, int]
    has_own_session: bool
    namespaces: tuple[str, ...] = ()  # the files of those that it joins


def fork_from(control, request):
    """Returns the PID of a new child of this process. The template behind `control` must be a descendant of it."""
    status = Path("/proc/thread-self/status").read_text()
    ours, theirs = socket.socketpair()
    with ours, _adopting_orphans():
        with theirs:
            descriptors = [theirs.fileno(), *request.descriptors.values()]
            socket.send_fds(control, [pickle.dumps((request, status))], descriptors)
        if not (pid := ours.recv(16)):
            raise ConnectionError(f"The template did not start {request.command}")
    return int(pid)


@contextmanager
def _adopting_orphans():
    """The template forks twice, and the process in between exits. The kernel then gives its child to this process."""
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    with _adoption_lock:
        if prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
            raise OSError(ctypes.get_errno(), "cannot become a subreaper")
        try:
            yield
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def intercept_starts(fork):
    """Offers each new Python process to `fork(request)`, which returns its PID, or None to have it started normally."""
    execute, spawn = subprocess.Popen._execute_child, util.spawnv_passfds
    signature = inspect.signature(execute)

    def execute_child(process, *arguments):
        given = signature.bind(process, *arguments).arguments
        pid = None
        if all(given[name] == value for name, value in PLAIN_OPTIONS.items()) and isinstance(
            given["args"], list | tuple
        ):
            streams = [given[name] for name in ("p2cread", "c2pwrite", "errwrite")]
            pid = offer(
                given["args"], given["pass_fds"], streams, given["env"], given["cwd"], given["start_new_session"]
            )
        if pid is None:
            execute(process, *arguments)
        else:
            process.pid, process._child_created = pid, True
            process._close_pipe_fds(*(given[name] for name in PIPE_ENDS))

    def spawn_with_descriptors(path, words, passed):
        return offer(words, passed) or spawn(path, words, passed)

    def offer(words, passed, streams=(-1, -1, -1), environment=None, directory=None, has_own_session=False):
        command, environment = list(map(os.fsdecode, words)), dict(os.environ if environment is None else environment)
        namespaces = ()
        if command[:2] == ["nsenter", "-t"] and "--preserve-credentials" in command:  # a small disk, or a named host
            (_, _, pid, *flags), command = command[: command.index("--")], command[command.index("--") + 1 :]
            namespaces = tuple(f"/proc/{pid}/ns/{kind}" for flag, kind in NAMESPACES.items() if flag in flags)
            directory = flags[-1].removeprefix("--wd=")
        while command[:1] == ["env"]:
            del command[0]
            while command and "=" in command[0]:
                name, _, environment[name] = command.pop(0).partition("=")
        if len(command) < 3 or command[0] != sys.executable:
            return None
        descriptors = {number: number if stream < 0 else stream for number, stream in enumerate(streams)}
        descriptors |= {int(number): int(number) for number in passed}
        directory = str(Path(directory or ".").absolute())
        return fork(Request(command, environment, directory, descriptors, has_own_session, namespaces))

    subprocess.Popen._execute_child, util.spawnv_passfds = execute_child, spawn_with_descriptors
