"""An awaitable sleep for polling loops."""

from twisted.internet.defer import Deferred

from rewinddb.server.host.loop_timers import LoopTimers


class Sleeper:
    def __init__(self, timers: LoopTimers) -> None:
        self._timers = timers

    def sleep(self, seconds: float) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self._timers.callLater(seconds, done.callback, None)
        return done
