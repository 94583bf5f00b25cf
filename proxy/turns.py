"""Shares the reactor's time between connections, so that queries do not starve timers and new clients.

The reactor serves all readable connections before timers and accepts. Input received after the first few milliseconds
of an iteration is therefore queued, and each iteration processes a few milliseconds of that queue.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from rewinddb.proxy.fibers import Timers

TURN_S: Final = 0.004  # query time per reactor iteration, before timers and new connections are served
_NOTED_S: Final = 0.0005  # less work than this does not justify a timer to reset the count


class Turns:
    """The run queue of a server's connections. `seconds` is a cheap monotonic clock."""

    def __init__(self, timers: Timers, seconds: Callable[[], float]) -> None:
        self._timers = timers
        self._seconds = seconds
        self._queue: dict[Callable[[], None], None] = {}  # connections with queued frames
        self._has_next_turns = False  # `_next_turns` will be called
        self._worked_s = 0.0  # in this reactor iteration, plus up to _NOTED_S from earlier ones
        self._has_next_begin = False  # `_begin_turn` will be called

    @property
    def has_queue(self) -> bool:
        return bool(self._queue)

    @property
    def is_busy(self) -> bool:
        """Whether new frames must be queued, because others are waiting or this iteration's budget is spent."""
        return bool(self._queue) or self._worked_s > TURN_S

    def has_worked(self, seconds: float) -> None:
        """Charges query time to the current reactor iteration."""
        self._worked_s += seconds
        if self._worked_s > _NOTED_S and not self._has_next_begin:
            self._has_next_begin = True
            self._timers.callLater(0, self._begin_turn)

    def _begin_turn(self) -> None:
        self._has_next_begin = False
        self._worked_s = 0.0

    def enqueue(self, take_turn: Callable[[], None]) -> None:
        """Queues a callback. Each reactor iteration runs as many as fit into `TURN_S`."""
        self._queue[take_turn] = None
        if not self._has_next_turns:
            self._has_next_turns = True
            self._timers.callLater(0, self._next_turns)

    def _next_turns(self) -> None:
        queue, seconds = self._queue, self._seconds
        ends_s = seconds() + TURN_S
        try:
            while queue:
                take_turn = next(iter(queue))
                del queue[take_turn]
                take_turn()
                if seconds() >= ends_s:
                    break
        finally:
            self._has_next_turns = bool(queue)
            if queue:
                self._timers.callLater(0, self._next_turns)
