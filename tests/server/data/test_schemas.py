"""While a table has a schema, every row matches it, however writes and changes of the schema interleave."""

import json
import random

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlPermissionError
from rewinddb.reql.context.row_check import ConstraintViolation
from tests.server.data.kit import put, put_all, put_packed, start, table_id
from tests.stepping_kit import Server

T = r.table("t")


def at_most(limit):
    return T.config().update({"schema": {"properties": {"n": {"maximum": limit}}}})


def limit_of(server):
    text = server.data.catalog.tables[table_id(server)].options.get("schema")
    return text and json.loads(text)["properties"]["n"]["maximum"]


@pytest.mark.parametrize("seed", range(20))
def test_every_applied_state_matches_its_schema(seed):
    rng, server, outcomes = random.Random(seed), Server([{"id": key, "n": 0} for key in range(4)]), set()
    for _ in range(40):
        server.run(
            r.expr(
                [
                    T.config().update({"schema": rng.choice([None, {"properties": {"n": {"maximum": 9}}}])}),
                    T.update({"n": 0}),
                ]
            )
        )
        write = rng.choice([T.get(0), T.get(3), T]).update({"n": 5}, durability=rng.choice(["soft", "hard"]))
        queries = [(at_most(3), {}), (write, {"atomic": rng.random() < 0.5}), (at_most(7), {})][: rng.choice([2, 2, 3])]
        calls = []
        for query, options in rng.sample(queries, len(queries)):
            calls.append(server.start(query, **options))
            for _ in range(rng.randrange(14)):
                rng.choice([server.step] * 6 + [server.log.catch_up])()
            if rng.random() < 0.1:
                server.pool.interrupt(calls[-1], "the client has left")
        server.run_until(lambda: all(call.is_done for call in calls))  # noqa: B023
        server.log.catch_up()
        highest, limit = server.run(T.max("n")["n"]), limit_of(server)
        assert limit is None or highest <= limit
        outcomes.add((highest, limit == 3))
    assert outcomes >= {(5, False), (0, True)}


@pytest.mark.parametrize("write", [put, put_all, put_packed])
def test_every_writer_is_checked(write):
    server = Server([])
    server.run(at_most(-1))
    with pytest.raises(ConstraintViolation, match=r"^Schema violation"):
        server.finish(start(server, lambda: write(server.data, table_id(server))))
    assert server.run(T.count()) == 0


def test_failed_change_names_five_keys_and_changes_nothing():
    server = Server([{"id": key, "n": key} for key in range(10)])
    before = server.run(T.config())
    result = server.run(T.config().update({"name": "renamed", "schema": {"properties": {"n": {"maximum": 1}}}}))
    assert [line[0] for line in result["first_error"].splitlines()[1:]] == list("23456")
    assert server.run(T.config()) == before


def test_schema_is_not_set_after_a_change_of_leader():
    server = Server()
    call = server.start(at_most(3))
    server.run_until(lambda: server.world.machine.store.open_views)
    server.data.drop()
    assert "leader changed" in server.finish(call)["first_error"]
    assert limit_of(server) is None


def test_results_of_setting_repeating_changing_and_removing():
    server = Server()
    results = map(server.run, [at_most(3), at_most(3), at_most(4), T.config().update({"schema": None})])
    removed = ["Table `test.t` no longer has its schema."]
    assert [(one["replaced"], one.get("warnings")) for one in results] == [
        (1, None),
        (0, None),
        (1, None),
        (1, removed),
    ]
    assert server.run(T.config().pluck("schema", "lost_constraints")) == {}


def test_refused_row_does_not_claim_its_unique_key():
    server = Server([])
    server.world.pause = lambda env, seconds: (server.world.machine.build_step(0), env.fibers.maybe_yield())
    server.run(r.expr([T.index_create("u", unique=True), at_most(3)]))
    server.run(T.insert([{"id": key, "n": n, "u": 1} for key, n in enumerate([4, 3, 2])]))
    assert server.run(T["id"]) == [1]


def test_setting_needs_the_read_permission():
    server = Server()
    server.run(r.db("rethinkdb").table("users").insert({"id": "anna", "password": False}))
    server.run(
        r.expr([r.db("rethinkdb").grant("anna", {"read": True, "write": True}), T.grant("anna", {"config": True})])
    )
    with pytest.raises(ReqlPermissionError, match="`read`"):
        server.finish(server.start(at_most(3), user="anna"))
    server.run(T.grant("anna", {"read": True}))
    assert server.finish(server.start(at_most(3), user="anna"))["replaced"] == 1
