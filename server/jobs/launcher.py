"""Starts worker processes and exchanges messages with them on the server's event loop.

No worker outlives the server: it exits when its standard input closes, and is killed at shutdown.
"""

import asyncio
import json
import logging
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Never

import msgspec
from twisted.internet.defer import Deferred

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.server.host.heap import MALLOC_ENVIRONMENT
from rewinddb.server.jobs.activity import BUSY
from rewinddb.server.jobs.fork_client import ForkClient
from rewinddb.server.jobs.messages import AnyRequest, Progress, WorkerRequest, encode_line, from_wire, message_types
from rewinddb.server.jobs.subprocesses import attach, spawn
from rewinddb.storage.damage import SUSPICIONS

log = logging.getLogger("rewinddb.backup")

COMMAND: Final = (sys.executable, "-m", "rewinddb.app.worker")
MAX_LINE_BYTES: Final = 64 << 20
MAX_STDERR_BYTES: Final = 4096
STALL_CHECK_INTERVAL_S: Final = 1.0
KILL_TIMEOUT_S: Final = 10.0  # how long to wait for a killed process to exit


class WorkerFailed(RewindError):
    """A worker's job failed, or the worker ended without a result.

    Attributes:
        kind: the class name of the error in the worker.
        image: the name of the damaged input, if the error reported one.
        earliest_ms: where the source's history begins, if the recovery target was before that.
    """

    def __init__(
        self,
        message: str,
        hint: str = "",
        kind: str = "",
        is_of_source: bool = False,
        image: str = "",
        earliest_ms: int | None = None,
    ) -> None:
        super().__init__(message, hint)
        self.kind = kind
        self.is_of_source = is_of_source
        self.image = image
        self.earliest_ms = earliest_ms


class Worker[ResultT, CommandT](asyncio.SubprocessProtocol):
    """One worker process. `done` fires with its result or with WorkerFailed. Cancelling `done` kills the process."""

    def __init__[EventT](
        self,
        launcher: WorkerLauncher,
        request: WorkerRequest[ResultT, EventT, CommandT],
        on_event: Callable[[EventT], object],
        on_progress: Callable[[Progress], object],
    ) -> None:
        self.done: Deferred[ResultT] = Deferred(lambda _: self.kill("Its result is no longer needed."))
        self.last_output_s = launcher.seconds()
        self._launcher = launcher
        self._types = message_types(request.__class__)
        self._on_event: Callable[[Any], object] = on_event
        self._on_progress = on_progress
        self._transport: Any = None
        self._unsent = [encode_line(request)]  # until the process has started
        self._buffer = bytearray()
        self._stderr = b""
        self._result: ResultT | msgspec.UnsetType = msgspec.UNSET
        self._failure: WorkerFailed | None = None
        self._is_aborted = False  # killed for another reason than silence
        self._has_ended = False

    def send(self, command: CommandT) -> None:
        """Sends a command, or queues it until the worker runs. Does nothing if it has exited."""
        if self._transport is None:
            self._unsent.append(encode_line(command))
            return
        stdin = self._transport.get_pipe_transport(0)
        if stdin is not None and not stdin.is_closing():
            stdin.write(encode_line(command))

    def kill(self, reason: str, is_of_source: bool = False) -> None:
        """Kills the worker. `done` fails within KILL_TIMEOUT_S, even if a hung disk keeps the process alive.

        `is_of_source` blames the worker's input for its silence. If the worker turns out to have finished, and the
        server had only not noticed it yet, `done` fires with the result.
        """
        self._is_aborted |= not is_of_source
        self._failure = self._failure or WorkerFailed(reason, is_of_source=is_of_source)
        if self._transport is not None and not self._has_ended:
            self._transport.kill()
            self._launcher.call_later(KILL_TIMEOUT_S, self._end)

    @property
    def is_killed(self) -> bool:
        return self._failure is not None

    def fail_to_start(self, error: Exception) -> None:
        self._failure = self._failure or WorkerFailed(f"The worker process could not be started: {error}.")
        self._end()

    # -- asyncio callbacks

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.get_pipe_transport(0).write(b"".join(self._unsent))
        self._unsent.clear()
        if self._failure is not None:
            transport.kill()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self.last_output_s = self._launcher.seconds()
        if fd == 2:
            self._stderr = (self._stderr + data)[-MAX_STDERR_BYTES:]
            return
        self._buffer += data
        while (end := self._buffer.find(b"\n")) >= 0:
            line = bytes(self._buffer[:end])
            del self._buffer[: end + 1]
            self._on_line(line)
        if len(self._buffer) > MAX_LINE_BYTES:
            self.kill(f"The worker process sent a message of more than {MAX_LINE_BYTES} bytes.")

    def connection_lost(self, exc: Exception | None) -> None:
        """Called once the process has exited and all its output has been read."""
        self._end()

    # -- internals

    def _on_line(self, line: bytes) -> None:
        try:
            message = COLLECTOR.decode_acyclic(json.loads, line)
            kind = message["event"]
        except ValueError, KeyError, TypeError:  # printed by a library
            log.warning("ignoring unexpected output of a worker process: %r", line[:200])
            return
        if kind == BUSY:
            return
        if kind == "failed":
            del message["event"]
            SUSPICIONS.report_error(message["message"])
            self._failure = self._failure or WorkerFailed(**message)
            return
        try:
            if kind == "done":
                self._result = from_wire(message["result"], self._types.result)
                return
            is_progress = kind == "progress"
            event = from_wire(message, Progress if is_progress else self._types.event)
        except msgspec.ValidationError as error:
            self.kill(f"The worker process sent an invalid `{kind}` message: {error}.")
            return
        (self._on_progress if is_progress else self._on_event)(event)

    def _end(self) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        self._launcher.forget(self)
        if self._stderr:
            log.warning("a worker process wrote to stderr: %s", self._stderr.decode("utf-8", "replace").strip())
        code = None if self._transport is None else self._transport.get_returncode()
        if self.done.called:
            return  # it was cancelled
        if self._is_aborted or self._result is msgspec.UNSET or code != 0:
            self.done.errback(self._failure or WorkerFailed(_describe_exit(code)))
        else:
            self.done.callback(self._result)


def _ignore(message: object) -> None:
    pass


class WorkerLauncher:
    """Starts the workers of one server.

    Args:
        command: starts a worker, or the fork server if a file descriptor is appended.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, seconds: MonotonicClock, command: Sequence[str] = COMMAND
    ) -> None:
        self.seconds = seconds
        self._loop = loop
        self._command = command
        self._forks = ForkClient(loop, command)
        self._running: set[Worker[Any, Any]] = set()
        self._starting: set[asyncio.Task[None]] = set()
        self._is_stopped = False

    def start[ResultT, EventT, CommandT](
        self,
        request: WorkerRequest[ResultT, EventT, CommandT],
        on_event: Callable[[EventT], object] = _ignore,
        *,
        on_progress: Callable[[Progress], object] = _ignore,
    ) -> Worker[ResultT, CommandT]:
        worker = Worker(self, request, on_event, on_progress)
        if self._is_stopped:
            worker.fail_to_start(RewindError("the server is shutting down"))
            return worker
        self._running.add(worker)
        task = self._loop.create_task(self._spawn(worker, request))
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)
        return worker

    async def _spawn(self, worker: Worker[Any, Any], request: AnyRequest) -> None:
        if worker.is_killed:  # a closed connection cancels its requests one by one, and each lets the next one start
            worker.fail_to_start(RewindError("it was cancelled"))
            return
        environment = {**MALLOC_ENVIRONMENT, **os.environ, "PYTHONUNBUFFERED": "1"}
        kind = f"{request.__struct_config__.tag} {request.store_scheme()}".rstrip()
        try:
            if request.is_long_running or self._is_stopped:
                await spawn(self._loop, worker, self._command, environment)
            else:
                await attach(self._loop, worker, partial(self._forks.fork, kind, environment))
        except OSError as error:
            worker.fail_to_start(error)

    def call_later(self, delay_s: float, call: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, call)

    def forget(self, worker: Worker[Any, Any]) -> None:
        self._running.discard(worker)

    def stop(self) -> None:
        """Kills all workers and refuses to start new ones."""
        self._is_stopped = True
        for worker in list(self._running):
            worker.kill("The server was stopped.")
        self._forks.stop()


def kill_stalled(workers: Iterable[Worker[Any, Any]], now_s: float, stall_s: float) -> None:
    """Kills the workers that have sent nothing for `stall_s`. Their input is blamed."""
    for worker in workers:
        if worker.last_output_s < now_s - stall_s:
            worker.kill(f"No progress for {stall_s:.0f} seconds: the vault seems to hang.", is_of_source=True)


def _describe_exit(code: int | None) -> str:
    if code is not None and code < 0:
        return f"The worker process was killed by signal {-code}."
    return f"The worker process ended with exit code {code} and no result."


async def wait_unless_stalled[ResultT](
    launcher: WorkerLauncher, worker: Worker[ResultT, Never], stall_s: float
) -> ResultT:
    def watch() -> None:
        if not worker.done.called:
            kill_stalled([worker], launcher.seconds(), stall_s)
            launcher.call_later(STALL_CHECK_INTERVAL_S, watch)

    watch()
    return await worker.done
