"""Forks the workers of short jobs from one process that has already imported their code.

Starting Python and importing a job's modules costs far more than most previews and time-travel queries themselves.

The protocol has two kinds of Unix stream sockets:

    control   from the server: the job kind (its tag and its store's scheme), padded to KIND_BYTES, with four file
              descriptors attached (the child's stdin, stdout and stderr, and its status socket). End of file stops
              the fork server.
    status    from the server: end of file kills the child. To the server: the exit code in decimal, then end of file.

Only the fork server signals and reaps its children, so a signal cannot reach a process that has reused a PID. It never
starts a thread or runs a job itself, so every child starts from the same clean state.
"""

import gc
import os
import selectors
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

FDS_PER_REQUEST: Final = 4
KIND_BYTES: Final = 64


class ForkServer:
    """The fork server. `preload(kind)` imports a job's modules; `run()` returns the child's exit code."""

    def __init__(self, control: socket.socket, preload: Callable[[str], None], run: Callable[[], int]) -> None:
        self._control = control
        self._preload = preload
        self._run = run
        self._statuses: dict[int, socket.socket] = {}  # by PID
        self._selector = selectors.PollSelector()
        self._wakeup, self._wakeup_writer = socket.socketpair()

    def serve(self) -> None:
        """Returns when the server has closed the control socket, or died. Children that still run are killed."""
        self._wakeup_writer.setblocking(False)  # noqa: FBT003
        signal.set_wakeup_fd(self._wakeup_writer.fileno())
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        self._selector.register(self._control, selectors.EVENT_READ)
        self._selector.register(self._wakeup, selectors.EVENT_READ)
        try:
            while self._handle_events():
                self._reap()
        finally:
            for pid in self._statuses:
                os.kill(pid, signal.SIGKILL)

    def _handle_events(self) -> bool:
        """Waits for events. Returns whether to continue."""
        for key, _ in self._selector.select():
            if key.fileobj is self._control:
                request, descriptors, _, _ = socket.recv_fds(self._control, KIND_BYTES, FDS_PER_REQUEST)
                if not request:
                    return False
                self._fork(request.decode().rstrip(), descriptors)
            elif key.fileobj is self._wakeup:
                self._wakeup.recv(4096)
            else:
                self._selector.unregister(key.fileobj)
                os.kill(key.data, signal.SIGKILL)
        return True

    def _fork(self, kind: str, descriptors: list[int]) -> None:
        *streams, status = descriptors
        try:
            self._preload(kind)
            gc.freeze()  # or the child's first collection would copy every page
            pid = os.fork()
        except Exception:  # reported as the failure of this job alone
            with suppress(OSError):
                os.write(streams[2], traceback.format_exc().encode())
                os.write(status, b"1")
            os.close(status)
        else:
            if pid == 0:
                self._run_child(descriptors)
            self._statuses[pid] = socket.socket(fileno=status)
            self._selector.register(self._statuses[pid], selectors.EVENT_READ, pid)
        for descriptor in streams:
            os.close(descriptor)

    def _run_child(self, descriptors: list[int]) -> NoReturn:
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for inherited in (self._control, self._wakeup, self._wakeup_writer, *self._statuses.values()):
                inherited.close()
            for number, descriptor in enumerate(descriptors[:3]):
                os.dup2(descriptor, number)
            for descriptor in descriptors:
                os.close(descriptor)
            code = self._run()
            sys.stdout.flush()
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(code)

    def _reap(self) -> None:
        while self._statuses:
            pid, wait_status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                return
            status = self._statuses.pop(pid, None)
            if status is None:  # a helper that an import started
                continue
            with suppress(KeyError):  # it was unregistered when the child was killed
                self._selector.unregister(status)
            with status, suppress(OSError):  # the server may no longer be waiting
                status.sendall(str(os.waitstatus_to_exitcode(wait_status)).encode())
