"""The job queues of a server. A queue adds itself, so that the assembly need not know the kinds of jobs."""

from __future__ import annotations

from typing import Protocol


class Queue(Protocol):
    """The part of `JobQueue` that the server drives."""

    def tick(self) -> None: ...
    def on_applied(self) -> None: ...
    def stop(self) -> None: ...


class QueueRegistry(dict[str, Queue]):
    """The queues by the name of their collection."""

    def tick(self) -> None:
        """Call once per second."""
        for queue in self.values():
            queue.tick()

    def stop(self) -> None:
        """Call at shutdown or after a fatal error."""
        for queue in self.values():
            queue.stop()
