"""Queries on a server that is not the leader, or steps down while they run."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.consensus.core import Role
from rewinddb.model.errors import NotLeader, ReqlOpIndeterminateError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import QueryContext
from rewinddb.server.cluster.cluster_evaluator import ClusterEvaluator
from rewinddb.server.data.replica import Replica
from tests.server.data.replica_fakes import FakePendingWrites, NoRows, SlowLog


class CountingEvaluator:
    """Counts its calls and runs `during` in each."""

    def __init__(self):
        self.runs = 0
        self.during = lambda: None

    def try_inline(self, body, context):
        return None

    def start(self, body, context):
        self.runs += 1
        self.during()
        return body


class FakeServer:
    """Stands in for the node, the replica and the fiber pool."""

    can_serve = True
    core = catalog_lock = None
    is_paused = False
    current = "fiber"

    def __init__(self):
        self.writers = set()
        self.admission = SimpleNamespace(is_held=False)

    def can_read(self):
        return self.can_serve

    def confirm_leadership(self):
        raise AssertionError("it has the lease")

    def maybe_yield(self):
        pass


class Forwarding:
    """The evaluator of a follower that forwards every query."""

    def start(self, body, context):
        raise NotLeader("forwarded")

    def try_inline(self, body, context):
        return None


@pytest.fixture
def wrapped():
    server, evaluator = FakeServer(), CountingEvaluator()
    return ClusterEvaluator(evaluator, Forwarding(), server, server, server, lambda name: False), server, evaluator


CONTEXT = QueryContext("admin", ("", 0), 0, None)


def test_follower_evaluates_only_outdated_reads(wrapped):
    wrapped, server, evaluator = wrapped
    server.can_serve = False
    with pytest.raises(NotLeader):
        wrapped.start(b'[1,[15,["t"]],{}]', CONTEXT)
    with pytest.raises(NotLeader):
        wrapped.start(b'[1,[16,[[15,["t"]],"outdated"]],{}]', CONTEXT)
    assert evaluator.runs == 0
    assert wrapped.start(b'[1,[15,["t"],{"read_mode":"outdated"}],{}]', CONTEXT)
    assert evaluator.runs == 1


def test_partly_applied_query_is_indeterminate_after_leader_change(wrapped):
    wrapped, server, evaluator = wrapped

    def write_and_lose():
        server.writers.add("fiber")
        raise NotLeader("lost")

    evaluator.during = write_and_lose
    with pytest.raises(ReqlOpIndeterminateError):
        wrapped.start(b"", CONTEXT)
    assert not server.writers, "the fiber may do something else next"


def test_writes_of_an_earlier_query_in_the_fiber_are_ignored(wrapped):
    wrapped, server, evaluator = wrapped
    server.writers.add("fiber")

    def lose():
        raise NotLeader("lost")

    evaluator.during = lose
    with pytest.raises(NotLeader):
        wrapped.start(b"", CONTEXT)


class LeaderWithoutLease:
    """A real replica and real fibers, on a log whose quorum answers when the test says so."""

    def __init__(self):
        self.clock, rows = Clock(), NoRows()
        self.pool = FiberPool(self.clock, self.clock.seconds)
        self.log = log = SlowLog(rows.catalog, self.pool)
        log.has_lease = log.is_paused = False
        log.core = SimpleNamespace(lease_until=0, role=Role.LEADER, has_lease=False)
        self.replica = Replica(log, rows, FakePendingWrites(), self.pool, lambda: 0, require_feature=str)
        inner = SimpleNamespace(start=lambda body, context: body, try_inline=lambda body, context: body)
        self.evaluator = ClusterEvaluator(inner, Forwarding(), log, self.replica, self.pool, lambda name: False)
        self.outcomes = []

    def send(self, body):
        assert self.evaluator.try_inline(body, CONTEXT) is None
        self.pool.run(
            lambda _: self.evaluator.start(body, QueryContext("admin", ("", 0), 0, None, noreply=body == b"first")),
            SimpleNamespace(),
            lambda _, result, error: self.outcomes.append(result or type(error.__cause__)),
        )
        self.clock.advance(0)


@pytest.mark.parametrize("first", [b"first", b'[1,[56,[[15,["t"]],{}]],{}]'], ids=["noreply", "insert"])
def test_queries_wait_for_a_quorum_and_for_earlier_writes(first):
    leader = LeaderWithoutLease()
    leader.send(first)
    leader.log.has_lease = True
    leader.send(b"second")
    assert leader.outcomes == []
    leader.log.reads.pop()(None)
    leader.clock.advance(0)
    assert leader.outcomes == [first, b"second"]
    assert leader.evaluator.try_inline(b"third", CONTEXT) == b"third"


def test_waiting_query_is_forwarded_as_soon_as_the_term_ends():
    leader = LeaderWithoutLease()
    leader.send(b"query")
    leader.log.can_serve = False
    leader.replica.drop()
    leader.clock.advance(0)
    assert leader.outcomes == [NotLeader]


def test_leader_behind_its_followers_delays_only_answers_that_its_catalog_could_outdate():
    leader = LeaderWithoutLease()
    leader.log.core.has_lease = True  # but it still may not read
    assert leader.evaluator.try_inline(b"query", CONTEXT) == b"query"
    leader.replica.catalog_lock.acquire()
    leader.send(b"query")
    leader.send(b"first")
    assert leader.outcomes == [b"first"]
    leader.log.reads.pop()(None)
    assert leader.outcomes == [b"first", b"query"]
