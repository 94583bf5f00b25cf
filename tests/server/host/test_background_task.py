"""Runs of a background task never overlap, and no failure is lost."""

import logging

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock

from rewinddb.model.errors import RewindError
from rewinddb.server.host.background_task import BackgroundTask


def test_start_does_nothing_during_a_run_even_from_within_it():
    task, runs = BackgroundTask("work"), []

    def work():
        runs.append(Deferred())
        task.start(work)
        return runs[-1]

    task.start(work)
    task.start(work)
    assert (len(runs), task.is_running, task.is_due) == (1, True, False)
    runs[0].callback(None)
    task.start(work)
    assert len(runs) == 2


def test_only_a_failure_postpones_the_next_run(caplog):
    clock = Clock()
    task = BackgroundTask("work", retry_s=10, seconds=clock.seconds)
    task.start(succeed, None)
    assert task.is_due
    task.start(fail, RewindError("No vault."))
    clock.advance(9)
    assert not task.is_due
    clock.advance(1)
    assert task.is_due
    assert [(one.levelno, one.exc_info) for one in caplog.records] == [(logging.WARNING, None)]


def test_bug_is_logged_with_its_traceback_at_any_level(caplog):
    task = BackgroundTask("work", level=logging.DEBUG)
    task.start(lambda: 1 / 0)
    assert task.is_due
    assert [(one.levelno, one.exc_info[0]) for one in caplog.records] == [(logging.ERROR, ZeroDivisionError)]


def test_cancelled_run_that_ends_late_does_not_end_the_next_one(caplog):
    task, cleanup = BackgroundTask("work"), Deferred()

    async def work():
        try:
            await Deferred()
        except CancelledError:
            await cleanup
            raise

    task.start(work)
    task.cancel()
    task.start(Deferred)
    cleanup.callback(None)
    assert task.is_running and not caplog.records


def test_run_can_be_cancelled_before_its_first_wait():
    task, cancelled = BackgroundTask("work"), []

    async def work():
        task.cancel()
        await Deferred(cancelled.append)

    task.start(work)
    assert cancelled and task.is_due


def test_block_counts_as_a_run_and_keeps_its_error():
    task = BackgroundTask("work")
    with pytest.raises(OSError), task.running_here():
        assert not task.is_due
        raise OSError
    assert task.is_due
