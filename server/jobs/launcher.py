"""Starts and supervises the child processes of backup jobs (`app/worker.py`) on the server's event loop.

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

from rewinddb.app.worker_fork_server import FORKED_JOBS
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.fork_client import ForkClient
from rewinddb.server.jobs.subprocesses import attach, spawn

log = logging.getLogger("rewinddb.backup")

COMMAND: Final = (sys.executable, "-m", "rewinddb.app.worker")
FORK_COMMAND: Final = (sys.executable, "-m", "rewinddb.app.worker_fork_server")
MAX_LINE_BYTES: Final = 64 << 20
MAX_STDERR_BYTES: Final = 4096
KILL_TIMEOUT_S: Final = 10.0  # how long to wait for a killed process to exit
MALLOC_ENVIRONMENT: Final = {"MALLOC_MMAP_THRESHOLD_": str(64 << 20), "MALLOC_TRIM_THRESHOLD_": str(256 << 20)}
"""glibc malloc settings.

A child constantly allocates blocks of several MB, and mapping each one afresh would take a tenth of its time.
"""

OnEvent = Callable[[dict[str, Any]], None]


class WorkerFailed(RewindError):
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


class Worker(asyncio.SubprocessProtocol):
    """One child. `done` fires with the job's result, or fails with ChildFailed."""

    def __init__(self, launcher: WorkerLauncher, job: Mapping[str, Any], on_event: OnEvent) -> None:
        self.done: Deferred[dict[str, Any]] = Deferred()
        self.last_output_s = launcher.seconds()  # time of its last output
        self._launcher = launcher
        self._job = job
        self._on_event = on_event
        self._transport: Any = None
        self._unsent: list[bytes] = []  # lines queued before the process started
        self._buffer = bytearray()
        self._errors = b""
        self._outcome: dict[str, Any] | None = None
        self._failure: WorkerFailed | None = None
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

    def kill(self, reason: str, is_of_source: bool = False) -> None:
        """Kills the child. `done` fails with `reason` within END_S, even if a hung disk keeps the process alive."""
        self._failure = self._failure or WorkerFailed(reason, is_of_source=is_of_source)
        if self._transport is not None and not self._is_over:
            self._transport.kill()
            self._launcher.call_later(KILL_TIMEOUT_S, self._end)

    # -- asyncio callbacks

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.get_pipe_transport(0).write(b"".join((_line(self._job), *self._unsent)))
        self._unsent.clear()
        if self._failure is not None:
            transport.kill()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self.last_output_s = self._launcher.seconds()
        if fd == 2:
            self._errors = (self._errors + data)[-MAX_STDERR_BYTES:]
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
            self._failure = self._failure or WorkerFailed(**{name: event[name] for name in event if name != "event"})
        else:
            self._on_event(event)

    def fail(self, error: Exception) -> None:
        """Reports that the process could not be started."""
        self._failure = self._failure or WorkerFailed(f"The child process could not be started: {error}.")
        self._end()

    def _end(self) -> None:
        if self._is_over:
            return
        self._is_over = True
        self._launcher.forget(self)
        if self._errors:
            log.warning("a child process said: %s", self._errors.decode("utf-8", "replace").strip())
        code = None if self._transport is None else self._transport.get_returncode()
        if self._failure is not None:
            self.done.errback(self._failure)
        elif self._outcome is None or code != 0:
            self.done.errback(WorkerFailed(_describe_exit(code)))
        else:
            self.done.callback(self._outcome)


class WorkerLauncher:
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
        self._running: set[Worker] = set()
        self._starting: set[asyncio.Task[None]] = set()
        self._is_stopped = False

    def start(self, job: Mapping[str, Any], on_event: OnEvent) -> Worker:
        """Starts a child for a job. `on_event` receives every event except the result."""
        worker = Worker(self, job, on_event)
        if self._is_stopped:
            worker.fail(RewindError("the server is being stopped"))
            return worker
        self._running.add(worker)
        task = self._loop.create_task(self._spawn(worker, job.get("job")))
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)
        return worker

    async def _spawn(self, worker: Worker, kind: str | None) -> None:
        try:
            environment = {**MALLOC_ENVIRONMENT, **os.environ, "PYTHONUNBUFFERED": "1"}
            if kind in FORKED_JOBS and not self._is_stopped:
                await attach(self._loop, worker, partial(self._forks.fork, FORKED_JOBS.index(kind), environment))
            else:
                await spawn(self._loop, worker, self._command, environment)
        except OSError as error:
            worker.fail(error)

    def call_later(self, delay_s: float, call: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, call)

    def forget(self, worker: Worker) -> None:
        self._running.discard(worker)

    def stop(self) -> None:
        """Kills all children and refuses to start new ones."""
        self._is_stopped = True
        for worker in list(self._running):
            worker.kill("The server was stopped.")
        self._forks.stop()


def _line(fields: Mapping[str, Any]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _describe_exit(code: int | None) -> str:
    if code is not None and code < 0:
        return f"The child process was killed by signal {-code}."
    return f"The child process ended with exit code {code} and no result."
