"""The single-row write fast path matches the general path, which a no-op optarg selects."""

from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import NotLeader, Overloaded, ReqlError, ReqlOpFailedError
from rewinddb.reql.context.responses import DeferredResponse, QueryContext
from rewinddb.reql.execution import evaluator
from rewinddb.reql.execution.evaluator import MAX_CACHED_QUERY_BYTES
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.terms import writes
from tests.reql.conftest import SmallWorld

IDS = st.one_of(
    st.sampled_from(["a", "b", "c", 1, 2, 2.5, -0.0]),
    st.sampled_from([None, True, [], ["a", 1], [None], {"a": 1}, "x" * 130, "nul\0"]),
)
FIELDS = st.fixed_dictionaries(
    {},
    optional={
        "n": st.integers(-3, 3),
        "s": st.sampled_from(["", "é", "a\0b"]),
        "deep": st.recursive(st.none() | st.booleans() | st.floats(-9, 9), lambda x: st.lists(x) | st.dictionaries(
            st.sampled_from("ab"), x), max_leaves=4),
        "$reql_type$": st.sampled_from(["TIME", "BINARY", "nonsense"]),
    },
)  # fmt: skip
DOCUMENTS = st.one_of(FIELDS, st.builds(lambda fields, key: {**fields, "id": key}, FIELDS, IDS), st.integers(0, 1))
CHANGES: Any = st.one_of(
    DOCUMENTS.map(lambda document: lambda: document),
    st.sampled_from(
        [
            lambda: {"n": r.row["n"] + 1},
            lambda: {"id": r.row["id"], "n": r.row["missing"].default(5)},
            lambda: r.row.merge({"more": r.literal({"a": 1})}),
            lambda: {"deep": r.literal({"b": 2}), "gone": r.literal()},
            lambda: r.row,
            lambda: None,
            lambda: {"low": r.minval},
            lambda: {"at": r.now()},
            lambda: {"random": r.random(2)},
            lambda: r.branch(r.row["n"] > 0, r.error("refused"), {"n": 7}),
            lambda: r.table("t").get("b"),
        ]
    ),
)
WRITES: Any = st.one_of(
    st.builds(lambda document: ("insert", lambda table: table.insert, (lambda: document,)), DOCUMENTS),
    st.builds(lambda key, change: ("update", lambda table: table.get(key).update, (change,)), IDS, CHANGES),
    st.builds(lambda key, change: ("replace", lambda table: table.get(key).replace, (change,)), IDS, CHANGES),
    st.builds(lambda key: ("delete", lambda table: table.get(key).delete, ()), IDS),
)
TABLES = st.sampled_from(["t", "t", "t", "soft", "hooked", "missing"])
USERS = st.sampled_from(["admin", "writer", "writer", "reader", "nobody"])


def new_world() -> SmallWorld:
    made = SmallWorld()
    for name in ("t", "soft", "hooked"):
        made.make_table(name, [{"id": "a", "n": 1}, {"id": 1, "n": 0, "deep": {"a": [1]}}, {"id": 2.5}])
    made.run(r.table("hooked").set_write_hook(lambda context, old, new: new.merge({"hook": 1})))
    made.run(r.table("soft").config().update({"durability": "soft"}))
    made.run(r.db("rethinkdb").table("users").insert({"id": "reader", "password": False}))
    made.run(r.grant("reader", {"read": True}))
    made.run(r.db("rethinkdb").table("users").insert({"id": "writer", "password": False}))
    made.run(r.grant("writer", {"read": True, "write": True}))
    made.run(r.table("soft").grant("writer", {"read": False}))
    return made


def rows(world: SmallWorld) -> Any:
    store = world.machine.store
    return [(store.count(table_id), list(store.scan(table_id))) for table_id in store.catalog.tables]


def outcome(world: SmallWorld, query: Any) -> Any:
    try:
        return world.run(query)
    except ReqlError as error:
        return type(error), error.message, error.path


@pytest.mark.slow
@given(st.lists(st.tuples(WRITES, TABLES, USERS, st.sampled_from([None, "hard", "soft"])), min_size=1, max_size=8))
def test_fast_path_matches_general_path(history: list[Any]) -> None:
    fast, general = new_world(), new_world()
    for (_, term_of, given_), table, user, durability in history:
        optargs = {} if durability is None else {"durability": durability}
        fast.user = general.user = user
        arguments = [make() for make in given_]
        one = outcome(fast, term_of(r.table(table))(*arguments, **optargs))
        other = outcome(general, term_of(r.table(table))(*arguments, return_changes=False, **optargs))
        assert one == other
        assert rows(fast) == rows(general)
    traffic = [
        [(one.traffic(table).read, one.traffic(table).written) for table in one.machine.catalog.tables]
        for one in (fast, general)
    ]
    assert traffic[0] == traffic[1]


def try_inline(world: SmallWorld, query: Any, user: str = "admin", **optargs: Any) -> Any:
    """Returns the query's decoded result if it can run inline, else None."""
    body = ReQLEncoder().encode([1, query, optargs]).encode()
    response = world.evaluator.try_inline(body, world.context(user))
    if not isinstance(response, DeferredResponse):
        return None if response is None else orjson.loads(response)
    outcomes: list[Any] = []
    response.begin(lambda error, value=None: outcomes.append(error))
    assert outcomes == [None]
    return orjson.loads(response.answer.items[0])


@pytest.mark.slow
@given(st.lists(st.tuples(WRITES, TABLES, USERS, st.sampled_from([None, "hard", "soft"])), min_size=1, max_size=8))
def test_inline_write_matches_general_path_or_has_no_effect(history: list[Any]) -> None:
    inline, general = new_world(), new_world()
    for (_, term_of, given_), table, user, durability in history:
        inline.user = general.user = user
        optargs = {} if durability is None else {"durability": durability}
        term = term_of(r.table(table))
        query = term(*[make() for make in given_], **optargs)
        before = rows(inline)
        done = try_inline(inline, query, user)
        expected = outcome(general, query)
        if done is None:
            assert rows(inline) == before
            done = outcome(inline, query)
        assert done == expected
        assert rows(inline) == rows(general)


FILL = "x" * 2 * MAX_CACHED_QUERY_BYTES  # makes a query long, so that it is not cached by its bytes


@pytest.mark.parametrize("fill", ["", FILL])
@pytest.mark.parametrize("options", [{}, {"db": r.db("test")}])
def test_common_writes_run_inline(fill: str, options: dict[str, Any]) -> None:
    world = new_world()
    t, soft = r.table("t"), r.table("soft")

    def writes_to(id: Any) -> list[Any]:
        return [
            t.insert({"id": id, "fill": fill}),
            t.insert({"id": id + 1, "fill": fill}, durability="hard"),
            soft.insert({"id": id, "fill": fill}),
            t.get(id).update({"fill": fill + "y"}),
            t.get(id).update({"n": r.row["fill"] + fill}),
            t.get(id).replace({"id": id, "n": fill}),
            *([t.get(id).delete()] if not fill else []),
        ]

    for query in writes_to(10):
        world.run(query, **options)
    for query in writes_to(20):
        assert try_inline(world, query, **options) == {
            **dict.fromkeys(("deleted", "errors", "inserted", "replaced", "skipped", "unchanged"), 0),
            {56: "inserted", 53: "replaced", 55: "replaced", 54: "deleted"}[query.term_type]: 1,
        }
    made = try_inline(world, t.insert({"fill": fill}), **options)
    assert world.run(t.get(made["generated_keys"][0]))["fill"] == fill


def test_failed_inline_attempt_is_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    world = new_world()
    world.run(r.table("t").insert({"id": 8, "fill": FILL}))
    parsed = []
    monkeypatch.setattr(evaluator, "parse_query", lambda body, *_: parsed.append(body) or parse_query(body))
    body = ReQLEncoder().encode([1, r.table("t").insert({"id": 8, "fill": FILL}), {}]).encode()
    assert world.evaluator.try_inline(body, world.context("admin")) is None  # there is such a row
    context = QueryContext("admin", ("", 0), 1, world.fibers)  # type: ignore[arg-type]
    assert b"Duplicate" in world.evaluator.start(body, context).items[0]  # type: ignore[union-attr]
    assert parsed == [body]
    same = bytes(bytearray(body))
    world.evaluator.start(same, context)
    assert parsed == [body, same]


@pytest.mark.parametrize("error", [NotLeader("it moved"), Overloaded("too much")])
def test_rejected_proposal_fails_the_deferred_response(error: Exception) -> None:
    world = new_world()

    def insert(key: Any) -> Any:
        return r.table("t").insert({"id": key, "fill": FILL})

    def change(key: Any) -> Any:
        return r.table("t").get(key).update({"fill": FILL + "!"})

    for query in (insert(8), insert(7), change(7)):  # only queries of known shapes run inline
        world.run(query)

    def propose(payload: bytes) -> Any:
        raise error

    before = rows(world)
    world.log.propose = propose  # type: ignore[method-assign]
    for query in (insert(9), change(8)):
        body = ReQLEncoder().encode([1, query, {}]).encode()
        deferred = world.evaluator.try_inline(body, world.context("admin"))
        assert isinstance(deferred, DeferredResponse)
        outcomes: list[Any] = []
        deferred.begin(outcomes.append)
        assert outcomes == [error]
        assert rows(world) == before
    with pytest.raises(type(error)):
        world.run(insert(9))


def test_read_only_server_falls_back_to_the_general_path() -> None:
    world = new_world()
    query = r.table("t").insert({"id": 8, "fill": FILL})
    world.run(query)
    world.data.admission.set_refusal("test", "This server is read-only.")
    assert try_inline(world, r.table("t").insert({"id": 9, "fill": FILL})) is None
    with pytest.raises(ReqlOpFailedError, match="read-only"):
        world.run(r.table("t").insert({"id": 9, "fill": FILL}))


@pytest.mark.parametrize("target", [r, r.db("test"), r.table("t")])
def test_inline_write_follows_permission_changes(target: Any) -> None:
    world = new_world()
    t = r.table("t")
    for query in (t.insert({"n": 1}), t.get("a").update({"n": r.row["n"] + 1})):
        world.run(query)
        for denied in ("read", "write"):
            world.run(target.grant("writer", {"read": True, "write": True}))
            assert try_inline(world, query, "writer") is not None
            world.run(target.grant("writer", {denied: False}))
            before = rows(world)
            assert try_inline(world, query, "writer") is None
            assert rows(world) == before


def test_write_that_would_be_rejected_does_not_run_inline() -> None:
    world = new_world()
    query = r.table("t").insert({"fill": FILL})
    world.run(query)
    assert try_inline(world, query, "jane") is None
    world.data.admission.set_refusal("test", "read only")
    assert try_inline(world, query) is None
    world.data.admission.set_refusal("test", "")
    world.log.can_serve = False
    assert try_inline(world, query) is None


def test_common_writes_bypass_the_general_path(monkeypatch: pytest.MonkeyPatch) -> None:
    world = new_world()

    def fail(*_: Any) -> Any:
        raise AssertionError("general path")

    monkeypatch.setattr(writes, "writer_for", fail)
    t = r.table("t")
    assert world.run(t.insert({"id": 7, "tags": ["a"]}))["inserted"] == 1
    assert world.run(t.insert({"n": 7}, durability="hard"))["generated_keys"]
    assert world.run(t.get("a").update({"n": r.row["n"] + 1}))["replaced"] == 1
    assert world.run(t.get("a").update({"s": "x"}, durability="soft"))["replaced"] == 1
    assert world.run(t.get("a").replace({"id": "a", "n": 9}))["replaced"] == 1
    assert world.run(t.get("a").delete())["deleted"] == 1
    with pytest.raises(AssertionError, match="general path"):
        world.run(t.insert({"id": 7}))
