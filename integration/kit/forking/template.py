"""The template process. Its standard input is a socket that delivers requests, and it exits when that closes.

The last argument is padding, which makes room for the command lines of its forks.
"""

import ctypes
import fcntl
import gc
import io
import multiprocessing.process
import os
import pickle
import resource
import runpy
import signal
import socket
import sys
import time
from importlib import import_module
from pathlib import Path
from types import ModuleType

from integration.kit.forking.client import MAX_REQUEST_BYTES, fork_from, intercept_starts

WORKER = "rewinddb.app.worker"
READER = "rewinddb.app.reader"
"""Never forked: it shares memory with its server, and must do so with another hash seed."""
PRELOADED = (
    "rewinddb.cli.main",
    "rewinddb.cli.serve",
    "rewinddb.cli.restore",
    "rewinddb.cli.dump",
    "rewinddb.app.daemon",
    "rewinddb.app.assembly",
    "rewinddb.app.lifecycle",
    "rewinddb.backup.service.metrics",
    "rewinddb.history.restore.restore_runner",
    "rewinddb.history.tables",
    "rewinddb.history.time_travel.cache",
    "rewinddb.history.undo.undo_runner",
    "rewinddb.server.monitoring.server_metrics",
    "rewinddb.proxy.web.http",
    "rewinddb.server.host.error_reporting_loop",
    "twisted.internet.asyncioreactor",
    "caio",
    "multiprocessing.popen_forkserver",
    "yaml",
)
"""With the modules of all jobs. A fork imports anything else when it needs it."""
MAX_DESCRIPTORS = 32
MADV_POPULATE_WRITE = 23
LIMITS = {getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")}
SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGPIPE, signal.SIGXFSZ}
"""Without the two that cannot be handled, and the two that Python always ignores."""


def preload():
    gc.disable()
    worker = import_module(WORKER)
    for name in (*PRELOADED, *worker.JOBS.values(), *(one for names in worker.LAZY_IMPORTS.values() for one in names)):
        import_module(name)
    assert "twisted.internet.reactor" not in sys.modules, "an import has installed a reactor"
    deadline_s = time.monotonic() + 10
    while len(list(Path("/proc/self/task").iterdir())) > 1:  # caio probes io_uring, whose kernel thread ends later
        assert time.monotonic() < deadline_s, "an import has started a thread"
        time.sleep(0.01)
    gc.freeze()  # or a fork's first collection would copy every page
    gc.enable()


def wait_for_request(control):
    """Returns only in a fork, once the process that requested it has become its parent."""
    with control:
        while True:
            message, descriptors, _, _ = socket.recv_fds(control, MAX_REQUEST_BYTES, MAX_DESCRIPTORS)
            if not message:
                os._exit(0)
            if not (intermediate := os.fork()):
                break
            for descriptor in descriptors:
                os.close(descriptor)
            os.waitpid(intermediate, 0)
    intermediate = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == intermediate:
        time.sleep(0.001)
    return *pickle.loads(message), descriptors


def is_worker(kind, program):
    if kind == "-c":
        return program.startswith("from multiprocessing.")
    return kind == "-m" and program.startswith("rewinddb.app.") and program != READER


def fork_own_template(descriptors):
    """Gives a server a template for its workers. Returns a request in each of them, and None in the server."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if not os.fork():
        ours.close()
        for descriptor in descriptors:
            os.close(descriptor)
        return wait_for_request(theirs)
    theirs.close()
    owner = os.getpid(), os.getuid()

    def fork(request):
        if not is_worker(*request.command[1:3]) or owner != (os.getpid(), os.getuid()):
            return None
        try:
            return fork_from(ours, request)
        except ConnectionError:  # a test has killed all children
            return None

    intercept_starts(fork)
    return None


def inherit(request, status):
    """Takes what a process inherits from its parent. status: the text of the requesting thread's status file."""
    parent, fields = os.getppid(), dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    for limit in LIMITS:
        resource.setrlimit(limit, resource.prlimit(parent, limit))
    os.sched_setaffinity(0, os.sched_getaffinity(parent))
    os.umask(int(fields["Umask"], 8))
    ignored, blocked = ({n for n in SIGNALS if int(fields[name], 16) >> (n - 1) & 1} for name in ("SigIgn", "SigBlk"))
    for number in SIGNALS:
        usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        signal.signal(number, signal.SIG_IGN if number in ignored else usual)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    if request.has_own_session:
        os.setsid()
    os.chdir(request.directory)
    multiprocessing.process.ORIGINAL_DIR = str(Path.cwd())
    os.environ.clear()
    os.environ.update(request.environment)


def place_descriptors(numbers, received):
    """Moves the received file descriptors to these numbers."""
    spares = [fcntl.fcntl(descriptor, fcntl.F_DUPFD, max(*numbers, *received) + 1) for descriptor in received]
    for descriptor in received:
        os.close(descriptor)
    for number, spare in zip(numbers, spares, strict=True):
        os.dup2(spare, number)
        os.close(spare)


def reopen_streams():
    """Python chooses the buffering of the standard streams, and finds out whether they can seek, when it starts."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old, is_unbuffered = getattr(sys, name), bool(number and os.environ.get("PYTHONUNBUFFERED"))
        binary = os.fdopen(number, "wb" if number else "rb", 0 if is_unbuffered else -1, closefd=False)
        getattr(binary, "raw", binary).name = f"<{name}>"
        by_line = not is_unbuffered and (name == "stderr" or binary.isatty())
        stream = io.TextIOWrapper(binary, old.encoding, old.errors, "\n", by_line, is_unbuffered)
        stream.mode = old.mode
        vars(sys).update({name: stream, f"__{name}__": stream})


def join_namespace(file):
    with Path(file).open() as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
            raise OSError(ctypes.get_errno(), "cannot join the namespace", file)


def unshare_memory():
    """Copies the inherited pages at once. Faults would otherwise use up the time slices of a server's first queries."""
    madvise = ctypes.CDLL(None).madvise
    for line in Path("/proc/self/maps").read_text().splitlines():
        addresses, permissions = line.split()[:2]
        if permissions == "rw-p":
            start, end = (int(address, 16) for address in addresses.split("-"))
            madvise(ctypes.c_size_t(start), ctypes.c_size_t(end - start), MADV_POPULATE_WRITE)  # from Linux 5.14


def show_command(command):
    """Replaces the command line that `ps` shows. Linux ends it at the first NUL if the last byte is not one."""
    start, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:47])
    title = os.fsencode(" ".join(command))[: end - start - 2] + b"\0"
    ctypes.memmove(start, title.ljust(end - start), end - start)


def run(command):
    """Runs `python -m` or `python -c`. The interpreter then exits as it always does."""
    _, kind, program, *arguments = sys.orig_argv = command
    sys.argv[:] = [kind, *arguments]
    sys.path[:0] = [one for one in os.environ.get("PYTHONPATH", "").split(os.pathsep) if one and one not in sys.path]
    if not os.environ.get("PYTHONSAFEPATH"):
        sys.path.insert(0, str(Path.cwd()) if kind == "-m" else "")
    if "MALLOC_MMAP_THRESHOLD_" in os.environ:  # the C library has read its variables long ago
        import_module("rewinddb.server.host.heap").reuse_large_blocks()
    if kind == "-m":
        sys.modules.pop(program, None)  # or runpy warns that it runs the module again
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    else:
        sys.modules["__main__"] = main_module = ModuleType("__main__")
        exec(program, vars(main_module))


def main():
    del sys.path[0]  # the template's working directory
    preload()
    control = socket.socket(fileno=os.dup(0))
    control.send(b"ready")
    request, status, descriptors = wait_for_request(control)
    for file in request.namespaces:
        join_namespace(file)
    if "OWN_CLOCK" in request.environment:
        ctypes.CDLL(None).use_clock(os.fsencode(request.environment["OWN_CLOCK"]))
    if of_worker := fork_own_template(descriptors):
        request, status, descriptors = of_worker
    reply, *received = descriptors
    inherit(request, status)
    show_command(request.command)
    os.write(reply, str(os.getpid()).encode())
    os.close(reply)
    place_descriptors(list(request.descriptors), received)
    reopen_streams()
    if not of_worker and "serve" in request.command:
        unshare_memory()
    run(request.command)


if __name__ == "__main__":
    main()
