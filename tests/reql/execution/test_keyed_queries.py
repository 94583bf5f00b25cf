"""A query with an idempotency key runs once, and its repeats say what became of it."""

import re

import pytest
from rethinkdb import r

from rewinddb.model.errors import ErrorCode, ReqlCompileError, ReqlError, ReqlUserError
from rewinddb.model.log.effect import receipts_in
from rewinddb.model.log.receipts import LIFETIME_S, MAX_RESULT_BYTES
from rewinddb.server.data.receipt_cleanup import INTERVAL_TICKS, ReceiptExpiry
from rewinddb.storage.engine import scan
from rewinddb.storage.receipts import RECEIPT_RANGE
from tests.stepping_kit import OTHER, PAUSE, Server, T, increment

ADD = T.get(0).update(increment)
ONE_ENTRY = {
    "update": lambda: T.get(0).update(increment),
    "changes": lambda: T.get(0).update(increment, return_changes=True)["changes"][0]["new_val"],
    "generated key": lambda: T.insert({"n": 1}),
    "several rows": lambda: T.insert([{"n": 1}, {"n": 2}]),
    "selection": lambda: T.update(increment),
    "delete": lambda: T.get(0).delete(),
    "branch": lambda: r.branch(T.get(0)["n"] < 1, T.get(0).update(increment), r.error("no funds")),
    "do": lambda: T.get(0).update(increment).do(lambda result: [result["replaced"], r.now()]),
}
SEVERAL_ENTRIES = {
    "array": lambda: r.expr([T.get(0).update(increment), OTHER.insert({})]),
    "read after": lambda: T.get(0).update(increment).do(lambda _: T.get(0)),
    "for_each": lambda: r.range(3).for_each(lambda n: T.insert({"n": n})),
    "stream": lambda: T.get(0).update(increment).do(lambda _: T.map(lambda row: row["n"])),
}


@pytest.fixture
def server():
    server = Server()
    server.clock.advance(1_000_000)
    return server


def error_of(server, query, **options):
    with pytest.raises(ReqlError) as raised:
        server.run(query, **options)
    return raised.value


def stored_keys(server):
    return list(scan(server.world.machine.engine, *RECEIPT_RANGE))


def sweep(server):
    expiry = ReceiptExpiry(server.data, server.world.machine, server.pool, lambda: int(server.clock.seconds() * 1000))
    for _ in range(INTERVAL_TICKS):
        expiry.tick()
    server.run_until(lambda: not server.turns.calls and server.log.last_index == server.log.applied_index)
    server.run(PAUSE)


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("name", [*ONE_ENTRY, *SEVERAL_ENTRIES])
def test_repeat_returns_the_first_result_and_writes_nothing(server, name, atomic):
    build = (ONE_ENTRY | SEVERAL_ENTRIES)[name]  # each call numbers the variables anew
    first = server.run(build(), idempotency_key="k", atomic=atomic)
    entries = len(server.log.payloads)
    assert (entries == 1) == (atomic or name in ONE_ENTRY)
    assert server.run(build(), idempotency_key="k", atomic=atomic, tags={"attempt": "2"}) == first
    assert len(server.log.payloads) == entries


@pytest.mark.parametrize("name", [*ONE_ENTRY, *SEVERAL_ENTRIES])
def test_key_does_not_change_the_result(name):
    def result_and_rows(**options):
        server = Server()
        found = server.run((ONE_ENTRY | SEVERAL_ENTRIES)[name](), **options), server.run(T)
        return re.sub(r"[-0-9]{36}", "a generated key", str(found))

    assert result_and_rows(idempotency_key="k") == result_and_rows()


def test_repeats_wait_for_the_first_run(server):
    query = r.expr([ADD, PAUSE, ADD])
    calls = [server.start(query, idempotency_key="k") for _ in range(3)]
    assert [server.finish(call) for call in calls] == [calls[0].value] * 3
    assert server.run(T.get(0)["n"]) == 2


def test_repeat_runs_if_the_first_run_wrote_nothing(server):
    query = r.branch(T.get(1)["n"] > 0, ADD, r.error("no funds"))
    assert error_of(server, query, idempotency_key="k").written is False
    assert server.run(T.get(7).delete(), idempotency_key="other")["skipped"] == 1
    assert stored_keys(server) == []
    server.run(T.get(1).update(increment))
    assert server.run(query, idempotency_key="k")["replaced"] == 1


def test_error_after_a_write_is_the_result(server):
    query = r.expr([ADD, r.error("too late")])
    errors = [error_of(server, query, idempotency_key="k") for _ in range(2)]
    assert [(type(one), one.message, one.path, one.written) for one in errors] == [
        (ReqlUserError, "too late", (1,), True)
    ] * 2
    assert server.run(T.get(0)["n"]) == 1


def test_error_after_the_last_write_names_the_query(server):
    query = ADD.do(lambda result: r.branch(result["replaced"], r.error("too late"), 0))
    errors = [error_of(server, query, idempotency_key="k") for _ in range(2)]
    assert [(one.written, one.query_id) for one in errors] == [(True, str(server.log.last_index))] * 2


def test_aborted_atomic_query_leaves_no_key(server):
    assert error_of(server, r.expr([ADD, r.error("no")]), idempotency_key="k", atomic=True).written is False
    assert server.log.payloads == []


def test_query_that_was_cut_off_never_runs_again(server):
    query = r.expr([ADD, PAUSE, ADD])
    first = server.start(query, idempotency_key="k")
    server.run_until(lambda: server.log.payloads)
    log_index = server.log.last_index
    server.log.catch_up()
    server.data.drop()  # it leads again at once, but another member may have answered a repeat meanwhile
    server.run_until(lambda: first.is_done)
    assert first.error.written is not False
    error = error_of(server, query, idempotency_key="k")
    assert (error.code, error.written, error.query_id) == (ErrorCode.PARTLY_APPLIED, True, str(log_index))
    assert server.run(T.get(0)["n"]) == 1


@pytest.mark.parametrize("other", [{"query": T.get(1).update(increment)}, {"query": ADD, "db": r.db("rethinkdb")}])
def test_another_query_under_a_used_key_is_refused(server, other):
    server.run(ADD, idempotency_key="k")
    error = error_of(server, **other, idempotency_key="k")
    assert (error.code, error.written) == (ErrorCode.KEY_REUSED, False)


def test_large_result_is_returned_once(server):
    query = T.insert({"text": "x" * MAX_RESULT_BYTES}, return_changes=True)
    assert server.run(query, idempotency_key="k")["changes"]
    error = error_of(server, query, idempotency_key="k")
    assert (error.code, error.written) == (ErrorCode.RESULT_NOT_KEPT, True)


def test_read_ignores_its_key(server):
    server.run(ADD, idempotency_key="k")
    assert server.run(T.count(), idempotency_key="k") == 2


def test_key_lasts_for_a_day_and_leaves_no_trace(server):
    server.run(ADD, idempotency_key="k")
    server.clock.advance(LIFETIME_S)
    sweep(server)
    server.run(ADD, idempotency_key="k")
    assert server.run(T.get(0)["n"]) == 1
    server.clock.advance(INTERVAL_TICKS)
    sweep(server)
    assert stored_keys(server) == []
    assert server.data.leadership.claims == server.data.receipts.by_fiber == {}


def test_expired_key_can_be_used_again_before_it_is_deleted(server):
    server.run(ADD, idempotency_key="k")
    server.clock.advance(LIFETIME_S + 2)
    second = server.run(T.insert({}), idempotency_key="k")
    sweep(server)
    assert server.run(T.insert({}), idempotency_key="k") == second
    assert len(stored_keys(server)) == 2


def test_attempt_after_its_deadline_never_writes(server):
    options = {"idempotency_key": "k", "idempotency_deadline": server.clock.seconds() + 30}
    first = server.run(ADD, **options)
    server.clock.advance(32)
    assert server.run(ADD, **options) == first
    sweep(server)
    assert stored_keys(server) == []
    error = error_of(server, ADD, **options)
    assert (error.code, error.written) == (ErrorCode.KEY_EXPIRED, None)
    assert server.run(T.get(0)["n"]) == 1


def test_deadline_beyond_a_day_is_refused(server):
    error = error_of(server, ADD, idempotency_key="k", idempotency_deadline=server.clock.seconds() + LIFETIME_S + 1)
    assert "more than 24 hours ahead" in error.message


@pytest.mark.parametrize(
    "options",
    [
        {"idempotency_key": ""},
        {"idempotency_key": "é" * 128},
        {"idempotency_key": 7},
        {"idempotency_key": r.uuid()},
        {"idempotency_deadline": 5},
        {"idempotency_key": "k", "idempotency_deadline": "soon"},
    ],
    ids=str,
)
def test_bad_options_are_refused(server, options):
    server.run(ADD)  # so that its shape is known
    assert isinstance(error_of(server, ADD, **options), ReqlCompileError)


def test_log_has_no_text_of_the_key(server):
    server.run(ADD, idempotency_key="anna@example.com")
    [payload] = server.log.payloads
    assert receipts_in(payload)
    assert b"anna" not in payload
