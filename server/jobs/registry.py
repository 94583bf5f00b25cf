"""The job queues of a server. A queue adds itself, so that the assembly need not know the kinds of jobs."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol


class Queue(Protocol):
    """The part of `JobQueue` that the server drives."""

    def tick(self) -> None: ...
    def on_applied(self) -> None: ...
    def stop(self) -> None: ...


class QueueRegistry(dict[str, Queue]):
    """The queues by the name of their collection.

    Attributes:
        prepare: Awaited before the work of each job, which fails if this does.
        amend_success: May add to the document of each successful job.
    """

    def __init__(self) -> None:
        super().__init__()
        self.prepare: Callable[[], Awaitable[None]] | None = None
        self.amend_success: Callable[[Any], Any] = lambda row: row

    def tick(self) -> None:
        """Call once per second."""
        for queue in self.values():
            queue.tick()

    def stop(self) -> None:
        """Call at shutdown or after a fatal error."""
        for queue in self.values():
            queue.stop()
