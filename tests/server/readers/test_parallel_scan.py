"""A parallel scan returns the same result as a sequential one."""

import itertools
import math
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r
from twisted.internet import task

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.reql.context.responses import ATOM, Response
from rewinddb.server.readers.messages import ScanPartRequest
from rewinddb.server.readers.parallel_scan import SOLO_SCAN_S
from rewinddb.server.readers.part_states import KEEP_S
from rewinddb.server.readers.scans import ServerEvaluator
from tests.reql.conftest import InstantFibers, SmallWorld

TABLE = r.table("t")


class Clock(InstantFibers):
    """Fibers whose clock advances on each reading. Waiting runs the peers' parts one at a time."""

    def __init__(self, step_s):
        self.step_s = step_s
        self.now_s = 0.0
        self.timers = task.Clock()
        self.peers = []

    def seconds(self):
        self.now_s += self.step_s
        return self.now_s

    def wait_for(self, begin, timeout_s=None):
        answers = []
        begin(lambda error, value=None: answers.append(error))
        while not answers:
            next(peer for peer in self.peers if peer.asked).work()


class Partner:
    """Another process that accepts `parts` parts. All peers share one evaluator and the same rows."""

    def __init__(self, world, parts=math.inf):
        self.world = world
        self.parts = parts
        self.asked = []
        self.done = self.stopped = 0
        self.is_free = True
        self.before_answer = {}  # the number of a part -> what happens while its result is on its way

    def request_part(self, part, answered):
        if self.parts == 0:
            self.is_free = False
            return None
        self.asked.append((part, answered))
        return 1

    def stop(self, number):
        self.asked.clear()
        self.stopped += 1

    def work(self):
        part, answered = self.asked.pop()
        self.parts -= 1
        self.done += 1
        self.is_free = self.parts >= 0
        result = self.world.evaluator.run_part(part, self.world.fibers) if self.parts >= 0 else None
        self.before_answer.get(self.done, int)()
        try:
            answered(result)
        except ReqlError as error:
            pytest.fail(f"{error!r} would close the channel to this process")


class DividedWorld(SmallWorld):
    """`run` splits scans among peers; `run_whole` scans sequentially."""

    def __init__(self, *parts, step_s=0.8 * SOLO_SCAN_S):  # after a longer step, no scan would be split
        super().__init__()
        self.fibers = Clock(step_s)
        self.data._fibers = self.fibers
        self.fibers.peers = self.peers = [Partner(self, count) for count in parts]
        self.whole = self.evaluator
        self.evaluator = ServerEvaluator(self, lambda: None, lambda: self.peers, lambda: True)
        self.evaluator.cpu_time_s = self.evaluator.seconds = self.fibers.seconds

    def run_whole(self, query, **optargs):
        divided, self.evaluator = self.evaluator, self.whole
        try:
            return self.run(query, **optargs)
        finally:
            self.evaluator = divided


def outcome(run, query, **optargs):
    """Returns a query's error, or the repr of its result, which preserves number types."""
    try:
        return repr(run(query, **optargs))
    except ReqlError as error:
        return type(error), error.message, error.path


@contextmanager
def small_chunks():
    with pytest.MonkeyPatch.context() as patch:
        for name in ("MAX_CHUNK", "FIRST_CHUNK", "FIRST_ENTRIES"):
            patch.setattr(f"rewinddb.reql.tables.stored_tables.{name}", 2)
        yield


def test_few_rows_in_small_chunks_are_split():
    """Otherwise the comparison with a sequential scan would compare two sequential scans."""
    world = DividedWorld(math.inf)
    world.make_table("t", [{"id": number} for number in range(10)])
    with small_chunks():
        assert world.run(TABLE.sum("id")) == 45
    assert world.peers[0].done


@pytest.mark.slow
def test_point_reads_shorten_parts():
    done = []
    for point_read_count in (int, itertools.count().__next__):
        world = DividedWorld(math.inf, step_s=0.001)
        world.evaluator.point_read_count = point_read_count
        world.make_table("t", [{"id": number} for number in range(5000)])
        assert world.run(TABLE.sum("id")) == 12497500
        done.append(world.peers[0].done)
    assert 0 < done[0] < done[1]


NUMBERS = st.one_of(st.integers(-5, 5), st.floats(-1e3, 1e3, allow_nan=False), st.just(0.1))
TIMES = st.builds(
    lambda at, zone: {"$reql_type$": "TIME", "epoch_time": at, "timezone": zone},
    st.integers(0, 2),
    st.sampled_from(["+00:00", "+01:00"]),
)
VALUES = st.one_of(NUMBERS, NUMBERS, NUMBERS, st.none(), st.sampled_from(["a", "b", "", "é"]), TIMES)
FIELDS = st.fixed_dictionaries(
    {}, optional={"n": NUMBERS, "x": VALUES, "g": VALUES, "tags": st.lists(st.integers(0, 3), max_size=3)}
)
KEYS = st.one_of(st.integers(-1000, 1000), st.floats(-1e9, 1e9), st.text("abc09", max_size=6), st.booleans(), TIMES)

SCANS = st.sampled_from(
    [
        TABLE,
        TABLE,
        TABLE.order_by(index=r.desc("id")),
        TABLE.between("a", r.maxval),
        TABLE.between(r.minval, "b", index="g"),
        TABLE.order_by(index="x"),
        TABLE.order_by(index=r.desc("x")),
        TABLE.get_all("a", 1, 0.1, "b", index="g"),
        TABLE.get_all("a", "a", index="x"),
        TABLE.between(1, 3, index="tags"),
    ]
)
BEFORE = st.sampled_from(
    [
        lambda rows: rows,
        lambda rows: rows.filter(r.row["n"] > 0),
        lambda rows: rows.filter(r.row["x"] != "a", default=True),
        lambda rows: rows.has_fields("n").merge({"m": r.row["n"] * 3}),
        lambda rows: rows.without("tags"),
        lambda rows: rows.concat_map(lambda row: row["tags"].default([]).map(lambda tag: row.merge({"n": tag}))),
        lambda rows: rows.filter(lambda row: row["tags"].default([]).count() > 1),
        lambda rows: rows.map(lambda row: {"n": row["n"] / row["x"], "g": 1}),  # fails for many rows
    ]
)
AT_THE_END = st.sampled_from(
    [
        lambda rows: rows.count(),
        lambda rows: rows.count(lambda row: row["n"] > 1),
        lambda rows: rows.sum("n"),
        lambda rows: rows.sum("x"),
        lambda rows: rows.avg("n"),
        lambda rows: rows.min("x"),
        lambda rows: rows.max("x"),
        lambda rows: rows.max(lambda row: row["n"] % 2),
        lambda rows: rows["n"].sum(),
        lambda rows: rows.order_by("x").limit(3),
        lambda rows: rows.order_by(r.desc("g"), "n").limit(7),
        lambda rows: rows.order_by(lambda row: row["n"] + row["x"]).limit(2),
        lambda rows: rows["x"].distinct().count(),
        lambda rows: rows["g"].distinct().min(),
        lambda rows: rows["n"].reduce(lambda one, other: one + other),
        lambda rows: rows["n"].reduce(lambda one, other: one - other),  # whose answer depends on the order
        lambda rows: rows["x"].reduce(lambda one, other: [one, other]),
        lambda rows: rows.map({"n": 1, "sum": r.row["n"]}).reduce(
            lambda one, other: {"n": one["n"] + other["n"], "sum": one["sum"] + other["sum"]}
        ),
        lambda rows: rows.group("g").map(r.row["n"]).reduce(lambda one, other: one - other),
        lambda rows: rows.group("g").map(r.row["n"]).reduce(lambda one, other: one + other).ungroup().order_by("group"),
        lambda rows: rows.reduce(lambda one, other: r.branch(one["n"] < other["n"], other, one)),
        lambda rows: rows.order_by("n").nth(1),
        lambda rows: rows.order_by("g", "x"),
        lambda rows: rows.pluck("id", "g").order_by(r.desc("g")),
        lambda rows: rows.map({"n": r.row["n"] % 2, "id": r.row["id"]}).order_by("n"),
        lambda rows: rows.merge({"m": r.row["n"] * 2}).order_by(r.desc("m"), "x").limit(5).pluck("id", "m"),
        lambda rows: rows.group("g").count(),
        lambda rows: rows.group("g").count().ungroup().order_by(r.desc("reduction"), "group").limit(2)["group"],
        lambda rows: rows.avg("n").default(0).round(),
        lambda rows: rows.group("g", "x").sum("n"),
        lambda rows: rows.group("g").avg("n"),
        lambda rows: rows.group("g").max("n"),
        lambda rows: rows.group("g").count(lambda row: row["n"] > 0),
        lambda rows: rows.group("tags", multi=True).sum("n"),
        lambda rows: rows.sum(lambda row: r.now().to_epoch_time()),
        lambda rows: rows,
        lambda rows: rows.pluck("id", "n"),
        lambda rows: rows.coerce_to("array"),
        lambda rows: rows["n"].coerce_to("array").count(),
    ]
)


@pytest.mark.slow
@given(
    rows=st.dictionaries(KEYS.map(lambda key: repr(key)), st.tuples(KEYS, FIELDS), max_size=40),
    scan=SCANS,
    before=BEFORE,
    at_the_end=AT_THE_END,
    parts=st.lists(st.sampled_from([0, 1, 3, math.inf]), min_size=1, max_size=3),
    options=st.sampled_from([{}, {"array_limit": 10}, {"array_limit": 3}, {"max_batch_rows": 2}]),
)
def test_parallel_result_equals_sequential_result(rows, scan, before, at_the_end, parts, options):
    world = DividedWorld(*parts)
    world.make_table("t", [{**fields, "id": key} for key, fields in rows.values()])
    for index in ("x", "g"):
        world.run(TABLE.index_create(index))
    world.run(TABLE.index_create("tags", multi=True))
    query = at_the_end(before(scan))
    # Both sides read chunks of one size. An operation sees a whole chunk before the next operation does, so the size
    # decides which of several failing rows is reported, and which of equal group keys (0 and -0) stands for its group.
    with small_chunks():
        assert outcome(world.run, query, **options) == outcome(world.run_whole, query, **options)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    "query",
    [
        TABLE.sum("n"),
        TABLE.between(3, r.maxval, index="n").avg("id"),
        TABLE.get_all(*range(20), index="n").max("id"),
        TABLE.order_by(index=r.desc("n")).filter(r.row["n"] > 3).count(),
        TABLE.group("n").count().ungroup().order_by(r.desc("reduction")),
        TABLE.eq_join("n", TABLE).zip().sum("n"),
        TABLE.filter(lambda row: TABLE.get_all(row["id"], index="n").count() > 0).count(),
        r.expr([r.table("small").sum("id"), TABLE.sum("id")]),
        r.range(3).map(lambda number: TABLE.sum("n") * number),
    ],
)
def test_long_scans_are_split(query):
    world = DividedWorld(math.inf, step_s=0.001)
    world.make_table("t", [{"id": number, "n": number % 100} for number in range(3000)])
    world.make_table("small", [{"id": 1}])
    world.run(TABLE.index_create("n"))
    assert world.run(query) == world.run_whole(query)
    assert world.peers[0].done


@pytest.mark.slow
@pytest.mark.parametrize("rows", [TABLE, TABLE.between(0, r.maxval, index="n")], ids=["table", "index"])
def test_drop_before_any_result_arrives_fails_only_the_query(rows):
    for dropped_at in itertools.count(1):
        world = DividedWorld(math.inf)
        world.evaluator.has_capacity = lambda: False  # the peer runs every part
        world.make_table("t", [{"id": number, "n": number} for number in range(200)])
        world.run(TABLE.index_create("n"))
        world.peers[0].before_answer = {dropped_at: partial(world.run_whole, r.table_drop("t"))}
        with small_chunks():
            result = outcome(world.run, rows.sum("id"))
        assert result == "19900" or "dropped" in result[1]
        if world.peers[0].done < dropped_at:
            break
    assert dropped_at > 10


def test_indivisible_scan_goes_to_the_scan_reader():
    world = DividedWorld(math.inf, step_s=0.002)
    world.make_table("t", [{"id": number} for number in range(2000)])
    scanner = SimpleNamespace(forward=lambda member, body, context: Response(ATOM, [b'"scanner"']))
    scanner.forwarder = scanner
    world.evaluator._scanner = lambda: scanner
    for query, value, is_divided in (
        (TABLE.sum("id"), sum(range(2000)), True),
        (TABLE.order_by("id").limit(1001), "scanner", False),
        (TABLE.reduce(lambda one, other: r.branch(one["id"] > 1, one, other)), "scanner", False),
        (TABLE.sum(lambda row: r.random()), "scanner", False),
        (r.expr([TABLE.order_by("id").limit(1001).count(), TABLE.sum("id")]), "scanner", False),
    ):
        done = world.peers[0].done
        assert world.run(query) == value
        assert (world.peers[0].done > done) == is_divided


@pytest.mark.parametrize("query", [TABLE.group("late").count(), TABLE.count(r.row["late"])], ids=["group", "predicate"])
def test_count_that_begins_in_a_later_part_is_an_integer(query):
    world = DividedWorld(math.inf)
    world.make_table("t", [{"id": number, "late": number > 30} for number in range(40)])
    with small_chunks():
        assert outcome(world.run, query) == outcome(world.run_whole, query)
    assert world.peers[0].done


def test_parts_read_the_state_of_the_query_and_then_release_it():
    world = DividedWorld(math.inf)
    world.make_table("t", [{"id": number, "n": 1} for number in range(40)])
    [peer], world.evaluator.has_capacity = world.peers, lambda: False
    peer.before_answer[1] = lambda: world.run_whole(TABLE.update({"n": 100}))
    with small_chunks():
        assert world.run(TABLE.sum("n")) == 40
    assert peer.done > 1 and world.machine.store.open_views == 1
    world.fibers.timers.advance(KEEP_S)
    assert world.machine.store.open_views == 0


def test_process_that_has_passed_the_state_declines_the_part():
    world = DividedWorld(math.inf)
    world.make_table("t", [{"id": 1}])
    part = ScanPartRequest(b'[1,[15,["t"]]]', "admin", 0.0, (1, 0), 0, (b"", b"z"), world.log.applied_index - 1)
    with pytest.raises(NotLeader):
        world.evaluator.run_part(part, world.fibers)
