"""Statistics per shape of query: every path counts each call once, and memory is bounded."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import LeadershipLost, NotLeader, ReqlError
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.context.query_stats import ENTRY_BYTES, Call, QueryStats
from rewinddb.reql.context.responses import DeferredResponse
from rewinddb.reql.syntax.query_text import ShapeTexts
from tests.reql.conftest import SmallWorld

TABLE = r.table("t")


@pytest.fixture
def world():
    world = SmallWorld()
    world.make_table("t", [{"id": n, "group": n % 10, "email": f"secret{n}"} for n in range(100)])
    return world


def by_query(world):
    return {totals.query: totals for totals in world.query_stats.snapshot()}


def counts(totals):
    return totals.calls, totals.errors, totals.rows_read, totals.rows_returned


def send(world, query):
    """Runs a query as a connection does: on a fast path if there is one."""
    body, context = ReQLEncoder().encode([1, query, {}]).encode(), world.context("admin", accepts_deferred=True)
    answer = world.evaluator.try_inline(body, context) or world.evaluator.start(body, context)
    if isinstance(answer, DeferredResponse):
        answer.begin(lambda error, value=None: None)


@pytest.mark.parametrize(
    ("query", "read", "returned"),
    [
        (lambda n: TABLE.get(n), 200, 100),
        (lambda n: TABLE.get(n % 100)["group"], 200, 200),
        (lambda n: TABLE.filter({"group": n % 10}), 20_000, 2000),
        (lambda n: TABLE.limit(3).coerce_to("array"), None, 600),
        (lambda n: TABLE.get(n % 100).update({"group": -n}), 200, 200),
        (lambda n: TABLE.insert({"id": -n - 1}), 0, 200),
    ],
    ids=["get", "short read", "scan", "array", "update", "insert"],
)
def test_calls_with_other_values_share_a_row(world, query, read, returned):
    for n in range(200):
        send(world, query(n))
    [totals] = world.query_stats.snapshot()
    assert counts(totals) == (200, 0, totals.rows_read if read is None else read, returned)


def test_reset_counts_from_zero_on_the_fast_path(world):
    for _ in range(2):
        for n in range(70):
            send(world, TABLE.get(n))
        [totals] = world.query_stats.snapshot()
        assert counts(totals) == (70, 0, 70, 70)
        world.query_stats.reset(totals.id)
        assert world.query_stats.snapshot() == []


@pytest.mark.slow
def test_cursor_is_one_call_with_the_rows_and_error_of_all_batches(world):
    world.run(TABLE, max_batch_rows=7)
    with pytest.raises(ReqlError):
        world.run(r.range(100_000).map(lambda n: r.branch(n < 50_000, n, r.error("late"))), max_batch_rows=10_000)
    scan, failed = world.query_stats.snapshot()
    assert counts(scan) == (1, 0, 100, 100)
    assert (failed.calls, failed.errors) == (1, 1) and failed.rows_returned > 0


@pytest.mark.parametrize(("error", "recorded"), [(LeadershipLost, [(1, 1, 0, 0)]), (NotLeader, [])])
def test_server_error_is_counted_unless_the_query_is_forwarded(world, monkeypatch, error, recorded):
    def fail(read_mode):
        raise error("no leader")

    monkeypatch.setattr(world.data, "prepare_read", fail)
    with pytest.raises(error):
        send(world, TABLE.count())
    assert list(map(counts, world.query_stats.snapshot())) == recorded


def test_long_default_database_displaces_nothing(world):
    world.query_stats = QueryStats(40 * ENTRY_BYTES, lambda: world.data.catalog)
    world.run(TABLE.count())
    world.run(r.expr(1), db=r.db("x" * 40 * ENTRY_BYTES))
    assert list(by_query(world)) == ['r.table("t").count()', "..."]


def test_default_database_may_be_a_plain_name(world):
    world.evaluator.start(b'[1,[24,[1,2]],{"db":"shop"}]', world.context("admin"))
    assert [totals.db for totals in world.query_stats.snapshot()] == ["shop"]


def test_atomic_query_is_one_call(world):
    world.run(TABLE.get(1).update({"group": 0}), atomic=True)
    assert [(totals.query[:7], totals.calls) for totals in world.query_stats.snapshot()] == [("atomic ", 1)]


def test_index_is_advised_and_then_used(world):
    text = 'r.table("t").filter({email: ...})'
    world.run(TABLE.filter({"email": "secret1"}))
    assert (by_query(world)[text].advice.path, by_query(world)[text].index) == (("email",), "")
    world.run(TABLE.index_create("by_email", r.row["email"]))
    world.run(TABLE.filter({"email": "secret2"}))
    assert (by_query(world)[text].index, by_query(world)[text].rows_read) == ("by_email", 101)
    assert "secret" not in repr(world.query_stats.snapshot())


def test_nested_field_is_advised_unless_its_name_is_data(world):
    voter = r.expr(list("abcdefghijklmnopqrst"))[r.row["id"] % 20]
    world.run(TABLE.update({"home": {"zip": r.row["id"]}, "votes": r.object(voter, r.row["id"])}))
    world.query_stats.take()
    world.run(TABLE.filter(r.row["home"]["zip"] == 3))
    world.run(TABLE.filter(r.row["votes"]["d"] == 3))
    assert [one.advice and one.advice.path for one in world.query_stats.snapshot()] == [("home", "zip"), None]


def test_advice_survives_a_report_during_the_scan(world):
    """A reader reports its totals every second, which may be between the advice and the end of the query."""
    stats, server = world.query_stats, QueryStats(1 << 20, Catalog)
    advice = IndexSuggestion.of("test", "t", (("email",),))
    call = Call(stats, lambda: 0.0, "admin", ShapeTexts([39, [[15, ["t"]], {"email": 1}]]), ())
    call.advise(lambda: advice)
    server.add_all(stats.take(), 0.0)
    assert [one for one in server.snapshot() if one.advice] == []
    call.record(100, "", 1)
    server.add_all(stats.take(), 0.0)
    assert [one.calls for one in server.snapshot() if one.advice == advice] == [1]


def test_advice_that_no_longer_holds_is_withdrawn(world):
    text, query = 'r.table("t").filter({email: ...})', TABLE.filter({"email": "secret1"})
    world.run(query)
    assert by_query(world)[text].advice is not None
    world.run(TABLE.insert([{"email": "secret1"}] * 2000))
    world.run(query)
    assert by_query(world)[text].advice is None


def test_later_totals_of_a_reader_withdraw_advice(world):
    query = TABLE.filter({"email": "secret1"})
    world.query_stats.take()
    world.run(query)
    [totals] = world.query_stats.take()
    assert totals.advice is not None
    world.run(TABLE.insert([{"email": "secret1"}] * 2000))
    world.run(query)
    totals.add(by_query(world)[totals.query])
    assert totals.advice is None


def test_indexes_and_default_databases_tell_shapes_apart(world):
    world.run(TABLE.index_create("group"))
    world.query_stats.take()
    world.run(TABLE.get_all(1, index="group"))
    world.run(TABLE.get_all(1, index="id"))
    world.run(r.expr(1), db=r.db("other"))
    world.run(r.expr(1))
    world.run(r.db("rethinkdb").table("views"))
    assert [(totals.db, totals.query) for totals in world.query_stats.snapshot()] == [
        ("test", 'r.table("t").get_all(..., {index: "group"})'),
        ("test", 'r.table("t").get_all(..., {index: "id"})'),
        ("other", "..."),
        ("test", "..."),
    ]


def run_for(stats, name, start_s, *batches_s):
    """Records a call whose batches take these times, with pauses between them."""
    times = iter(time for at, seconds in enumerate(batches_s) for time in (start_s + at, start_s + at + seconds))
    call = Call(stats, lambda: next(times), "admin", ShapeTexts([15, [name]]), ())
    call.record(0, "", 0)
    for _ in batches_s[1:]:
        call.resume()
        call.record(0, "", 0)


def test_time_between_batches_does_not_count(world):
    run_for(world.query_stats, "t", 0, 0.25, 0.5)
    run_for(world.query_stats, "t", 9, 0.5)
    [totals] = world.query_stats.snapshot()
    assert (totals.calls, totals.total_s, totals.max_s) == (2, 1.25, 0.75)


def test_flood_of_shapes_displaces_neither_costly_nor_current_ones(world):
    stats = QueryStats(40 * ENTRY_BYTES, lambda: world.data.catalog)
    run_for(stats, "nightly", 0, 0.9)
    for n in range(1000):
        run_for(stats, f"once{n}", n, 0.001)
        run_for(stats, "often", n, 0.0)
    calls = {totals.query: totals.calls for totals in stats.snapshot()}
    assert len(calls) < 40
    assert (calls['r.table("nightly")'], calls['r.table("often")']) == (1, 1000)


def test_limit_of_zero_keeps_nothing(world):
    world.query_stats = QueryStats(0, lambda: world.data.catalog)
    for n in range(3):
        send(world, TABLE.get(n))
    assert world.query_stats.snapshot() == []


@pytest.mark.parametrize(
    "wrap",
    [
        lambda read: r.expr({"secret": {"n": read}}),
        lambda read: r.expr([read, "secret"]),
        lambda read: r.expr([{}]).merge(lambda row: {"n": read}),
        lambda read: r.expr({}).merge(dict.fromkeys("abcdefgh", 1) | {"z": {"n": read}}),
        lambda read: r.expr([*[r.table("a").count()] * 12, read, *[r.table("a").count()] * 6]),
    ],
    ids=["object", "array", "merge", "wide object", "long text"],
)
def test_reads_inside_data_keep_queries_apart(wrap):
    world = SmallWorld()
    for name in "ab":
        world.make_table(name, [])
        world.run(wrap(r.table(name).count()))
    texts = [totals.query for totals in world.query_stats.take()]
    assert len(texts) == 2 and "secret" not in str(texts)


@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"max_batch_rows": 8}], ids=str)
def test_failed_query_counts_the_rows_that_it_has_read(options):
    world = SmallWorld()
    world.make_table("t", [{"id": n} for n in range(100)])
    with pytest.raises(ReqlError):
        world.run(r.table("t").map(lambda row: 1 / (99 - row["id"])), **options)
    [totals] = world.query_stats.take()
    assert (totals.errors, totals.rows_read) == (1, 100)
