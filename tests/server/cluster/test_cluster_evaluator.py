"""Queries on a server that may not lead, or loses the lead while they run."""

import pytest

from rewinddb.model.errors import NotLeader, ReqlOpIndeterminateError
from rewinddb.reql.responses import QueryContext
from rewinddb.server.cluster.cluster_evaluator import ClusterEvaluator


class Evaluator:
    """An evaluator that counts, and fails as it is told."""

    def __init__(self):
        self.runs = 0
        self.during = lambda: None

    def try_inline(self, body, context):
        return None

    def start(self, body, context):
        self.runs += 1
        self.during()
        return body


class Here:
    """The rest of a server: whether it leads, who has written, which fiber runs."""

    can_serve = True
    current = "fiber"

    def __init__(self):
        self.writers = set()

    def maybe_yield(self):
        pass


@pytest.fixture
def gate():
    here, evaluator = Here(), Evaluator()
    return ClusterEvaluator(evaluator, here, here, here), here, evaluator


CONTEXT = QueryContext("admin", ("", 0), 0, None)


def test_a_server_that_does_not_lead_looks_at_nothing_unless_it_may_be_outdated(gate):
    gate, here, evaluator = gate
    here.can_serve = False
    with pytest.raises(NotLeader):
        gate.start(b'[1,[15,["t"]],{}]', CONTEXT)
    with pytest.raises(NotLeader):
        gate.start(b'[1,[16,[[15,["t"]],"outdated"]],{}]', CONTEXT)
    assert evaluator.runs == 0
    assert gate.start(b'[1,[15,["t"],{"read_mode":"outdated"}],{}]', CONTEXT)
    assert evaluator.runs == 1


def test_a_query_that_wrote_and_lost_the_lead_is_not_run_again(gate):
    gate, here, evaluator = gate

    def write_and_lose():
        here.writers.add("fiber")
        raise NotLeader("lost")

    evaluator.during = write_and_lose
    with pytest.raises(ReqlOpIndeterminateError):
        gate.start(b"", CONTEXT)
    assert not here.writers, "the fiber may do something else next"


def test_what_an_earlier_query_of_the_same_fiber_wrote_does_not_count(gate):
    gate, here, evaluator = gate
    here.writers.add("fiber")

    def lose():
        raise NotLeader("lost")

    evaluator.during = lose
    with pytest.raises(NotLeader):
        gate.start(b"", CONTEXT)
