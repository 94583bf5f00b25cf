"""Updates whose function yields, on the real evaluator, replica and fibers."""

from itertools import count
from random import Random

import pytest
from rethinkdb import r

from rewinddb.model.log.effect import PUT_ROW
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.responses import Interrupted
from tests.stepping_kit import Server, T

KEYS = 3


def slowly(value, steps=3):
    """Returns `value` after passing yield points."""
    return r.range(256 * steps).filter(lambda n: n < 0).count().do(lambda _: value)


def append(mark, *, is_long):
    def change(row):
        log = row["log"].append(mark)
        return {"log": slowly(log) if is_long else log}

    return change


@pytest.fixture
def server():
    server = Server([{"id": key, "log": []} for key in range(KEYS)])
    server.world.seconds = count(1).__next__  # so that the second yield point exceeds the time limit
    return server


def start_reserving(server, query):
    call = server.start(query)
    server.run_until(lambda: server.data.reservations.rows)
    return call


@pytest.mark.parametrize("seed", range(20))
def test_concurrent_writes_equal_those_run_one_by_one(server, seed):
    """Each write appends its number. The model is the order of the numbers in each row, which every answer must fit."""
    rng, calls = Random(seed), []
    for mark in range(25):
        keys = rng.sample(range(KEYS), rng.choice([1, 1, 2]))
        rows = T.get(keys[0]) if len(keys) == 1 else T.get_all(*keys)
        change, shows_changes = append(mark, is_long=rng.random() < 0.5), rng.random() < 0.5
        query = rows.update(change, return_changes=True) if shows_changes else rows.update(change)
        options = rng.choice([{}, {}, {"durability": "soft"}, {"atomic": True}])
        calls.append((mark, keys, server.start(query, **options)))
        for _ in range(rng.randrange(8)):
            server.step()
            if rng.random() < 0.3:
                server.log.catch_up()
    results = [(mark, keys, server.finish(call)) for mark, keys, call in calls]

    logs = {row["id"]: row["log"] for row in server.run(T.coerce_to("array"))}
    for key, log in logs.items():
        assert sorted(log) == [mark for mark, keys, _ in results if key in keys]
    for mark, keys, result in results:
        assert (result["replaced"], result["errors"]) == (len(keys), 0)
        for change in result.get("changes", ()):
            log = logs[change["new_val"]["id"]]
            assert (change["old_val"]["log"], change["new_val"]["log"][-1]) == (log[: log.index(mark)], mark)
    assert not server.data.reservations.rows


def test_only_the_writers_of_its_row_wait(server):
    long = start_reserving(server, T.get(0).update(lambda row: {"log": slowly(row["log"].append("long"), 50)}))
    same_row = server.start(T.get(0).update(append("short", is_long=False)))
    assert server.run(T.get(1).update(append("other", is_long=False)))["replaced"] == 1
    assert server.run(T.get(0)["log"]) == []
    assert not long.is_done and not same_row.is_done
    server.finish(same_row)
    assert server.run(T.get(0)["log"]) == ["long", "short"]


@pytest.mark.parametrize("options", [{}, {"atomic": True}])
@pytest.mark.parametrize("rival", [T.get(0), T.between(0, 1)])
def test_hot_row_does_not_starve_it(server, rival, options):
    long, rivals = start_reserving(server, T.get(0).update(append("long", is_long=True))), []
    while not long.is_done:
        assert len(rivals) < 500
        rivals.append(server.start(rival.update(append("short", is_long=False)), **options))
        server.step()
        server.log.catch_up()
    assert [server.finish(call)["replaced"] for call in rivals] == [1] * len(rivals)
    assert server.run(T.get(0)["log"]) == ["long"] + ["short"] * len(rivals)


def test_write_that_ignores_the_reservation_is_not_lost(server):
    long = start_reserving(server, T.get(0).update(append("long", is_long=True)))
    server.step()
    server.world.apply(
        (
            PUT_ROW,
            server.data.catalog.databases["test"].tables["t"].table_id,
            primary_key_bytes(0),
            b'{"id":0,"log":["undo"]}',
        )
    )
    server.finish(long)
    assert server.run(T.get(0)["log"]) == ["undo", "long"]


def test_interrupted_updates_leave_the_row_to_the_next(server):
    endless = T.get(0).update(lambda row: {"log": slowly([], 10**9)})
    first = start_reserving(server, endless)
    second, third = server.start(endless), server.start(T.get(0).update(append("last", is_long=True)))
    for call in (second, first):
        server.pool.interrupt(call, "cancelled")
        with pytest.raises(Interrupted):
            server.finish(call)
    server.finish(third)
    assert (server.run(T.get(0)["log"]), server.data.reservations.rows) == (["last"], {})


def test_long_write_hooks_do_not_share_their_variables(server):
    server.run(T.set_write_hook(lambda _, old, new: slowly(new.merge({"copy": new["id"]}))))
    for call in [server.start(T.get(key).update({"n": key})) for key in range(KEYS)]:
        server.finish(call)
    assert server.run(T.order_by("id").map(lambda row: [row["n"], row["copy"]])) == [[key, key] for key in range(KEYS)]
