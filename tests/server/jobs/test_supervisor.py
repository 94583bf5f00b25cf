"""The supervisor delays restarts after failures and ignores workers that it has replaced."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from rewinddb.model.backoff import Backoff
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.supervisor import Supervisor


class Supervised:
    """A supervisor with a fake launcher. As with a real one, a killed worker exits later."""

    def __init__(self):
        self.now_s = 0.0
        self.workers, self.events, self.failures = [], [], []
        self.supervisor = Supervisor(
            self, Backoff(1, 4), on_event=self.events.append, on_failure=lambda *args: self.failures.append(args)
        )

    def seconds(self):
        return self.now_s

    def start(self, request, on_event):
        received = []
        worker = SimpleNamespace(done=Deferred(), emit=on_event, received=received, last_output_s=self.now_s)
        worker.send = worker.kill = received.append
        self.workers.append(worker)
        return worker

    def crash(self, reason="crashed"):
        """Starts a worker that fails, and returns the delay until the next is due."""
        self.supervisor.start(None)
        self.workers[-1].done.errback(WorkerFailed(reason))
        failed_s = self.now_s
        while not self.supervisor.is_due:
            self.now_s += 1
        return self.now_s - failed_s


@pytest.fixture
def supervised():
    return Supervised()


def test_delay_doubles_until_the_worker_is_healthy(supervised):
    assert [supervised.crash(reason) for reason in "aabb"] == [1, 2, 4, 4]
    assert supervised.failures == [("a", True), ("a", False), ("b", True), ("b", False)]
    assert supervised.supervisor.failure == "b"
    supervised.supervisor.mark_healthy()
    assert (supervised.supervisor.failure, supervised.crash()) == ("", 1)


def test_stopped_worker_is_ignored_and_causes_no_delay(supervised):
    supervisor = supervised.supervisor
    supervisor.start(None)
    supervisor.send("first")
    supervisor.stop("changed")
    supervisor.send("lost")
    assert supervisor.is_due
    supervisor.start(None)
    old, new = supervised.workers
    old.emit("stale")
    old.done.errback(WorkerFailed("changed"))
    new.emit("fresh")
    assert (old.received, supervised.events, supervised.failures) == (["first", "changed"], ["fresh"], [])
    assert supervisor.is_running and not supervisor.is_due


def test_fail_counts_once_and_reset_cancels_the_delay(supervised):
    supervisor = supervised.supervisor
    supervisor.start(None)
    supervised.now_s += 30
    assert supervisor.silent_s == 30
    supervisor.fail("silent")
    supervised.workers[0].done.errback(WorkerFailed("silent"))
    assert supervised.failures == [("silent", True)] and not supervisor.is_due
    supervisor.reset("reconfigured")
    assert supervisor.is_due and not supervisor.failure


def test_normal_exit_is_a_failure(supervised):
    supervised.supervisor.start(None)
    supervised.workers[0].done.callback(None)
    assert len(supervised.failures) == 1 and not supervised.supervisor.is_due
