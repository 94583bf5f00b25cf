"""The client of the fork server, which starts child processes. `server/jobs/fork_server` describes the protocol."""

import asyncio
import signal
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from rewinddb.server.jobs.fork_server import KIND_BYTES

IDLE_TIMEOUT_S: Final = 120.0  # without children, after which the fork server exits and frees its memory


class ForkedProcess:
    """A child of the fork server (implements `subprocesses.ChildProcess`)."""

    def __init__(self, loop: asyncio.AbstractEventLoop, status: socket.socket, on_exit: Callable[[], None]) -> None:
        self.returncode: int | None = None
        self._loop = loop
        self._status = status
        self._on_exit = on_exit
        self._exited: asyncio.Future[None] = loop.create_future()
        loop.add_reader(status.fileno(), self._read_status)

    def kill(self) -> None:
        with suppress(OSError):  # it has exited
            self._status.shutdown(socket.SHUT_WR)

    def exited(self) -> asyncio.Future[None]:
        return self._exited

    def _read_status(self) -> None:
        code = b""
        with suppress(ConnectionError):
            code = self._status.recv(16)
        self.returncode = int(code) if code else -signal.SIGKILL  # without a code, the fork server itself died
        self._loop.remove_reader(self._status.fileno())
        self._status.close()
        self._exited.set_result(None)
        self._on_exit()


class ForkClient:
    """Starts the fork server on demand. `command` gets the number of the control socket as its last argument."""

    def __init__(self, loop: asyncio.AbstractEventLoop, command: Sequence[str]) -> None:
        self._loop = loop
        self._command = command
        self._server: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._children = 0
        self._idle_timer: asyncio.TimerHandle | None = None

    def fork(self, kind: str, environment: Mapping[str, str], streams: Sequence[int]) -> ForkedProcess:
        """Requests a child with these stdin, stdout and stderr. Raises OSError."""
        ours, theirs = socket.socketpair()
        request = [kind.encode().ljust(KIND_BYTES)], [*streams, theirs.fileno()]
        try:
            try:
                socket.send_fds(self._control(environment), *request)
            except ConnectionError:  # the fork server was killed
                self.stop()
                socket.send_fds(self._control(environment), *request)
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        self._children += 1
        self._cancel_idle_timer()
        return ForkedProcess(self._loop, ours, self._child_exited)

    def stop(self) -> None:
        """Stops the fork server, which kills its children."""
        self._cancel_idle_timer()
        if self._server is not None:
            (process, control), self._server = self._server, None
            control.close()
            self._loop.run_in_executor(None, process.wait)

    def _control(self, environment: Mapping[str, str]) -> socket.socket:
        if self._server is None:
            ours, theirs = socket.socketpair()
            with theirs:
                try:
                    process = subprocess.Popen(
                        [*self._command, str(theirs.fileno())],
                        stdin=subprocess.DEVNULL,
                        stdout=subprocess.DEVNULL,
                        pass_fds=[theirs.fileno()],
                        env=environment,
                    )
                except OSError:
                    ours.close()
                    raise
            ours.setblocking(False)  # noqa: FBT003
            self._server = process, ours
        return self._server[1]

    def _child_exited(self) -> None:
        self._children -= 1
        if not self._children and self._server is not None:
            self._idle_timer = self._loop.call_later(IDLE_TIMEOUT_S, self.stop)

    def _cancel_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
