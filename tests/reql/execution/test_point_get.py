"""The point get fast path matches the general path or falls back; it never raises or waits."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import Corrupt, ReqlError
from tests.reql.conftest import SmallWorld

KEYS = st.one_of(
    st.sampled_from(["a", "b", 1, 2.5, -0.0, 2**60]),
    st.sampled_from([None, True, [], ["a", 1], {"a": 1}, "x" * 130, "nul\0", r.minval, r.now(), r.expr("a")]),
)
GETS: Any = st.one_of(
    st.builds(lambda name, key: r.table(name).get(key), st.sampled_from(["t", "u", "missing"]), KEYS),
    st.builds(lambda name, key: r.db(name).table("t").get(key), st.sampled_from(["test", "rethinkdb", "no"]), KEYS),
    st.sampled_from(
        [
            r.db("rethinkdb").table("table_config").get("x"),
            r.table("t", read_mode="outdated").get("a"),
            r.table("t", identifier_format="uuid").get("a"),
            r.table(r.expr("t")).get("a"),
            r.table("t").get("a")["n"],
            r.table("t").get("a").update({"n": 1})["replaced"],
            r.table("t").get_all("a"),
            r.table("t").get(r.args(["a"])),
            r.expr(1),
        ]
    ),
)
OPTIONS: Any = st.sampled_from(
    [
        {},
        {},
        {},
        {"db": r.db("test")},
        {"db": r.db("no")},
        {"db": 1},
        {"array_limit": 0},
        {"view": "x"},
        {"nonsense": 1},
    ]
)
EVENTS: Any = st.sampled_from(
    [
        r.table("t").insert({"id": "b", "n": 5}, conflict="replace"),
        r.table("t").get("a").delete(),
        r.table_drop("t"),
        r.table_create("t"),
        r.table("t").config().update({"name": "u"}),
        r.table_create("u"),
        r.db_drop("test"),
        r.db_create("test"),
        *(
            grant("ann", {"read": is_allowed})
            for grant in (r.grant, r.db("test").grant, r.table("t").grant)
            for is_allowed in (True, False, None)
        ),
        r.db("rethinkdb").table("users").get("ann").delete(),
        r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}),
    ]
)
USERS = st.sampled_from(["admin", "ann"])


def body_of(query: Any, options: dict[str, Any]) -> bytes:
    return str(ReQLEncoder().encode([1, query, options])).encode()


def new_world() -> SmallWorld:
    world = SmallWorld()
    world.make_table("t", [{"id": "a", "n": 1}, {"id": 1}, {"id": 2.5, "deep": {"x": [1]}}, {"id": 0}])
    world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    world.run(r.grant("ann", {"read": True}))
    return world


def outcome(world: SmallWorld, query: Any, options: dict[str, Any]) -> Any:
    try:
        answer = world.start(query, **options)
    except ReqlError as error:
        return type(error)
    return answer.kind, answer.items


@pytest.mark.slow
@given(st.lists(st.one_of(st.tuples(GETS, OPTIONS, USERS), EVENTS), max_size=12))
def test_fast_path_matches_general_path(steps: list[Any]) -> None:
    world = new_world()
    for step in steps:
        if not isinstance(step, tuple):
            world.user = "admin"
            outcome(world, step, {})
            continue
        query, options, world.user = step
        inline_results = [world.evaluator.try_inline(body_of(query, options), world.context(world.user))]
        expected = outcome(world, query, options)
        inline_results.append(world.evaluator.try_inline(body_of(query, options), world.context(world.user)))
        for text in inline_results:
            assert text is None or expected == ("atom", [text])


@pytest.mark.parametrize("options", [{}, {"db": r.db("test")}])
def test_driver_queries_take_the_fast_path(options: dict[str, Any]) -> None:
    world = new_world()
    world.start(r.table("t").get("zzz"), **options)
    table = world.data.catalog.databases["test"].tables["t"]
    traffic = world.traffic(table.table_id)
    read = traffic.read
    for _ in range(2):
        for key, text in [("a", b'{"id":"a","n":1}'), (1, b'{"id":1}'), ("no", b"null"), (0.0, b'{"id":0}')]:
            assert world.evaluator.try_inline(body_of(r.table("t").get(key), options), world.context("admin")) == text
    assert traffic.read == read + 8
    world.run(r.table("t").get("a").update({"n": 2}))
    assert (
        world.evaluator.try_inline(body_of(r.table("t").get("a"), options), world.context("admin"))
        == b'{"id":"a","n":2}'
    )
    world.run(r.table_drop("t"))
    world.make_table("t", [{"id": "a", "n": 9}])
    assert (
        world.evaluator.try_inline(body_of(r.table("t").get("a"), options), world.context("admin"))
        == b'{"id":"a","n":9}'
    )


def ready() -> tuple[SmallWorld, bytes]:
    """Returns a world, and a query that it answers inline."""
    world, query = new_world(), r.table("t").get("a")
    world.start(query)
    assert world.evaluator.try_inline(body_of(query, {}), world.context("admin")) is not None
    return world, body_of(query, {})


@pytest.mark.parametrize("target", [r, r.db("test"), r.table("t")])
def test_fast_path_follows_permission_changes(target: Any) -> None:
    world, body = ready()
    assert world.evaluator.try_inline(body, world.context("jane")) is None
    for _ in range(2):
        world.run(target.grant("ann", {"read": True}))
        assert world.evaluator.try_inline(body, world.context("ann")) == b'{"id":"a","n":1}'
        world.run(target.grant("ann", {"read": False}))
        assert world.evaluator.try_inline(body, world.context("admin")) == b'{"id":"a","n":1}'
        assert world.evaluator.try_inline(body, world.context("ann")) is None


def test_recreated_table_does_not_inherit_grants() -> None:
    world, body = ready()
    world.run(r.grant("ann", {"read": None}))
    world.run(r.table("t").grant("ann", {"read": True}))
    assert world.evaluator.try_inline(body, world.context("ann")) == b'{"id":"a","n":1}'
    world.run(r.table_drop("t"))
    world.make_table("t", [{"id": "a", "n": 2}])
    assert world.evaluator.try_inline(body, world.context("ann")) is None
    assert world.evaluator.try_inline(body, world.context("admin")) == b'{"id":"a","n":2}'


def test_follower_falls_back() -> None:
    world, body = ready()
    world.log.can_serve = False
    assert world.evaluator.try_inline(body, world.context("admin")) is None


def test_leader_without_a_lease_falls_back() -> None:
    world, body = ready()
    world.log.has_lease = False
    assert world.evaluator.try_inline(body, world.context("admin")) is None
    world.log.has_lease = True
    assert world.evaluator.try_inline(body, world.context("admin")) is not None


def test_unapplied_soft_write_falls_back() -> None:
    world, body = ready()
    world.data.leadership.newest_soft = (world.log.applied_index + 1, 1)
    assert world.evaluator.try_inline(body, world.context("admin")) is None


def test_read_error_falls_back(monkeypatch: pytest.MonkeyPatch) -> None:
    world, body = ready()

    def get(table_id: int, key: bytes) -> bytes:
        raise Corrupt("the disk is broken")

    monkeypatch.setattr(world.data, "get", get)
    assert world.evaluator.try_inline(body, world.context("admin")) is None
