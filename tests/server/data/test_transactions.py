"""Atomic queries on the real evaluator, replica and fibers, with a log that applies entries only when told to."""

from random import Random

import pytest
from rethinkdb import r

from rewinddb.model.errors import (
    ReqlCompileError,
    ReqlError,
    ReqlNonExistenceError,
    ReqlOpFailedError,
    ReqlPermissionError,
    ReqlQueryLogicError,
    ReqlResourceLimitError,
    ReqlUserError,
)
from rewinddb.model.log.effect import decode
from rewinddb.model.log.origin import OriginReader
from rewinddb.server.data import read_set
from rewinddb.server.data.transactions import FREE_ATTEMPTS
from tests.stepping_kit import OTHER, PAUSE, Server, T, increment, serial_world

KEYS = 120


def random_row(rng, key):
    return {"id": key, "n": rng.randrange(20), "tags": [rng.randrange(15) for _ in range(rng.randrange(3))]}


def random_read(rng):
    key, n = rng.randrange(KEYS), rng.randrange(20)
    streams = [
        T.between(key, key + 9),
        T.get_all(key, key + 1),
        T.get_all(n, index="n"),
        T.get_all(n, n + 1, index="tags"),
        T.order_by(index=r.desc("n")).limit(rng.choice([1, 70])),
        T.order_by(index=r.desc("id")).limit(2),
        T.distinct(index="tags"),
        T.group(index="n").count().ungroup(),
        r.expr([{"k": n}]).eq_join("k", T, index="n"),
    ]
    values = [T.get(key), T.count(), T.sum("n"), T.between(n, n + 2, index="n").count(), T.min(index="n").default(0)]
    return rng.choice(values + [stream.coerce_to("array") for stream in streams])


def random_row_write(rng):
    key = rng.randrange(KEYS)
    return rng.choice(
        [T.insert(random_row(rng, key), conflict="replace"), T.get(key).delete(), T.get(key).update(increment)]
    )


def random_write(rng):
    key, n = rng.randrange(KEYS), rng.randrange(20)
    return rng.choice(
        [
            random_row_write(rng),
            random_row_write(rng),
            T.between(key, key + rng.choice([3, 80])).delete(),
            T.between(n, n + 15, index="n").update(lambda row: {"n": row["n"] + 3}, return_changes=True),
            T.get_all(n, index="tags").update({"tags": [n + 1, n + 1]}),
            T.insert(T.between(key, KEYS).map(lambda row: row.merge({"id": row["id"] + 7})), conflict="replace"),
            T.get_all(n, index="n").for_each(lambda row: T.get_all(row["n"] + 1, index="n").update(increment)),
        ]
    )


@pytest.mark.parametrize("tracked_bytes", [read_set.MAX_TRACKED_BYTES, 500])
@pytest.mark.parametrize("seed", range(25))
def test_atomic_query_equals_the_plain_query_run_alone_at_its_place_in_the_log(seed, tracked_bytes, monkeypatch):
    monkeypatch.setattr(read_set, "MAX_TRACKED_BYTES", tracked_bytes)
    rng = Random(seed)
    rows = [random_row(rng, key) for key in range(KEYS) if rng.random() < 0.8]
    server, alone = Server(rows), serial_world(rows)
    steps = [rng.choice([random_read, random_write])(rng) for _ in range(rng.choice([1, 2, 4]))]
    query = r.expr([*(part for step in steps for part in (step, PAUSE)), OTHER.get(0).update(increment)])
    for _ in range(3):  # still pending when the query begins
        server.start(random_row_write(rng), durability="soft")

    call = server.start(query, atomic=True)
    while not call.is_done:
        server.step()
        if rng.random() < 0.1:
            server.log.catch_up()
        if rng.random() < 0.1 and server.transactions.running and not server.transactions.reserved_tables:
            server.start(random_row_write(rng))
    server.run_until(lambda: not server.turns.calls)
    server.log.catch_up()

    reader, answers = OriginReader(), []
    for log_index, payload in enumerate(server.log.payloads):
        for part in reader.read(log_index, decode(payload).effects):
            if part.is_atomic:
                answers.append(alone.run(query))
            else:
                alone.apply(*part.effects)
    assert answers == [server.finish(call)]
    assert server.run(T.coerce_to("array")) == alone.run(T)
    assert not server.transactions.running
    assert not server.transactions.reserved_tables


@pytest.mark.parametrize(
    ("read", "write", "conflicts"),
    [
        (T.get(0), T.get(0).update(increment), 1),
        (T.get(0), T.get(1).update(increment), 0),
        (T.get(7), T.insert({"id": 7}), 1),
        (T.count(), T.insert({"id": 7}), 1),
        (T.count(), T.get(1).update(increment), 0),
        (T.between(5, 9).count(), T.insert({"id": 7}), 1),
        (T.between(5, 7).count(), T.insert({"id": 7}), 0),
        (T.get_all(1, index="n").count(), T.get(1).update(increment), 1),
        (T.get_all(0, index="n").count(), T.get(1).update(increment), 1),
        (T.get_all(2, index="n").count(), T.get(1).update(increment), 0),
        (T.get(0), T.index_drop("n"), 1),
        (T.get_all(0, index="n").count(), T.index_rename("tags", "labels"), 1),
        (T.get(0), r.table_create("third"), 0),
    ],
)
def test_only_a_change_of_what_was_read_conflicts(read, write, conflicts):
    server = Server()
    call = server.start_paused(r.expr([read, *[PAUSE] * 9, OTHER.insert({})]))
    server.run(write)
    assert not call.is_done
    server.finish(call)
    assert (server.counters.attempts, server.counters.conflicts, server.counters.aborts) == (
        conflicts + 1,
        conflicts,
        0,
    )
    assert server.run(OTHER.count()) == 2


def test_query_without_a_write_needs_no_attempt():
    server = Server()
    call = server.start(r.expr([T.get(0)["n"], *[PAUSE] * 9, T.get(1)["n"], T.sum("n"), T.count()]), atomic=True)
    server.run_until(lambda: server.data.states.unpinned)
    server.run(r.expr([T.update(increment), T.insert({"id": 2, "n": 5})]))
    assert not call.is_done
    answer = server.finish(call)
    assert (answer[0], *answer[-3:], server.counters.attempts) == (0, 0, 0, 2, 0)


@pytest.mark.parametrize(
    ("failing", "error"),
    [
        (r.error("no"), ReqlUserError),
        (T.insert({"id": 1}), ReqlOpFailedError),
        (T.insert([{"id": 8}, {"id": 8}]), ReqlOpFailedError),
        (T.insert([7]), ReqlQueryLogicError),
        (T.insert({"id": 8, "n": r.maxval}), ReqlQueryLogicError),
        (T.get(1).update(lambda row: r.error("no")), ReqlUserError),
        (T.get(1).update({"id": 5}), ReqlQueryLogicError),
        (T.update(lambda row: {"n": T.get(9)["n"]}).default(None), ReqlNonExistenceError),
        (r.expr([{"k": 3}, {}]).for_each(lambda x: T.insert({"id": x["k"]})).default(None), ReqlNonExistenceError),
        (r.db("rethinkdb").table("users").insert({"id": "x", "password": False}), ReqlQueryLogicError),
        (r.table_create("third"), ReqlCompileError),
        (T.changes(), ReqlCompileError),
        (r.http("http://localhost"), ReqlCompileError),
    ],
)
def test_any_error_aborts_and_keeps_its_class(failing, error):
    server = Server()
    with pytest.raises(ReqlError) as caught:
        server.run(r.expr([OTHER.insert({}), failing]), atomic=True)
    assert (caught.value.response_type, caught.value.error_type) == (error.response_type, error.error_type)
    assert not server.log.payloads
    assert not server.transactions.running


def test_error_late_in_a_stream_aborts():
    server = Server()
    rows = r.range(3000).map(lambda n: r.branch(n < 2999, n, r.error("late")))
    with pytest.raises(ReqlUserError):
        server.run(OTHER.insert({}).do(lambda _: rows), atomic=True, max_batch_rows=10)
    assert not server.log.payloads
    assert server.run(OTHER.insert({}).do(lambda _: r.range(99)), atomic=True, max_batch_rows=10) == list(range(99))


def test_write_hook_and_missing_permission_abort():
    server = Server()
    server.run(T.set_write_hook(lambda context, old, new: r.error("frozen")))
    server.run(r.expr([r.db("rethinkdb").table("users").insert({"id": "bob", "password": False})]))
    server.run(OTHER.grant("bob", {"read": True, "write": True}))
    query = r.expr([OTHER.insert({}), T.insert({})])
    with pytest.raises(ReqlUserError):
        server.run(query, atomic=True)
    with pytest.raises(ReqlPermissionError):
        server.run(query, user="bob", atomic=True)
    assert server.run(OTHER.insert({}), user="bob", atomic=True)["inserted"] == 1
    assert server.run(OTHER.count()) == 2


@pytest.mark.parametrize(
    "options", [{"atomic": 1}, {"atomic": True, "view": "v"}, {"read_mode": "atomic", "at": "-1s"}]
)
def test_invalid_options_are_refused(options):
    with pytest.raises(ReqlCompileError):
        Server().run(T.count(), **options)


@pytest.mark.parametrize(
    ("options", "entries"), [({"atomic": True}, 1), ({"read_mode": "atomic"}, 1), ({"atomic": False}, 3)]
)
def test_entry_holds_the_net_change_and_shows_the_writes(options, entries):
    server = Server()
    server.run(r.expr([T.insert({"id": 5}), OTHER.get(0).update(increment), T.get(5).delete()]), **options)
    assert len(server.log.payloads) == entries
    [part] = OriginReader().read(1, decode(server.log.payloads[0]).effects)
    assert (len(part.effects), part.is_atomic) == (1, entries == 1)
    assert 'r.table("other").get(...).update(' in part.origin.text


def test_functions_may_read_other_rows_and_still_delete_or_skip():
    server = Server()
    query = r.expr(
        [
            T.get(0).update({"n": OTHER.count()})["replaced"],
            T.get(1).replace(lambda row: r.branch(OTHER.is_empty(), row, None))["deleted"],
            T.get(9).update({"n": OTHER.count()})["skipped"],
        ]
    )
    assert server.run(query, atomic=True) == [1, 1, 1]
    assert server.run(T.coerce_to("array")) == [{"id": 0, "n": 1}]


@pytest.mark.parametrize(
    ("limits", "within", "beyond"),
    [
        ({"rows": 2}, r.expr([T.update(increment)] * 3), r.expr([T.update(increment), OTHER.delete()])),
        ({"bytes": 700}, r.expr([T.get(1).update({"s": c * 600}) for c in "abc"]), T.update({"s": "z" * 400})),
    ],
)
def test_size_limits_count_each_row_once(limits, within, beyond):
    server = Server(**limits)
    server.run(within, atomic=True)
    with pytest.raises(ReqlResourceLimitError):
        server.run(beyond, atomic=True)
    assert (len(server.log.payloads), server.counters.aborts) == (1, 1)


def test_deleted_rows_count_towards_the_byte_limit():
    with pytest.raises(ReqlResourceLimitError):
        Server([{"id": 0, "s": "x" * 900}], bytes=700).run(T.delete(), atomic=True)


def test_long_query_commits_beside_constant_writes_and_none_is_lost():
    server = Server()
    call = server.start_paused(r.expr([T.update(increment), *[PAUSE] * 5]))
    writers = []
    while not call.is_done:
        writers.append(server.start(T.get(0).update(increment)))
        server.step()
        server.log.catch_up()
    for writer in (call, *writers):
        server.finish(writer)
    assert (server.counters.conflicts, server.counters.reservations) == (FREE_ATTEMPTS, 1)
    assert server.run(T.get(0)["n"]) == len(writers) + 1


@pytest.mark.slow
def test_time_limit_ends_a_reservation_but_not_the_queries_that_wait_for_it():
    server = Server(time_ms=1000)
    holder = server.reserve_forever()
    waiting = [server.start(T.get(1).update(increment), atomic=atomic) for atomic in (False, True)]
    assert server.run(OTHER.get(0).update(increment))["replaced"] == 1
    assert server.run(T.get(1)["n"], atomic=True) == 0

    server.clock.advance(1.5)
    server.transactions.tick()

    with pytest.raises(ReqlResourceLimitError):
        server.finish(holder)
    assert [server.finish(call)["replaced"] for call in waiting] == [1, 1]
    assert server.run(T.get(1)["n"]) == 2


def test_interrupted_holder_releases_its_tables():
    server = Server()
    holder = server.reserve_forever()
    writer = server.start(T.insert([{}, {}]))
    server.pool.interrupt(holder, "the client left")
    assert server.finish(writer)["inserted"] == 2
    assert not server.transactions.running


@pytest.mark.parametrize("ending", [r.error("no funds"), None])
def test_answer_without_a_write_waits_for_the_writes_that_it_read(ending):
    server = Server()
    server.start(T.get(0).update(increment))
    call = server.start(r.branch(T.get(0)["n"] == 1, ending, T.insert({})), atomic=True)
    server.run_until(lambda: not server.turns.calls, applies=False)
    assert not call.is_done
    server.log.catch_up()
    assert call.is_done


@pytest.mark.parametrize("ending", [T.insert({}), r.error("no funds"), None])
def test_attempt_fails_if_leadership_was_lost_even_though_it_is_back(ending):
    server = Server()
    call = server.start_paused(r.expr([T.get(0), PAUSE, PAUSE, r.branch(T.get(0), ending, T.insert({}))]))
    server.data.drop()
    with pytest.raises(ReqlOpFailedError):
        server.finish(call)
    assert not server.log.payloads


def test_commit_check_sees_the_writes_and_its_reads_are_validated():
    server = Server()

    def at_most_three_rows(attempt, effects):
        count = attempt.count(effects[0][1])
        if server.counters.attempts == 1:
            server.start(T.insert({}))
            attempt.maybe_yield()
            attempt.maybe_yield()
        if count > 3:
            raise ReqlUserError("too many")

    server.transactions.commit_checks.append(at_most_three_rows)
    with pytest.raises(ReqlUserError):
        server.run(T.insert({}), atomic=True)
    assert (server.counters.conflicts, server.run(T.count())) == (1, 3)
