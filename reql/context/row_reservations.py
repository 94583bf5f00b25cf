"""Lets a write compute the new value of a row for long, while only the other writers of that row wait.

Such a write yields, and commits only if the row is still as it read it. That check alone would starve it on a hot row:

    long update    read n=1 ───────── changed: read n=3 ───────── changed: read n=5 ...
    increments          n=2   n=3                   n=4   n=5

It therefore reserves the row. Reservations serve progress only, and safety never depends on them: a writer that ignores
them, such as an undo, makes the holder compute again. A fiber holds one at most, so there is no deadlock.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rewinddb.reql.context.responses import DoneCallback

RowId = tuple[int, bytes]
"""(table ID, primary key)"""

WaitFor = Callable[[Callable[[DoneCallback], object]], object]
"""See `Fibers.wait_for`."""


class _Reservation:
    """Those who wait for the end of one reservation: short writes, and the long write that is next."""

    __slots__ = ("successors", "writers")

    def __init__(self) -> None:
        self.writers: list[DoneCallback] = []
        self.successors: list[DoneCallback] = []


class RowReservations:
    """The reserved rows of one server. `rows` has for each the current reservation, then the requested ones."""

    __slots__ = ("rows",)

    def __init__(self) -> None:
        self.rows: dict[RowId, deque[_Reservation]] = {}

    @contextmanager
    def holding(self, row: RowId, wait_for: WaitFor) -> Iterator[None]:
        """Reserves a row, after the fibers that asked earlier."""
        queue, own = self.rows.setdefault(row, deque()), _Reservation()
        queue.append(own)
        try:
            while queue[0] is not own:
                wait_for(queue[queue.index(own) - 1].successors.append)
            yield
        finally:
            queue.remove(own)
            if not queue:
                del self.rows[row]
            for wake in (*own.writers, *own.successors):  # in this order, the next holder reads after their writes
                wake(None)

    def wait_until_writable(self, row: RowId, wait_for: WaitFor) -> None:
        """Waits for the current reservation of a row to end. A short write never waits for the next one as well."""
        if row in self.rows:
            wait_for(self.rows[row][0].writers.append)
