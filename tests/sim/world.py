"""The deterministic simulation core: one clock, one event queue and one RNG.

Nothing that runs in it may use the real clock, real randomness, threads or the operating system. Simultaneous events
run in the order in which they were scheduled.
"""

import hashlib
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any

MAX_EVENTS = 1_000_000
"""More than any history needs."""


class Violation(AssertionError):
    """An invariant was violated."""


class Planned:
    """A scheduled call that can be cancelled, like Twisted's delayed calls."""

    __slots__ = ("arguments", "call", "is_active")

    owner: object = None
    """The only server that the event can change, or None for any."""

    def __init__(self, call: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self.call = call
        self.arguments = arguments
        self.is_active = True

    def active(self) -> bool:
        return self.is_active

    def cancel(self) -> None:
        self.is_active = False

    def happen(self) -> None:
        if self.is_active:
            self.is_active = False
            self.call(*self.arguments)


class World:
    """Time is in seconds and advances from event to event."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = Random(seed)
        self.now = 0.0
        self.after_event: Callable[[object], None] = lambda _owner: None
        self.lines: list[str] = []
        self._queue: list[tuple[float, int, Planned]] = []
        self._numbers = count()
        self._digest = hashlib.blake2b(digest_size=8)
        self.events = 0
        self._violation: Violation | None = None

    def fail(self, text: str, cause: Exception | None = None) -> None:
        """Records a violation. The run ends after this event, even if the exception is caught."""
        if self._violation is None:
            self._violation = Violation(text)
            self._violation.__cause__ = cause

    def after(self, delay: float, call: Callable[..., object], *arguments: Any) -> Planned:
        planned = Planned(call, arguments)
        self.plan(delay, planned)
        return planned

    def plan(self, delay: float, planned: Planned) -> None:
        """Schedules a call after a delay."""
        heappush(self._queue, (self.now + delay if delay > 0 else self.now, next(self._numbers), planned))

    def run(self, until: float) -> None:
        """Runs all events up to the given time."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, planned = heappop(queue)
            if planned.is_active:
                planned.happen()
                self.events += 1
                self.after_event(planned.owner)
                if self.events > MAX_EVENTS:
                    raise Violation(f"more than {MAX_EVENTS} events: the servers exchange messages endlessly")
                if self._violation is not None:
                    raise self._violation
        self.now = until

    def run_until(self, condition: Callable[[], bool], within: float) -> bool:
        """Runs events until a condition holds. Returns False on timeout."""
        end = self.now + within
        while not condition():
            if not self._queue or self._queue[0][0] > end:
                self.now = end
                return condition()
            self.run(self._queue[0][0])
        return True

    def log(self, text: str) -> None:
        """Records an event in the trace and in the history's digest."""
        line = f"{self.now:9.4f} {text}"
        self._digest.update(line.encode())
        self.lines.append(line)

    @property
    def digest(self) -> str:
        """Equal for two runs of the same seed."""
        return self._digest.hexdigest()

    def chance(self, probability: float) -> bool:
        """Returns True with the given probability."""
        return self.rng.random() < probability


class _OnServer(Planned):
    """A call scheduled by a server. It is dropped if the server dies, and deferred while it is paused."""

    __slots__ = ("clock", "source")

    def __init__(
        self, clock: ServerClock, source: str, call: Callable[..., object], arguments: tuple[Any, ...]
    ) -> None:
        super().__init__(call, arguments)
        self.clock = clock
        self.source = source

    @property
    def owner(self) -> object:  # type: ignore[override]
        return self.clock.owner

    def happen(self) -> None:
        clock = self.clock
        if self.is_active and not clock.is_dead:
            if clock.missed is not None:
                clock.missed.append(self)
            else:
                self.is_active = False
                self.call(*self.arguments)


class ServerClock:
    """The clock and reactor of one server process, which can drift, pause and die.

    A paused server gets no events until it resumes, but its clock keeps running.
    """

    def __init__(self, world: World, rate: float, owner: object = None) -> None:
        self._world = world
        self._rate = rate
        self._started = world.now
        self.owner = owner
        self.missed: list[_OnServer] | None = None
        """The events deferred during a pause, or None while running."""
        self.is_dead = False

    def seconds(self) -> float:
        """The server's own monotonic clock."""
        return 1000.0 + (self._world.now - self._started) * self._rate

    def callLater(self, delay: float, call: Callable[..., object], *arguments: Any) -> Planned:
        """Schedules a call, with a delay on this server's clock."""
        planned = _OnServer(self, "timer", call, arguments)
        self._world.plan(delay / self._rate, planned)
        return planned

    def callFromThread(self, call: Callable[..., object], *arguments: Any) -> None:
        self._world.plan(0, _OnServer(self, "timer", call, arguments))

    def arrive(self, source: str, call: Callable[..., object], *arguments: Any) -> None:
        """Delivers an external event from one source."""
        self._world.plan(0, _OnServer(self, source, call, arguments))

    def pause(self) -> None:
        if self.missed is None:
            self.missed = []

    def go_on(self) -> None:
        """Resumes the process. Deferred events run in order per source, with the sources in random order."""
        missed, self.missed = self.missed or [], None
        delays: dict[str, float] = {}
        for planned in missed:
            if planned.source not in delays:
                delays[planned.source] = self._world.rng.uniform(0, 0.01)
            self._world.plan(delays[planned.source], planned)
