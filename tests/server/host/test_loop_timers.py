"""Timers on the asyncio loop."""

import asyncio

import pytest

from rewinddb.server.host.loop_timers import LoopTimers


class Loop:
    """The subset of an event loop that the timers use, with real handles."""

    def __init__(self):
        self.coming = []

    def call_soon(self, call):
        return self.call_later(0, call)

    def call_later(self, delay, call, *args):
        handle = asyncio.Handle(call, args, self)
        self.coming.append((delay, len(self.coming), handle))
        return handle

    def get_debug(self):
        return False

    def call_exception_handler(self, context):
        raise context["exception"]

    def run(self):
        while self.coming:
            self.coming.sort(key=lambda entry: entry[:2])
            handle = self.coming.pop(0)[2]
            if not handle.cancelled():
                handle._run()


@pytest.fixture
def loop():
    return Loop()


def test_calls_run_in_time_order(loop):
    timers, came = LoopTimers(loop), []
    later = timers.callLater(0.5, came.append, "later")
    soon = timers.callLater(0, lambda *words: came.extend(words), "soon", "er")
    assert soon.active() and later.active()
    loop.run()
    assert came == ["soon", "er", "later"]
    assert not soon.active() and not later.active()
    soon.cancel()


def test_cancelled_call_does_not_run(loop):
    timers, came = LoopTimers(loop), []
    for delay in (0, 0.5):
        call = timers.callLater(delay, came.append, delay)
        call.cancel()
        assert not call.active()
        call.cancel()
    loop.run()
    assert came == []


def test_call_is_inactive_while_it_runs(loop):
    timers, was_active = LoopTimers(loop), []
    calls = []
    calls.append(timers.callLater(0, lambda: was_active.append(calls[0].active())))
    loop.run()
    assert was_active == [False]


def test_repeated_calls_share_one_timer_which_ends_with_the_last_of_them(loop):
    timers, came = LoopTimers(loop), []

    def count():
        came.append("first")
        if came.count("first") == 2:
            second.cancel()  # although it is already due
        elif came.count("first") == 3:
            first.cancel()

    first, second = timers.repeat(1, count), timers.repeat(1, lambda: came.append("second"))
    assert len(loop.coming) == 1
    loop.run()
    assert came == ["first", "second", "first", "first"]
    assert not first.active()
