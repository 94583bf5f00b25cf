"""Starts and supervises the child processes of backup jobs (`backup/child.py`) on the server's event loop.

No child outlives the server: it exits when its standard input closes, and is killed at shutdown.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.backup.child_forks import FORKED_JOBS
from rewinddb.model.errors import RewindError
from rewinddb.server.host.forking import ForkClient
from rewinddb.server.host.subprocesses import attach, spawn

log = logging.getLogger("rewinddb.backup")

COMMAND: Final = (sys.executable, "-m", "rewinddb.backup.child")
FORK_COMMAND: Final = (sys.executable, "-m", "rewinddb.backup.child_forks")
MAX_LINE_BYTES: Final = 64 << 20
KEPT_ERROR_BYTES: Final = 4096
END_S: Final = 10.0  # how long to wait for a killed process to exit
MEMORY: Final = {"MALLOC_MMAP_THRESHOLD_": str(64 << 20), "MALLOC_TRIM_THRESHOLD_": str(256 << 20)}
"""glibc malloc settings.

A child constantly allocates blocks of several MB, and mapping each one afresh would take a tenth of its time.
"""

OnEvent = Callable[[dict[str, Any]], None]


class ChildFailed(RewindError):
    """A child's job failed, with the child's message.

    Attributes:
        kind: the class name of the original error.
        image: see `backup.past.restore_plan.DamagedImage`.
    """

    def __init__(
        self, message: str, hint: str = "", kind: str = "", is_of_source: bool = False, image: str = ""
    ) -> None:
        super().__init__(message, hint)
        self.kind = kind
        self.is_of_source = is_of_source
        self.image = image


class Child(asyncio.SubprocessProtocol):
    """One child. `done` fires with the job's result, or fails with ChildFailed."""

    def __init__(self, children: Children, job: Mapping[str, Any], on_event: OnEvent) -> None:
        self.done: Deferred[dict[str, Any]] = Deferred()
        self.heard_s = children.seconds()  # time of its last output
        self._children = children
        self._job = job
        self._on_event = on_event
        self._transport: Any = None
        self._unsent: list[bytes] = []  # lines queued before the process started
        self._buffer = bytearray()
        self._errors = b""
        self._outcome: dict[str, Any] | None = None
        self._failure: ChildFailed | None = None
        self._is_over = False

    # -- for the server

    def send(self, order: Mapping[str, Any]) -> None:
        """Sends a command, or queues it until the child runs. Does nothing if it has exited."""
        if self._transport is None:
            self._unsent.append(_line(order))
            return
        pipe = self._transport.get_pipe_transport(0)
        if pipe is not None and not pipe.is_closing():
            pipe.write(_line(order))

    def kill(self, why: str, is_of_source: bool = False) -> None:
        """Kills the child. `done` fails with `why` within END_S, even if a hung disk keeps the process alive."""
        self._failure = self._failure or ChildFailed(why, is_of_source=is_of_source)
        if self._transport is not None and not self._is_over:
            self._transport.kill()
            self._children.call_later(END_S, self._end)

    # -- asyncio callbacks

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.get_pipe_transport(0).write(b"".join((_line(self._job), *self._unsent)))
        self._unsent.clear()
        if self._failure is not None:
            transport.kill()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self.heard_s = self._children.seconds()
        if fd == 2:
            self._errors = (self._errors + data)[-KEPT_ERROR_BYTES:]
            return
        self._buffer += data
        while (end := self._buffer.find(b"\n")) >= 0:
            text = bytes(self._buffer[:end])
            del self._buffer[: end + 1]
            self._on_line(text)
        if len(self._buffer) > MAX_LINE_BYTES:
            self.kill("The child process sent a line without an end.")

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        """Does nothing: only the process's exit matters."""

    def process_exited(self) -> None:
        """Does nothing: its last lines may still be in the pipe. See `connection_lost`."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Called once the process has exited and all its output has been read."""
        self._end()

    # -- internals

    def _on_line(self, text: bytes) -> None:
        try:
            event = json.loads(text)
            kind = event["event"]
        except (ValueError, KeyError, TypeError):
            log.warning("a child process said something that is no event: %r", text[:200])
            return
        if kind == "done":
            self._outcome = event["result"]
        elif kind == "failed":
            self._failure = self._failure or ChildFailed(**{name: event[name] for name in event if name != "event"})
        else:
            self._on_event(event)

    def fail(self, error: Exception) -> None:
        """Reports that the process could not be started."""
        self._failure = self._failure or ChildFailed(f"The child process could not be started: {error}.")
        self._end()

    def _end(self) -> None:
        if self._is_over:
            return
        self._is_over = True
        self._children.forget(self)
        if self._errors:
            log.warning("a child process said: %s", self._errors.decode("utf-8", "replace").strip())
        code = None if self._transport is None else self._transport.get_returncode()
        if self._failure is not None:
            self.done.errback(self._failure)
        elif self._outcome is None or code != 0:
            self.done.errback(ChildFailed(_how_it_ended(code)))
        else:
            self.done.callback(self._outcome)


class Children:
    """All child processes of this server. `seconds` is a monotonic clock."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        seconds: Callable[[], float],
        command: Sequence[str] = COMMAND,
        fork_command: Sequence[str] = FORK_COMMAND,
    ) -> None:
        self.seconds = seconds
        self._loop = loop
        self._command = command
        self._forks = ForkClient(loop, fork_command)
        self._running: set[Child] = set()
        self._starting: set[asyncio.Task[None]] = set()
        self._is_stopped = False

    def start(self, job: Mapping[str, Any], on_event: OnEvent) -> Child:
        """Starts a child for a job. `on_event` receives every event except the result."""
        child = Child(self, job, on_event)
        if self._is_stopped:
            child.fail(RewindError("the server is being stopped"))
            return child
        self._running.add(child)
        task = self._loop.create_task(self._spawn(child, job.get("job")))
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)
        return child

    async def _spawn(self, child: Child, kind: str | None) -> None:
        try:
            environment = {**MEMORY, **os.environ, "PYTHONUNBUFFERED": "1"}
            if kind in FORKED_JOBS and not self._is_stopped:
                await attach(self._loop, child, partial(self._forks.fork, FORKED_JOBS.index(kind), environment))
            else:
                await spawn(self._loop, child, self._command, environment)
        except OSError as error:
            child.fail(error)

    def call_later(self, delay_s: float, call: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, call)

    def forget(self, child: Child) -> None:
        self._running.discard(child)

    def stop(self) -> None:
        """Kills all children and refuses to start new ones."""
        self._is_stopped = True
        for child in list(self._running):
            child.kill("The server was stopped.")
        self._forks.stop()


def _line(fields: Mapping[str, Any]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _how_it_ended(code: int | None) -> str:
    if code is not None and code < 0:
        return f"The child process was killed by signal {-code}."
    return f"The child process ended with exit code {code} and no result."
