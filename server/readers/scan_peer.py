"""The protocol by which two processes run parts of each other's parallel scans (see `parallel_scan`).

A process accepts parts from others only while its own clients are nearly idle.

Messages flow in both directions. The requester assigns each part a `number`:

    [REQUEST, number, ScanPartRequest]
    [STOP, number]                  the part is no longer needed
    [DONE, number, ScanPartResult or null]    null: the part was declined
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.scan_throttle import MIN_QUERIES_PER_S, SAMPLE_INTERVAL_S
from rewinddb.reql.context.responses import Interrupted
from rewinddb.server.data.live.run import LiveRun
from rewinddb.server.readers.messages import ScanPartRequest, ScanPartResult
from rewinddb.server.readers.parallel_scan import OnPartResult

REQUEST, STOP, DONE = range(3)
DECLINE_BACKOFF_S: Final = 0.2  # backoff after a refusal
IGNORED_QUERIES: Final = 2  # burst of queries to ignore, such as the one being split
UNKNOWN_ADDRESS: Final = ("", 0)  # placeholder: only the originating process knows the client's address


class SpareCapacity:
    """Decides whether a process has capacity for others' scans. `asked` returns its own clients' request count."""

    def __init__(self, fibers: FiberPool, asked: Callable[[], int]) -> None:
        self.parts = 0  # parts running for other processes
        self._fibers = fibers
        self._asked = asked
        self._last_sample = fibers.seconds(), 0
        self._is_busy = False

    def is_available(self) -> bool:
        """Whether none of this process's own queries is waiting to run, and few are arriving."""
        now_s, asked = self._fibers.seconds(), self._asked()
        elapsed_s = now_s - self._last_sample[0]
        is_busy = asked - self._last_sample[1] - IGNORED_QUERIES >= MIN_QUERIES_PER_S * max(
            elapsed_s, SAMPLE_INTERVAL_S
        )
        if is_busy or elapsed_s >= SAMPLE_INTERVAL_S:
            self._is_busy = is_busy
            self._last_sample = now_s, asked
        return not self._is_busy and self._fibers.run_queue_length <= self.parts


class ScanPartWork:
    """A part of a scan that a fiber runs for another process."""

    __slots__ = ("fiber", "number", "part")

    def __init__(self, number: int, part: ScanPartRequest) -> None:
        self.number = number
        self.part = part
        self.fiber: Any = None


def describe_work_item(clients: Clients, item: Any) -> str | None:
    """The name to log for a fiber's work item: a driver's query, or a part or run of one. Otherwise None."""
    if item.__class__ is ScanPartWork:
        return clients.query_log.name(item.part.user, UNKNOWN_ADDRESS, item.part.body)
    return item.description if isinstance(item, LiveRun) else clients.describe_item(item)


@dataclass(eq=False, repr=False)
class ScanPeer:
    """The local endpoint for one other process. `send` sends it a message, and `run_part` runs a part here."""

    send: Callable[[Any], bool]
    run_part: Callable[[ScanPartRequest, FiberPool], ScanPartResult]
    spare_capacity: SpareCapacity
    fibers: FiberPool

    def __post_init__(self) -> None:
        self._last_number = 0
        self._asked: dict[int, OnPartResult] = {}
        self._running: dict[int, ScanPartWork] = {}
        self._backoff_until_s = 0.0

    # -- requests to the other process

    @property
    def is_free(self) -> bool:
        """Whether the other process may have capacity: it has not declined recently."""
        return self.fibers.seconds() >= self._backoff_until_s

    def request_part(self, part: ScanPartRequest, on_result: OnPartResult) -> int | None:
        """See `split.ScanPeer`."""
        self._last_number += 1
        number = self._last_number
        if not self.send((REQUEST, number, part)):
            self._backoff_until_s = self.fibers.seconds() + DECLINE_BACKOFF_S
            return None
        self._asked[number] = on_result
        return number

    def stop(self, number: int) -> None:
        """See `split.ScanPeer`."""
        if self._asked.pop(number, None) is not None:
            self.send((STOP, number))

    def lost(self) -> None:
        """Fails all requests and interrupts all parts, because the other process has exited."""
        asked, self._asked = self._asked, {}
        for on_result in asked.values():
            on_result(None)
        for work in list(self._running.values()):
            self.fibers.interrupt(work, "The requesting process has exited.")

    # -- messages

    def handle_message(self, message: Any) -> None:
        """Handles a message from the other process."""
        kind, number = message[:2]
        if kind == REQUEST:
            self._begin(ScanPartWork(number, msgspec.convert(message[2], ScanPartRequest)))
        elif kind == STOP:
            if number in self._running:
                self.fibers.interrupt(self._running[number], "The requesting process cancelled the part.")
        elif on_result := self._asked.pop(number, None):
            if message[2] is None:
                self._backoff_until_s = self.fibers.seconds() + DECLINE_BACKOFF_S
            on_result(None if message[2] is None else msgspec.convert(message[2], ScanPartResult))

    # -- requests from the other process

    def _begin(self, work: ScanPartWork) -> None:
        if not self.spare_capacity.is_available():
            self.send((DONE, work.number, None))
            return
        self._running[work.number] = work
        self.spare_capacity.parts += 1
        self.fibers.run(self._run, work, self._ended)

    def _run(self, work: ScanPartWork) -> ScanPartResult:
        return self.run_part(work.part, self.fibers)

    def _ended(self, work: ScanPartWork, result: ScanPartResult | None, error: ReqlError | Interrupted | None) -> None:
        self.spare_capacity.parts -= 1
        del self._running[work.number]
        if isinstance(error, Interrupted):
            return
        if error is not None and not isinstance(error.__cause__, NotLeader):
            result = ScanPartResult(None, None)
        self.send((DONE, work.number, result))
