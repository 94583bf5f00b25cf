"""Supervises a long-running worker: tracks its last failure and delays restarts with exponential backoff."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Any

from rewinddb.model.backoff import Backoff
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher
from rewinddb.server.jobs.messages import WorkerRequest


@dataclass(eq=False, repr=False)
class Supervisor[EventT, CommandT]:
    """Runs at most one worker at a time. Its owner calls `start` periodically if `is_due`.

    Any exit of the worker counts as a failure. Events from a worker that was stopped or replaced are dropped.

    Args:
        on_failure: called with the reason, and whether it differs from the previous one and is therefore worth logging.

    Attributes:
        failure: the reason for the last failure, until `mark_healthy` is called; otherwise "".
    """

    launcher: WorkerLauncher
    backoff: Backoff
    _: KW_ONLY
    on_event: Callable[[EventT], object]
    on_failure: Callable[[str, bool], object]

    def __post_init__(self) -> None:
        self.failure = ""
        self._worker: Worker[Any, CommandT] | None = None
        self._restart_at_s = float("-inf")

    @property
    def is_running(self) -> bool:
        return self._worker is not None

    @property
    def is_due(self) -> bool:
        """Whether no worker is running and the delay after the last failure has passed."""
        return self._worker is None and self.launcher.seconds() >= self._restart_at_s

    @property
    def silent_s(self) -> float:
        """The time since the running worker's last output, or 0 if there is none."""
        return 0.0 if self._worker is None else self.launcher.seconds() - self._worker.last_output_s

    def start(self, request: WorkerRequest[Any, EventT, CommandT]) -> None:
        """Starts a worker now, replacing any that is running."""

        def on_event(event: EventT) -> None:
            if self._worker is worker:
                self.on_event(event)

        def on_exit(reason: str) -> None:
            if self._worker is worker:
                self._worker = None
                self._record_failure(reason)

        self.stop("The worker process was replaced.")
        self._worker = worker = self.launcher.start(request, on_event)
        worker.done.addCallbacks(
            lambda result: on_exit("The worker process exited."), lambda failure: on_exit(str(failure.value))
        )

    def send(self, command: CommandT) -> None:
        """Sends a command to the worker, if one is running."""
        if self._worker is not None:
            self._worker.send(command)

    def stop(self, reason: str) -> None:
        """Kills the worker without counting that as a failure."""
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.kill(reason)

    def fail(self, reason: str) -> None:
        """Kills the worker, if one is running, and counts that as a failure."""
        if self._worker is not None:
            self.stop(reason)
            self._record_failure(reason)

    def mark_healthy(self) -> None:
        """Clears the last failure and resets the backoff."""
        self.failure = ""
        self.backoff.reset()

    def reset(self, reason: str) -> None:
        """Stops the worker and forgets earlier failures, so that the next one is due immediately."""
        self.stop(reason)
        self.mark_healthy()
        self._restart_at_s = float("-inf")

    def _record_failure(self, reason: str) -> None:
        is_new, self.failure = reason != self.failure, reason
        self._restart_at_s = self.launcher.seconds() + self.backoff.next_delay_s()
        self.on_failure(reason, is_new)
