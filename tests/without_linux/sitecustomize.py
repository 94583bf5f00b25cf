"""Removes what macOS lacks from each Python process that has this directory in PYTHONPATH.

That finds tests which assume Linux. It does not replace a run on macOS: `sys.platform` and C libraries are unchanged.
"""

import errno
import fcntl
import mmap
import os
import resource
import socket
import sys
import time

LINUX_ONLY = {
    os: "fdatasync posix_fadvise posix_fallocate memfd_create eventfd pidfd_open pipe2 O_DIRECT O_TMPFILE SCHED_BATCH "
    "sched_getaffinity sched_setaffinity sched_setscheduler",
    mmap: "MADV_NOHUGEPAGE MADV_REMOVE",
    resource: "RUSAGE_THREAD",
    socket: "SOCK_SEQPACKET TCP_KEEPIDLE TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
_readlink, _control = os.readlink, fcntl.fcntl


def _hide_proc(path):
    """psutil may read it, because it has another source on macOS."""
    if isinstance(path, str | os.PathLike) and str(path).startswith("/proc/"):
        frame = sys._getframe()
        while frame is not None and not frame.f_globals.get("__name__", "").startswith("psutil"):
            frame = frame.f_back
        if frame is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def _audit(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"}:
        _hide_proc(arguments[0])
    elif event == "socket.bind" and (host := str(arguments[1][0])).startswith("127.") and host != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def _without_proc(call):
    def checked(path, *arguments, **options):
        _hide_proc(path)
        return call(path, *arguments, **options)

    for supporting in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if call in supporting:
            supporting.add(checked)
    return checked


def _fcntl(handle, command, *arguments):
    if command == fcntl.F_GETPATH:
        return _readlink(b"/proc/self/fd/%d" % handle) + b"\0"
    return _control(handle, fcntl.F_GETFD if command == fcntl.F_FULLFSYNC else command, *arguments)


for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
sys.modules["caio.linux_aio"] = None
os.stat, os.readlink = _without_proc(os.stat), _without_proc(os.readlink)
fcntl.F_GETPATH, fcntl.F_FULLFSYNC, fcntl.fcntl = 50, 51, _fcntl
sys.addaudithook(_audit)
