"""A subset of Twisted's IReactorTime directly on the asyncio loop: 4 µs per timer instead of the reactor's 50."""

import asyncio
from collections.abc import Callable
from typing import Any

from rewinddb.operating_system.os_calls import monotonic_seconds


class LoopCall:
    __slots__ = ("_args", "_call", "_handle")

    def __init__(self, call: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._call = call
        self._args = args
        self._handle: asyncio.Handle | None = None

    def active(self) -> bool:
        return self._handle is not None

    def cancel(self) -> None:
        """Cancels the call, unless it has already run."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def begin(self, handle: asyncio.Handle) -> None:
        self._handle = handle

    def run(self) -> None:
        self._handle = None
        self._call(*self._args)


class RepeatedCall:
    """A call that is repeated as long as it is in `group`."""

    def __init__(self, call: Callable[[], object], group: list[RepeatedCall]) -> None:
        self._call = call
        self._group = group
        group.append(self)

    def active(self) -> bool:
        return self in self._group

    def cancel(self) -> None:
        if self.active():
            self._group.remove(self)

    def run(self) -> None:
        if self.active():
            self._call()


class LoopTimers:
    """The timers of a loop. `seconds` is a monotonic clock that also advances within an iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._soon = loop.call_soon
        self._later = loop.call_later
        self.loop = loop
        self.seconds = monotonic_seconds
        self._groups: dict[float, list[RepeatedCall]] = {}  # by interval

    def callLater(self, delay: float, call: Callable[..., Any], /, *args: Any) -> LoopCall:
        """Schedules `call` after `delay` seconds; with 0, after the next poll of the sockets."""
        delayed = LoopCall(call, args)
        delayed.begin(self._later(delay, delayed.run) if delay > 0 else self._soon(delayed.run))
        return delayed

    def repeat(self, interval_s: float, call: Callable[[], object]) -> RepeatedCall:
        """Calls `call` at an interval until it is cancelled. The first call may come sooner.

        Calls with the same interval run in one iteration of the loop, so their messages travel together. On an idle
        server, waking up costs more than most periodic work.
        """
        if interval_s not in self._groups:
            self._groups[interval_s] = []
            self._later(interval_s, self._run_group, interval_s)
        return RepeatedCall(call, self._groups[interval_s])

    def _run_group(self, interval_s: float) -> None:
        if not self._groups[interval_s]:
            del self._groups[interval_s]
            return
        self._later(interval_s, self._run_group, interval_s)
        for repeated in self._groups[interval_s]:
            self._soon(repeated.run)  # separately, so that one's exception does not skip the others

    def callFromThread(self, call: Callable[..., Any], /, *args: Any) -> None:
        self.loop.call_soon_threadsafe(call, *args)
