"""A worker's end of its connection to the server. `messages` describes the protocol."""

from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, Never, get_type_hints

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.jobs.messages import AnyRequest, Progress, from_wire, message_types

PROGRESS_INTERVAL_S: Final = 0.25
CHECK_INTERVAL_S: Final = 0.02


class WorkerPipe[EventT, CommandT]:
    """Sends a worker's events and receives its commands.

    Args:
        send: delivers a message to the server immediately. Must be thread-safe.
        commands: receives the server's commands as JSON values.
        command_type: the type to which they are converted.
        check: is called with each `step`, at most once per CHECK_INTERVAL_S, and may raise to stop the job.
    """

    def __init__(
        self,
        send: Callable[[object], None],
        commands: SimpleQueue[Any],
        command_type: Any,
        seconds: MonotonicClock = monotonic_seconds,
        check: Callable[[int, int], None] | None = None,
    ) -> None:
        self._check = check
        self._checked_s = float("-inf")
        self._send = send
        self._commands = commands
        self._command_type = command_type
        self._seconds = seconds
        self._reported_s = float("-inf")

    def send(self, event: EventT) -> None:
        self._send(event)

    def progress(self, what: str, rows: int, size: int) -> None:
        """Reports the rows and bytes processed so far, at most once per PROGRESS_INTERVAL_S."""
        if self._is_report_due():
            self._send(Progress(what, rows, size))

    def step(self, what: str, done: int, total: int) -> None:
        """Like `progress`, as a percentage of the phase `what` ("rows", "log", ...)."""
        if self._check is not None and (now_s := self._seconds()) - self._checked_s >= CHECK_INTERVAL_S:
            self._checked_s = now_s
            self._check(done, total)
        if self._is_report_due():
            self._send(Progress(what, 0, 0, phase=what, percent=round(100 * done / max(total, 1), 1)))

    def next_command(self, timeout_s: float) -> CommandT | None:
        """Returns the next command, or None on timeout."""
        with suppress(Empty):
            command: CommandT = from_wire(self._commands.get(timeout=timeout_s), self._command_type)
            return command
        return None

    def latest_command(self, timeout_s: float) -> CommandT | None:
        """Like `next_command`, but discards all commands before the newest."""
        latest = self.next_command(timeout_s)
        while latest is not None and (newer := self.next_command(0)) is not None:
            latest = newer
        return latest

    def _is_report_due(self) -> bool:
        now_s = self._seconds()
        is_due = now_s - self._reported_s >= PROGRESS_INTERVAL_S
        if is_due:
            self._reported_s = now_s
        return is_due


SimplePipe = WorkerPipe[Never, Never]
"""The pipe of a `SimpleRequest`."""

Handler = Callable[[Any, Any], Any]
"""Does a worker's job, given its request and its pipe. The first parameter is annotated with the request class."""


class NullPipe(WorkerPipe[Any, Never]):
    """Discards all events, for calling a handler outside a worker."""

    def __init__(self) -> None:
        super().__init__(lambda event: None, SimpleQueue(), Never)


def request_type_of(handler: Handler) -> type[AnyRequest]:
    request_type: type[AnyRequest] = next(iter(get_type_hints(handler).values()))
    return request_type


def run_handler(handler: Handler, request: Any, send: Callable[[object], None], commands: SimpleQueue[Any]) -> Any:
    """Calls a handler with a request that was received as JSON values, and returns its result."""
    request_type = request_type_of(handler)
    decoded, check = from_wire(request, request_type), None
    if (folder := decoded.scratch_folder()) is not None:
        from rewinddb.server.jobs.scratch import ScratchGuard  # its imports would slow down the smallest jobs

        check = ScratchGuard(folder).check
    return handler(decoded, WorkerPipe(send, commands, message_types(request_type).command, check=check))


class ReportingPipe(NullPipe):
    """For a handler that runs in a command's own process. Passes its progress to `on_step`."""

    def __init__(self, on_step: Callable[[str, int, int], None]) -> None:
        super().__init__()
        self._on_step = on_step

    def step(self, what: str, done: int, total: int) -> None:
        self._on_step(what, done, total)
