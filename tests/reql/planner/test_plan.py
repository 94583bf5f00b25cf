"""Every rule gives the rows, order and result type of the scan, with ties, omitted rows and concurrent writes."""

import random

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlNonExistenceError
from rewinddb.model.values import order
from rewinddb.reql.planner.plan import Plan
from rewinddb.reql.planner.prefixes import literal_prefix
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import OMITTED_HIGH, OMITTED_LOW
from tests.reql.conftest import SmallWorld
from tests.reql.planner.kit import OTHERS, STRINGS, VALUES, A, B, T, outcome, time

ROWS = 100
INDEXES = {
    "a": A,
    "s": r.row["s"],
    "t": r.row["t"],
    "b and t": [B, r.row["t"]],
    "b and a": [B, A, r.row["id"]],
    "c and a": [r.row["c"], A],
    "defaulted": A.default(5),
}


def random_row(rng, key, spread=10):
    row = {"a": rng.randrange(spread), "b": rng.randrange(3), "c": rng.randrange(20), "t": time(rng.randrange(spread))}
    row |= {name: rng.choice([None, rng.choice(OTHERS)]) for name in row if rng.random() < 0.08}
    row |= {"s": rng.choice([*STRINGS, "ab", "abb", None]), "tags": rng.choices(range(20), k=2)}
    return {"id": key} | {name: value for name, value in row.items() if rng.random() < 0.96}


def indexed_world(rows):
    world = SmallWorld()
    world.make_table("t", rows)
    for name, function in INDEXES.items():
        world.run(T.index_create(name, function))
    world.run(T.index_create("tags", multi=True))
    return world


def predicates(rng):
    """One of each kind. None of them fails."""
    x, y, default = rng.randrange(10), rng.randrange(10), rng.choice([None, 1, 5, {}, "z"])
    pattern, compare = rng.choice(["^a", "^ab", "^ab?", "^abb*$", "^a|b", "^x+y"]), rng.choice([r.lt, r.ge])
    return [
        *({}, lambda row: True, {"a": x}, {"a": None}, {"b": x % 3}, {"b": x % 3, "a": y}, {"c": x}, {"id": x}),
        r.row["id"] > 9 * x,
        A.default(default) == x,
        compare(A, x),
        compare(A.default(default), x),
        compare(r.row["t"], time(x)),
        (x == A).default(False),  # noqa: FBT003
        (x == A).default(default),
        (x == A) | (y == A),
        (x == A) | (r.row["c"] == y) | (r.row["id"] == 50),
        (x % 3 == B) & compare(A, y),
        r.row["s"].match(pattern),
        r.row["tags"].default([]).contains(x),
        A.ne(rng.choice([None, x])) & compare(A, y),
        r.row.has_fields("t") & (x % 3 == B),
        r.row["s"].match(pattern).ne(None),
        compare(r.expr([B, r.row["t"]]), [x % 3, time(y)]),
    ]


def queries(rng, is_stable):
    """Yields each kind of query with each kind of predicate. They ignore the rows that fail `is_stable`."""
    table = T.filter(is_stable)
    for predicate in predicates(rng):
        fields = rng.sample(
            ["a", "a", "t", "t", "s", "c", "id", lambda row: row["a"].default(5)], rng.choice([1, 1, 2])
        )
        keys = [rng.choice([r.asc, r.desc])(field) for field in fields]
        index, skipped, count = rng.choice([r.asc, r.desc])(rng.choice(list(INDEXES))), *rng.sample(range(9), 2)
        yield table.filter(predicate)
        yield table.filter(predicate).limit(count)
        for rows in (table.filter(predicate).order_by(*keys), table.order_by(*keys).filter(predicate)):
            yield rows.skip(skipped).limit(count)
            yield rng.choice(
                [rows, rows[count], rows.nth(-1), rows[skipped:count], rows.count(), rows.limit(2).type_of()]
            )
        yield getattr(table.filter(predicate), rng.choice(["min", "max"]))(rng.choice(["a", "t", "s", "id"]))
        yield T.order_by(index=index).filter(is_stable).filter(predicate).limit(rng.choice([count, ROWS]))
    yield T.order_by(index="a").filter(is_stable).filter(A > 3)
    yield table.filter({"b": 1}).order_by(r.desc("t")).limit(3)
    yield table.order_by(r.desc("id")).limit(3)
    yield table.filter(r.row["s"].match("^abb") | (r.row["id"] == 1))
    yield table.filter(r.row["tags"].default([]).contains(20))  # in no row, so no sample makes a scan look cheaper
    yield table.order_by("a").count()
    yield table.filter(r.expr([B, A]) > [0, 1]).order_by("b", "a").without("s").limit(3)
    yield table.pluck("id", "a").filter({"a": 1})
    yield table.has_fields("a").filter(A.ne(None)).order_by("a").limit(2)
    yield table.eq_join(lambda row: row["id"].floor(), T).filter({"left": {"a": 1}})
    yield r.expr([None]).outer_join(T, lambda value, row: value == row["id"])
    for field in ("a", "id"):
        left = r.expr([1, 2, *rng.sample(VALUES, 4)])
        join = rng.choice([left.inner_join, left.outer_join])
        yield join(T, lambda value, row: is_stable(row) & (value == row[field].default(None)))  # noqa: B023


def write_at_yields(world, write):
    def between():
        world.fibers.maybe_yield = lambda: None
        write()
        world.fibers.maybe_yield = between

    world.fibers.maybe_yield = between


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["plain", "atomic", "concurrent"])
@pytest.mark.parametrize("seed", range(2))
def test_every_rule_gives_the_result_of_the_scan(seed, mode, budgets, monkeypatch):
    rng, fired = random.Random(f"{seed} {mode}"), set()
    world = indexed_world([random_row(rng, key) for key in range(ROWS)])
    monkeypatch.setattr(Plan, "report", lambda plan, *_: fired.update(plan.rules))

    def write():
        if rng.random() < 0.2:
            world.run(T.insert(random_row(rng, rng.randrange(8) * 12 + 0.5), conflict="replace"))

    for query in queries(rng, lambda row: row["id"].floor() == row["id"] if mode == "concurrent" else r.expr(True)):
        world.fibers.maybe_yield = lambda: None
        scanned = outcome(world, query, plans=False)
        assert not isinstance(scanned, type) or scanned is ReqlNonExistenceError, query
        if mode == "concurrent":
            write_at_yields(world, write)
        assert outcome(world, query, plans=True, atomic=mode == "atomic") == scanned, query
    assert fired == set(Rule)
    assert world.machine.store.open_views == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1])
def test_each_advised_index_is_used(seed):
    """The seeds are fixed, because advice rests on a sample, which misleads for about one query in a hundred."""
    rng, world, advised = random.Random(seed), SmallWorld(), set()
    world.make_table("t", [random_row(rng, key, spread=200) for key in range(1200)])
    for query in rng.sample(list(queries(rng, lambda row: r.expr(True))), 60):
        world.query_stats.take()
        outcome(world, query, plans=True)
        [before] = world.query_stats.take()
        if before.advice is not None:
            advised.add(before.advice.field)
            world.run(eval(before.advice.creation_text("advised")))
            world.query_stats.take()
            outcome(world, query, plans=True)
            [after] = world.query_stats.take()
            has_stopped_early = not after.index and after.rows_read < 200  # before the index had its turn
            assert has_stopped_early or (after.index == "advised" and after.rows_read < 600), query
            world.run(T.index_drop("advised"))
    assert {"a", "t"} <= advised


def test_advice_names_the_selective_field_or_none():
    world = SmallWorld()
    world.make_table("t", [{"id": n, "a": n % 2, "b": n} for n in range(2000)])
    for predicate, field in [({"a": 1, "b": 7}, "b"), ({"a": 1}, None), (B > 7, None), (B < 7, "b")]:
        world.run(T.filter(predicate).count())
        [totals] = world.query_stats.take()
        assert (totals.advice and totals.advice.field) == field


@pytest.mark.parametrize("direction", [r.asc, r.desc])
def test_sorted_page_comes_from_one_state_while_its_rows_move(direction, budgets):
    rng, world = random.Random(1), indexed_world([{"id": n, "a": n // 2, "n": n % 3} for n in range(ROWS)])
    page = T.filter(r.row["n"] != 0).order_by(direction("a")).limit(9)
    expected = outcome(world, page, plans=False)
    write_at_yields(world, lambda: world.run(T.get(rng.choice(expected)["id"]).update({"a": rng.choice([None, 25])})))
    assert outcome(world, page, plans=True) == expected
    assert outcome(world, page, plans=True) != expected


def test_atomic_query_sees_its_own_omitted_row_and_conflicts_with_that_of_another():
    world = indexed_world([{"id": n, "a": n} for n in range(ROWS)])
    first = T.order_by("a")[0]["id"]
    assert world.run(T.insert({"id": "own", "a": None}).do(lambda _: first), atomic=True) == "own"
    writes = [T.insert({"id": "other"})]
    write_at_yields(world, lambda: writes and world.run(writes.pop()))
    world.run(
        first.do(lambda key: T.get(50).update({"first": key, "n": r.range(300).count()}, non_atomic=True)), atomic=True
    )
    assert not writes and world.run(T.get(50)["first"]) == "other"


@pytest.mark.parametrize("query", [T.order_by("a").limit(2), T.filter(A < 1)], ids=["sort", "open range"])
def test_query_scans_while_the_omitted_rows_are_unknown(query):
    world = indexed_world([{"id": n, "a": n} for n in range(ROWS)] + [{"id": -1, "a": None}])
    assert world.start(query).rows_read <= 3
    changes = WriteSet()
    changes.delete_range(OMITTED_LOW, OMITTED_HIGH)
    world.machine.engine.write(changes, world.machine.applied_index)
    assert world.start(query).rows_read > ROWS
    assert world.run(query["id"]) == [-1, 0]


def test_join_still_fails_on_a_right_row_without_the_field():
    world = indexed_world([{"id": n, "a": n} for n in range(ROWS)] + [{"id": -1}])
    with pytest.raises(ReqlNonExistenceError):
        world.run(r.expr([1]).inner_join(T, lambda n, row: n == row["a"]))


def test_profile_shows_the_plan():
    profile = indexed_world([{"id": 1, "a": 1}]).start(T.order_by(r.desc("a")).limit(3), profile=True).profile
    assert b"Plan for test.t, index `a`, first 3 descending: index order." in profile


@pytest.mark.parametrize("seed", range(5))
def test_long_lists_and_or_chains_keep_the_equality_of_reql(seed):
    world, listed = SmallWorld(), random.Random(seed).sample(VALUES, 12)
    expected = [any(order.equal(value, one) for one in listed) for value in VALUES] * 2
    values = r.expr(VALUES * 2)
    assert world.run(values.map(lambda value: r.expr(listed).contains(value))) == expected
    assert world.run(values.map(lambda value: r.or_(*(value == one for one in listed)))) == expected


def test_literal_prefix_ends_before_anything_optional():
    prefixes = {"^ab": "ab", r"^a\.b.*": "a.b", "^ab?": "a", "^ab{0}": "a", "^ab(?i)*": "a", r"^ab\Q\E*": "a"}
    prefixes |= dict.fromkeys(["ab", "^ab|c", "(?i)^ab", "(?m)^ab", "^*ab", r"^\d", "^abc("], "")
    assert {pattern: literal_prefix(pattern) for pattern in prefixes} == prefixes


def test_sort_inside_a_function_follows_the_limit_of_each_row():
    world = indexed_world([{"id": n, "a": n} for n in range(5)])

    def sizes(rows):
        limits = r.expr([[1], [5] * 100])  # a short array leaves its value in the variable's slot
        return limits.map(lambda some: some.map(lambda n: rows.order_by("a").limit(n).count()))

    assert world.run(sizes(T)) == world.run(sizes(r.expr(world.run(T)))) == [[1], [5] * 100]
