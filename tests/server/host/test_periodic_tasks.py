"""Error handling of periodic tasks."""

import errno
import logging

from twisted.internet.task import Clock, LoopingCall

from rewinddb.server.host.periodic_tasks import PeriodicTasks


def test_failing_task_is_retried_and_does_not_block_others(caplog):
    clock, called, failing = Clock(), [], [True]

    def fails():
        called.append("first")
        if failing[0]:
            raise OSError("the folder is gone")

    calls = LoopingCall(PeriodicTasks(fails, lambda: called.append("second")))
    calls.clock = clock
    calls.start(1.0, now=False)
    with caplog.at_level(logging.ERROR):
        clock.pump([1, 1, 1])
    assert called == ["first", "second"] * 3
    assert caplog.text.count("Traceback") == 1  # a repeated failure is logged once
    failing[0] = False
    clock.advance(1)
    failing[0] = True
    with caplog.at_level(logging.ERROR):
        clock.advance(1)
    assert caplog.text.count("Traceback") == 2


def test_full_disk_is_a_warning(caplog):
    def fails():
        raise OSError(errno.ENOSPC, "No space left on device")

    PeriodicTasks(fails)()
    assert [(record.levelname, record.exc_info) for record in caplog.records] == [("WARNING", None)]
