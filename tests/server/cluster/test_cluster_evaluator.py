"""Queries on a server that is not the leader, or steps down while they run."""

import pytest

from rewinddb.model.errors import NotLeader, ReqlOpIndeterminateError
from rewinddb.reql.context.responses import QueryContext
from rewinddb.server.cluster.cluster_evaluator import ClusterEvaluator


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
    core = None
    is_paused = False
    current = "fiber"

    def __init__(self):
        self.writers = set()
        self.holds = []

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
    return ClusterEvaluator(evaluator, Forwarding(), server, server, server), server, evaluator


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
