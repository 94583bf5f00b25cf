"""Makes the queries that need a worker process wait for one, so that a burst of them cannot exhaust the memory.

Jobs, such as restores, do not wait here. Each kind has a `JobQueue`, which runs one at a time.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from twisted.internet.defer import Deferred

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.proxy.user_slots import SlotQueue, UserSlots

MAX_WORKERS: Final = 6  # at most 4 for one user
WORKERS_FOR_ADMIN: Final = 1
MAX_REQUESTS: Final = 10_100  # running or waiting; at most 8,000 of one user
REQUESTS_FOR_ADMIN: Final = 100


class WorkerQueue:
    def __init__(self) -> None:
        self._workers = SlotQueue(UserSlots(MAX_WORKERS, WORKERS_FOR_ADMIN))
        self._requests = UserSlots(MAX_REQUESTS, REQUESTS_FOR_ADMIN)

    def run[T](self, user: str, work: Callable[[], Awaitable[T]]) -> Deferred[T]:
        """Calls `work`, which may run one worker at a time, once the user has a slot. Cancelling ends either step."""

        async def run() -> T:
            with self.counting(user):
                await self._workers.acquire(user)
                try:
                    return await work()
                finally:
                    self._workers.release(user)

        return Deferred.fromCoroutine(run())

    @contextmanager
    def counting(self, user: str) -> Iterator[None]:
        """Counts a request towards the limit of the queue. Raises ReqlResourceLimitError if that is reached."""
        if not self._requests.can_acquire(user):
            raise ReqlResourceLimitError(
                f"{self._requests.taken:,} reads of the past are waiting, {self._requests.held[user]:,} of them by "
                f"the user `{user}`.  Send fewer at a time."
            )
        self._requests.acquire(user)
        try:
            yield
        finally:
            self._requests.release(user)
