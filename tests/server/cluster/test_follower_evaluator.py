"""Which queries a follower runs itself, and that it runs them only after the leader's confirmation."""

from types import SimpleNamespace

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet.task import Clock

from rewinddb.model.errors import NotLeader, ReqlNonExistenceError, ReqlPermissionError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.reql.context.responses import ATOM
from rewinddb.server.cluster.follower_evaluator import FollowerEvaluator
from tests.reql.conftest import SmallWorld

T = r.table("t")


class Follower:
    """A follower whose confirmations call `catch_up`, and are recorded by whether they need a quorum."""

    def __init__(self):
        self.world = world = SmallWorld()
        world.make_table("t", [{"id": n, "a": n % 2} for n in range(4)])
        world.run(T.index_create("a"))
        world.run(T.index_wait())
        self.confirmations = []
        self.catch_up = lambda: None
        self.evaluator = FollowerEvaluator(world, world.machine.store, self, None, world.fibers)

    def can_confirm(self):
        return True

    def confirm(self, done, needs_quorum=False):
        self.confirmations.append(needs_quorum)
        self.catch_up()
        done(None)

    def run(self, query, user="admin", **optargs):
        response = self.evaluator.start(ReQLEncoder().encode([1, query, optargs]).encode(), self.world.context(user))
        values = [orjson.loads(item) for item in response.items]
        return values[0] if response.kind == ATOM else values


@pytest.fixture
def follower():
    return Follower()


@pytest.mark.parametrize(
    "query",
    [T.get(1), T.get(9), T.get(1)["a"], T, T.count(), T.get_all(1, index="a"), T.eq_join("a", T).zip()],
    ids=str,
)
def test_read_has_the_leaders_result(follower, query):
    assert follower.run(query) == follower.run(query) == follower.world.run(query)
    assert follower.confirmations == [False, False]


class Client(QueryEntryPoint):
    """Starts queries as a connection does, and counts those that need a fiber."""

    def __init__(self, follower):
        super().__init__(follower.evaluator, FiberPool(Clock()))
        self.follower = follower
        self.fiber_count = 0

    def run(self, query):
        """Returns the result, or the class of the error."""
        self.start(1, ReQLEncoder().encode([1, query, {}]).encode(), self.follower.world.context("admin"))
        return self.outcome

    def _adopt(self, token, body, context):
        return SimpleNamespace(body=body, context=context, fiber=None)

    def _evaluate(self, query):
        self.fiber_count += 1
        return self.follower.evaluator.start(query.body, query.context)

    def _answered(self, query, answer, error):
        self.outcome = type(error) if answer is None else orjson.loads(answer.items[0])


@pytest.mark.parametrize("query", [T.get(1), T.get(1)["a"], T.get_all(1, index="a").count()], ids=str)
def test_compiled_short_read_runs_after_the_confirmation_without_a_fiber(follower, query):
    client = Client(follower)
    before = client.run(query)
    follower.catch_up = lambda: follower.world.run(T.get(1).update({"a": 7}))
    assert client.run(query) == follower.world.run(query) != before
    assert client.fiber_count == 1


def test_short_read_that_fails_gets_its_error_from_a_fiber(follower):
    client = Client(follower)
    assert client.run(T.get(1)["a"]) == 1
    assert issubclass(client.run(T.get(9)["a"]), ReqlNonExistenceError)


def test_names_are_resolved_after_the_confirmation(follower):
    follower.catch_up = lambda: follower.world.make_table("new", [{"id": 1}])
    assert follower.run(r.table("new").get(1)) == {"id": 1}


def test_permission_revoked_before_the_confirmation_counts(follower):
    follower.world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    follower.world.run(T.grant("ann", {"read": True}))
    assert follower.run(T.get(1), "ann")["id"] == 1
    follower.catch_up = lambda: follower.world.run(T.grant("ann", {"read": False}))
    with pytest.raises(ReqlPermissionError):
        follower.run(T.get(1), "ann")


def test_majority_read_needs_a_quorum(follower):
    follower.run(r.table("t", read_mode="majority").get(1))
    follower.run(T.get(1), read_mode="majority")
    assert follower.confirmations == [False, True, False, True]


@pytest.mark.parametrize(
    ("query", "optargs"),
    [
        (T.insert({}), {}),
        (T.get(1).do(lambda row: T.get(2).delete()), {}),
        (T.count().changes(live=True), {}),
        (r.db("rethinkdb").table("jobs").changes(), {}),
        (T.index_status(), {}),
        (T.filter(r.row["a"] < r.now()), {}),
        (r.expr(1), {}),
        (r.db("rethinkdb").table("jobs"), {}),
        (r.table("jobs"), {"db": r.db("rethinkdb")}),
        (T, {"at": "1m ago"}),
        (T, {"view": "v"}),
    ],
    ids=str,
)
def test_other_queries_are_forwarded_without_a_confirmation(follower, query, optargs):
    with pytest.raises(NotLeader):
        follower.run(query, **optargs)
    assert follower.confirmations == []


def test_computed_system_database_is_forwarded(follower):
    with pytest.raises(NotLeader):
        follower.run(r.db(r.expr("rethink") + "db").table("jobs"))


def test_index_that_is_not_ready_here_is_forwarded(follower):
    follower.world.run(T.index_create("b", r.row["a"]))
    with pytest.raises(NotLeader):
        follower.run(T.get_all(1, index="b"))
