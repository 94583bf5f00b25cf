"""Spawns child processes from the event loop, with sockets as their standard streams.

The loop's own `subprocess_exec` forks, which blocks the reactor for 60 to 130 ms in a server of 1.5 GB. `subprocess`
uses vfork and takes 1 to 4 ms.

Sockets are used because uvloop closes a pipe twice, by descriptor and then as a file object. In between, another thread
may have reused the descriptor, for example for the WAL, which would then be closed.
"""

import asyncio
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol


class ChildProcess(Protocol):
    """A child process, however it was started."""

    @property
    def returncode(self) -> int | None: ...
    def kill(self) -> None: ...
    def exited(self) -> asyncio.Future[Any]: ...


class _SpawnedProcess(subprocess.Popen[bytes]):
    def exited(self) -> asyncio.Future[Any]:
        return asyncio.get_running_loop().run_in_executor(None, self.wait)


class ProcessTransport(asyncio.SubprocessTransport):
    """A running child process, implementing the required subset of `asyncio.SubprocessTransport`."""

    def __init__(self, process: ChildProcess, protocol: asyncio.SubprocessProtocol) -> None:
        super().__init__()
        self._process = process
        self._protocol = protocol
        self._pipes: dict[int, Any] = {}
        self._open = {1, 2}

    def get_returncode(self) -> int | None:
        return self._process.returncode

    def get_pipe_transport(self, fd: int) -> Any:
        return self._pipes.get(fd)

    def kill(self) -> None:
        """Kills the process unless it has exited."""
        self._process.kill()
        if self._process.returncode is not None and 0 in self._pipes:
            self._pipes[0].close()  # a child that outlived its fork server exits at the end of its input

    # -- internals

    async def connect(self, loop: asyncio.AbstractEventLoop, ours: Sequence[socket.socket]) -> None:
        """Connects the sockets for stdin, stdout and stderr."""
        self._pipes[0] = (await loop.create_unix_connection(asyncio.Protocol, sock=ours[0]))[0]
        self._protocol.connection_made(self)
        for fd in (1, 2):
            output = partial(_OutputProtocol, self, fd)
            self._pipes[fd] = (await loop.create_unix_connection(output, sock=ours[fd]))[0]

    def on_output(self, fd: int, data: bytes) -> None:
        self._protocol.pipe_data_received(fd, data)

    def closed(self, fd: int) -> None:
        """Handles the end of stdout or stderr. Once both have ended, waits for the exit code."""
        self._open.discard(fd)
        if not self._open:
            self._process.exited().add_done_callback(lambda _: self._ended())

    def _ended(self) -> None:
        self._pipes[0].close()
        self._protocol.process_exited()
        self._protocol.connection_lost(None)


class _OutputProtocol(asyncio.Protocol):
    def __init__(self, program: ProcessTransport, fd: int) -> None:
        self._program = program
        self._fd = fd

    def data_received(self, data: bytes) -> None:
        self._program.on_output(self._fd, data)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._program.closed(self._fd)


async def spawn(
    loop: asyncio.AbstractEventLoop,
    protocol: asyncio.SubprocessProtocol,
    command: Sequence[str],
    environment: Mapping[str, str],
) -> ProcessTransport:
    """Starts a program and connects the protocol. Raises OSError where it cannot be started."""
    return await attach(
        loop,
        protocol,
        lambda fds: _SpawnedProcess(command, stdin=fds[0], stdout=fds[1], stderr=fds[2], env=environment),
    )


async def attach(
    loop: asyncio.AbstractEventLoop, protocol: asyncio.SubprocessProtocol, start: Callable[[list[int]], ChildProcess]
) -> ProcessTransport:
    """Calls `start` with new descriptors for stdin, stdout and stderr, and connects the protocol to the other ends."""
    pairs = [socket.socketpair() for _ in range(3)]
    try:
        process = start([theirs.fileno() for _, theirs in pairs])
    except OSError:
        for ours, _ in pairs:
            ours.close()
        raise
    finally:
        for _, theirs in pairs:
            theirs.close()
    program = ProcessTransport(process, protocol)
    await program.connect(loop, [ours for ours, _ in pairs])
    return program
