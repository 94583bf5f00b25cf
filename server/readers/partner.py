"""The protocol by which two processes run parts of each other's parallel scans (see `split`).

A process accepts parts from others only while its own clients are nearly idle.

Messages flow in both directions. The requester assigns each part a `number`:

    [ASK, number, PartOfScan]
    [STOP, number]                  the part is no longer needed
    [DONE, number, Kept or null]    null: the part was declined
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.proxy.answers import Interrupted
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.pacing import ASKED_PER_S, LOOK_S
from rewinddb.server.readers.messages import Kept, PartOfScan
from rewinddb.server.readers.split import Answered

ASK, STOP, DONE = range(3)
REST_S: Final = 0.2  # backoff after a refusal
FEW: Final = 2  # burst of queries to ignore, such as the one being split
NOBODY: Final = ("", 0)  # placeholder: only the originating process knows the client's address


class SpareTime:
    """Decides whether a process has capacity for others' scans. `asked` returns its own clients' request count."""

    def __init__(self, fibers: FiberPool, asked: Callable[[], int]) -> None:
        self.parts = 0  # parts running for other processes
        self._fibers = fibers
        self._asked = asked
        self._before = fibers.seconds(), 0
        self._is_asked = False

    def is_there(self) -> bool:
        """Whether none of this process's own queries is waiting to run, and few are arriving."""
        now_s, asked = self._fibers.seconds(), self._asked()
        spent_s = now_s - self._before[0]
        is_asked = asked - self._before[1] - FEW >= ASKED_PER_S * max(spent_s, LOOK_S)
        if is_asked or spent_s >= LOOK_S:
            self._is_asked = is_asked
            self._before = now_s, asked
        return not self._is_asked and self._fibers.waiting_for_a_turn <= self.parts


class PartWork:
    """A part of a scan that a fiber runs for another process."""

    __slots__ = ("fiber", "number", "part")

    def __init__(self, number: int, part: PartOfScan) -> None:
        self.number = number
        self.part = part
        self.fiber: Any = None


def name_of(clients: Clients, item: Any) -> str | None:
    """The name to log for a fiber's work item: a driver's query or a part of one. None for anything else."""
    if item.__class__ is PartWork:
        return clients.query_log.name(item.part.user, NOBODY, item.part.body)
    return clients.name_of(item)


class Partner:
    """The local endpoint for one other process. `send` sends it a message, and `do` runs a part here."""

    def __init__(
        self,
        send: Callable[[Any], bool],
        do: Callable[[PartOfScan, FiberPool], Kept],
        spare_time: SpareTime,
        fibers: FiberPool,
    ) -> None:
        self._send = send
        self._do = do
        self._spare_time = spare_time
        self._fibers = fibers
        self._numbers = 0
        self._asked: dict[int, Answered] = {}
        self._doing: dict[int, PartWork] = {}
        self._rests_until_s = 0.0

    # -- requests to the other process

    @property
    def is_free(self) -> bool:
        """Whether the other process may have capacity: it has not declined recently."""
        return self._fibers.seconds() >= self._rests_until_s

    def ask(self, part: PartOfScan, answered: Answered) -> int | None:
        """See `split.Partner`."""
        self._numbers += 1
        number = self._numbers
        if not self._send((ASK, number, part)):
            self._rests_until_s = self._fibers.seconds() + REST_S
            return None
        self._asked[number] = answered
        return number

    def stop(self, number: int) -> None:
        """See `split.Partner`."""
        if self._asked.pop(number, None) is not None:
            self._send((STOP, number))

    def lost(self) -> None:
        """Fails all requests and interrupts all parts, because the other process has exited."""
        asked, self._asked = self._asked, {}
        for answered in asked.values():
            answered(None)
        for work in list(self._doing.values()):
            self._fibers.interrupt(work, "The process that asked for it is gone.")

    # -- messages

    def hear(self, message: Any) -> None:
        """Handles a message from the other process."""
        kind, number = message[:2]
        if kind == ASK:
            self._begin(PartWork(number, msgspec.convert(message[2], PartOfScan)))
        elif kind == STOP:
            if number in self._doing:
                self._fibers.interrupt(self._doing[number], "It is not needed any more.")
        elif answered := self._asked.pop(number, None):
            if message[2] is None:
                self._rests_until_s = self._fibers.seconds() + REST_S
            answered(None if message[2] is None else msgspec.convert(message[2], Kept))

    # -- requests from the other process

    def _begin(self, work: PartWork) -> None:
        if not self._spare_time.is_there():
            self._send((DONE, work.number, None))
            return
        self._doing[work.number] = work
        self._spare_time.parts += 1
        self._fibers.run(self._run, work, self._ended)

    def _run(self, work: PartWork) -> Kept:
        return self._do(work.part, self._fibers)

    def _ended(self, work: PartWork, kept: Kept | None, error: ReqlError | Interrupted | None) -> None:
        self._spare_time.parts -= 1
        del self._doing[work.number]
        if isinstance(error, Interrupted):
            return
        if error is not None and not isinstance(error.__cause__, NotLeader):
            kept = Kept(None, None)
        self._send((DONE, work.number, kept))
