"""Which writes return a deferred response, and which wait in their fiber."""

import pytest
from rethinkdb import r

from rewinddb.reql.context.responses import DeferredResponse


@pytest.fixture
def is_deferred(world, table):
    """is_deferred(query, **optargs) -> whether its response is deferred. Also checks that the write completes."""
    table("t", [{"id": 1, "n": 1}, {"id": 2, "n": 2}])
    table("u", [{"id": 1}])
    waited = []
    wait_for = world.fibers.wait_for
    world.fibers.wait_for = lambda begin, timeout_s=None: waited.append(begin) or wait_for(begin)

    def start(query, **optargs):
        waited.clear()
        answer = world.start(query, accepts_deferred=True, **optargs)
        if type(answer) is DeferredResponse:
            assert waited == []
            outcomes = []
            answer.begin(lambda error, value=None: outcomes.append(error))
            assert outcomes == [None]
        return type(answer) is DeferredResponse

    return start


T, U = r.table("t"), r.table("u")


@pytest.mark.parametrize(
    "query",
    [
        T.insert({"id": 3}),
        T.insert({"id": 1, "n": 5}, conflict="update"),
        T.get(1).update({"n": 2}),
        T.get(1).update({"n": r.row["n"] + 1}, return_changes=True),
        T.get(1).replace({"id": 1}),
        T.get(1).delete(),
        T.insert(U.get(1).merge({"id": 9})),
        T.update({"n": 5}),
    ],
)
def test_last_write_is_deferred(is_deferred, query):
    assert is_deferred(query)


@pytest.mark.parametrize(
    "query",
    [
        T.get(1),
        T.insert(r.range(10, 600).map({"id": r.row})),  # a failure of its last entry has to be indeterminate
        T.get(1).update({"n": 2})["replaced"],
        r.table(r.do(U.insert({"id": 7}), "t")).insert({"id": 5}),
        r.table(r.do(U.get(1).delete(), "t")).get(1).update({"n": 7}),
        r.expr([3, 4]).for_each(lambda id: T.insert({"id": id})),
        T.get(1).update({"n": 1}),  # nothing changes
        T.insert({"id": 6}, durability="soft"),
        r.do(T.insert({"id": 8}), lambda done: T.get(8)),
    ],
)
def test_other_queries_wait_in_their_fiber(is_deferred, query):
    assert not is_deferred(query)


def test_profiled_write_is_not_deferred(is_deferred):
    assert not is_deferred(T.get(1).update({"n": 2}), profile=True)


def test_response_is_deferred_only_if_the_context_accepts_it(world, table):
    table("t", [])
    assert type(world.start(T.insert({"id": 1}))) is not DeferredResponse
