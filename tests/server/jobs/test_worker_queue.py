"""Queries wait for a worker, by user."""

from collections import Counter

from twisted.internet.defer import CancelledError, Deferred, succeed

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.server.jobs.worker_queue import WorkerQueue


class Bench:
    def __init__(self):
        self.queue, self.running, self.outcomes = WorkerQueue(), [], []

    def request(self, user):
        def work():
            self.running.append((user, Deferred()))
            return self.running[-1][1]

        return self.queue.run(user, work).addBoth(self.outcomes.append)

    def users(self):
        return Counter(user for user, work in self.running if not work.called)


def test_burst_leaves_slots_for_other_users_and_admin():
    bench = Bench()
    for user in ["ann"] * 50 + ["bob"] * 50 + ["admin"] * 50:
        bench.request(user)
    assert bench.users() == {"ann": 4, "bob": 1, "admin": 1}
    for _, work in bench.running:  # the list grows meanwhile
        assert bench.users().total() <= 6
        work.callback("done")
    assert bench.outcomes == ["done"] * 150
    assert Counter(user for user, _ in bench.running[:60]).keys() == {"ann", "bob", "admin"}


def test_cancelled_requests_free_their_slots_and_do_not_start():
    bench = Bench()
    requests = [bench.request("ann") for _ in range(10)]
    for request in reversed(requests):
        request.cancel()
    assert [failure.type for failure in bench.outcomes] == [CancelledError] * 10
    assert (len(bench.running), bench.users()) == (4, {})
    for _ in range(5):
        bench.request("ann")
    assert bench.users() == {"ann": 4}


def test_queue_has_a_limit_for_each_user():
    bench, answers = Bench(), []
    for _ in range(4):
        bench.request("ann")
    for _ in range(7996):
        bench.queue.run("ann", lambda: succeed(1)).addBoth(answers.append)
    bench.request("ann")
    bench.request("bob")
    assert [failure.type for failure in bench.outcomes] == [ReqlResourceLimitError]
    bench.running[0][1].callback(None)
    assert answers == [1] * 7996
