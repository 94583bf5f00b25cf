"""Tables with null and missing fields: the results, the rows that are read, and errors that no plan changes."""

import random
from itertools import count

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.reql.planner import scans
from tests.reql.conftest import SmallWorld
from tests.reql.planner.conftest import use_small_budgets
from tests.reql.planner.kit import A, B, T, outcome, time

AT = r.row["at"]
U = r.table("u")
MISSING = object()
ODD = [{}, [None], [1], True, "x" * 1100, "x" * 1100 + "y"]


def optional(rng, value, odd=()):
    draw = rng.random()
    return None if draw < 0.3 else MISSING if draw < 0.4 else rng.choice(odd) if odd and draw < 0.46 else value


def make_world(rng, rows, indexes, odd=(), times=1_000_000):
    def row(key):
        values = {"a": rng.randrange(3), "b": rng.randrange(4), "at": time(rng.randrange(times)), "n": rng.randrange(3)}
        values = {name: optional(rng, value, odd) for name, value in values.items()}
        return {"id": key} | {name: value for name, value in values.items() if value is not MISSING}

    world = SmallWorld()
    world.make_table("t", [row(key) for key in range(rows)])
    for number, names in enumerate(indexes):
        fields = [r.row[name] for name in names]
        world.run(T.index_create(f"i{number}", fields if len(fields) > 1 else fields[0]))
    return world


def after(names, directions, values, is_array):
    """The keyset cursor of a page that ended with these values."""
    beyond = [r.lt if direction is r.desc else r.gt for direction in directions]

    def alternatives(row, at=0):
        field = row[names[at]]
        if at + 1 == len(names):
            return beyond[at](field, values[at])
        return beyond[at](field, values[at]) | ((field == values[at]) & alternatives(row, at + 1))

    if is_array and len(set(beyond)) == 1:
        return lambda row: beyond[0](r.expr([row[name] for name in names]), values)
    return lambda row: alternatives(row)


def random_page(rng, world, index):
    """A page that the index serves, and the number of rows up to its end."""
    fixed = rng.randrange(len(index) - (index[-1] == "id"))
    names = [*dict.fromkeys([*index[fixed:], *["id"][: rng.randrange(2)]])]
    directions = rng.choice([[r.asc] * 4, [r.desc] * 4, rng.choices([r.asc, r.desc], k=4)])[: len(names)]
    query = T.filter({name: rng.choice([0, 1, 2, None]) for name in index[:fixed]})
    name, form = rng.choice(names), rng.randrange(6)
    if form < 2:
        query = query.has_fields(name) if form else query.filter(r.row[name].ne(None))
    elif form < 4:
        last = world.run(T.get(rng.randrange(80)))
        query = query.filter(after(names, directions, [last.get(name) for name in names], form == 2))
    skipped, limit = rng.choice([0, 0, 3]), rng.randint(1, 9)
    before, between = (rng.choice([lambda rows: rows] * 3 + STEPS) for _ in range(2))
    keys = [direction(name) for direction, name in zip(directions, names, strict=True)]
    return between(before(query).order_by(*keys)).skip(skipped).limit(limit), skipped + limit


STEPS = [
    lambda rows: rows.pluck("id", "a", "b", "at"),
    lambda rows: rows.without("n"),
    lambda rows: rows.merge(lambda row: {"n": row["id"] + 1}),
    lambda rows: rows.map(lambda row: row.without("n").merge({"m": 1})),
]
CHANGING_STEPS = [
    lambda rows: rows.pluck("id", {"a": "x"}, "at"),
    lambda rows: rows.without("a", "at"),
    lambda rows: rows.merge({"a": 1}),
    lambda rows: rows.merge(lambda row: {"at": -1 * row["id"], "b": r.literal()}),
    lambda rows: rows.merge(lambda row: r.object("a", row["id"] % 3)),
    lambda rows: rows.map(lambda row: {"id": row["id"], "a": row["b"].default(0), "b": row["a"].default(0)}),
    lambda rows: rows.with_fields("id", "a", "b"),
    lambda rows: rows.filter(r.row["id"] % 3 > 0),
]
INDEXES = [["at"], ["a"], ["a", "at"], ["a", "b", "at"], ["b", "a"], ["at", "id"], ["a", "at", "id"], ["at", "a"]]


@pytest.mark.parametrize("seed", range(10))
def test_pages_are_those_of_the_scan(seed, budgets):
    rng = random.Random(seed)
    world = make_world(rng, 80, rng.sample(INDEXES, 3), rng.choice([(), ODD]), times=8)
    for _ in range(25):
        query, _ = random_page(rng, world, rng.choice(INDEXES))
        assert outcome(world, query, plans=True, atomic=rng.random() < 0.2) == outcome(world, query, plans=False), query


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_filters_sorts_and_limits_pass_only_the_steps_that_keep_their_fields(seed, budgets):
    rng = random.Random(seed)
    world = make_world(rng, 60, [["a"], ["at"], ["b", "at"]], times=8)
    terms = [
        lambda rows: rows.filter({"a": 1}),
        lambda rows: rows.filter((B.default(2) == 2) & (r.row["id"] > r.row["n"].default(0))),
        lambda rows: rows.filter((A == 0) | (B == 1)),
        lambda rows: rows.has_fields("at"),
        lambda rows: rows.order_by(r.desc("at")),
        lambda rows: rows.order_by("b", "at"),
        lambda rows: rows.skip(2),
    ]
    for _ in range(40):
        query = T
        for _ in range(4):
            query = rng.choice(rng.choice([terms, terms, STEPS, CHANGING_STEPS]))(query)
        query = query.limit(rng.choice([3, 100]))
        assert outcome(world, query, plans=True) == outcome(world, query, plans=False), query


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_joins_are_those_of_the_nested_loop(seed, budgets):
    rng = random.Random(seed)
    world = make_world(rng, 70, rng.sample([["a"], ["b"], ["a", "b"], ["b", "at"]], 2))
    world.make_table("u", [{"id": 0, "a": None, "b": 1}, {"id": 1}, {"id": 2, "a": 2, "b": None}, {"id": 3, "a": 1}])
    conditions = [
        lambda left, right: left["a"].default(None) == right["id"],
        lambda left, right: (left["a"] == right["id"]).default(False),  # noqa: FBT003
        lambda left, right: (left["a"] == right["a"]).default(False),  # noqa: FBT003
        lambda left, right: left["a"].default(None) == right["a"].default(None),
        lambda left, right: left.has_fields("a") & right.has_fields("a") & (left["a"] == right["a"]),
        lambda left, right: ((left["a"] == right["a"]) & (left["b"] == right["b"])).default(False),  # noqa: FBT003
    ]
    filters = [
        {"left": {"a": 1}},
        lambda pair: pair["left"].has_fields("b") & (pair["left"]["b"] < 1) & (pair["right"]["id"] > 0),
        lambda pair: (pair["left"]["a"] == 2) | (pair["right"]["id"] == 1),
        lambda pair: pair["left"]["n"].default(1) > 0,
    ]
    queries = [rng.choice([U.inner_join, U.outer_join])(T, condition) for condition in conditions]
    for predicate in filters:
        left = rng.choice([T, T.get_all(*range(20)), T.merge({"a": 1}), T.without("at")])
        queries += [left.eq_join("n", U).filter(predicate), left.outer_join(U, conditions[1]).filter(predicate)]
    for query in queries:
        scanned = outcome(world, query, plans=False)
        assert isinstance(scanned, list) and outcome(world, query, plans=True) == scanned, query


@pytest.mark.slow
@pytest.mark.parametrize("index", [one for one in INDEXES if len(one) > 1 or one == ["at"]], ids="-".join)
def test_page_reads_at_most_three_times_its_rows(index):
    rng = random.Random(str(index))
    world = make_world(rng, 1500, [index])
    for _ in range(25):
        query, needed = random_page(rng, world, index)
        assert world.start(query).rows_read <= 3 * (needed + 1), query


@pytest.fixture(scope="module")
def large():
    world = make_world(random.Random(0), 3000, [["at"], ["owner", "at"], ["fk"]])
    world.run(T.update(lambda row: {"owner": r.branch(row["id"] % 3 == 0, None, row["id"] % 100)}))
    world.make_table("u", [{"id": 0, "fk": None}, {"id": 1, "fk": 7}, {"id": 2}])
    return world


EARLY, OWNED = time(10_000), r.row["owner"] == 7


@pytest.mark.parametrize(
    ("query", "extra_rows"),
    [
        (T.filter({"owner": 7}), 0),
        (T.filter({"owner": 7, "at": None}), 0),
        (T.filter(OWNED & (AT < EARLY)), 0),
        (T.filter(AT.ne(None) & (AT < EARLY)), 0),
        (T.filter(~AT.eq(None) & (AT < EARLY)), 0),
        (T.filter(r.row.has_fields("at") & (AT < EARLY)), 0),
        (T.has_fields("at").filter(AT < EARLY), 0),
        (T.filter(AT.during(time(0), EARLY)), 0),
        (T.has_fields("id").filter(OWNED), 0),
        (T.pluck("id", "owner").filter(OWNED), 0),
        (T.merge({"new": 1}).filter(OWNED & (r.row["new"] == 1)), 0),
        (T.map(lambda row: {"owner": row["owner"]}).filter(OWNED), 0),
        (T.order_by(r.desc("at")).merge(lambda row: {"u": U.get(1)}).limit(5), 5),
        (T.eq_join("id", T).filter(r.row["left"]["owner"] == 7), 20),
        (T.inner_join(T, lambda left, right: left["id"] == right["id"]).filter({"left": {"owner": 7}}), 20),
        (U.outer_join(T, lambda left, right: left["fk"].default(None) == right["id"]), 1),
        (U.outer_join(T, lambda left, right: (left["fk"] == right["id"]).default(False)), 1),  # noqa: FBT003
        (U.inner_join(T, lambda left, right: left.has_fields("fk") & (left["fk"] == right["owner"])), 3),
    ],
    ids=count(),
)
def test_query_reads_only_the_rows_of_its_result(large, query, extra_rows):
    rows = large.run(query)
    assert rows and large.start(query).rows_read == len(rows) + extra_rows


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_whether_a_query_fails_does_not_depend_on_its_plan(seed, monkeypatch):
    rng = random.Random(seed)
    world = make_world(rng, 120, rng.sample([["at"], ["a"], ["b", "at"], ["a", "b"]], 2), times=30)
    world.run(T.update(lambda row: {"x": r.branch(row["id"] % 41 == 40, "text", 1)}))
    within = AT.during(time(0), time(rng.randrange(30)))
    predicates = [within, within & (A == 1), r.row["x"] + 1 > 0, (r.row["x"] * 2 == 2) & (B == 1), within | (A == 2)]
    queries = []
    for _ in range(12):
        predicate, key, limit = rng.choice(predicates), rng.choice([r.asc, r.desc])("at"), rng.randint(1, 12)
        rows = rng.choice([T, T.filter({"a": 1}), T.has_fields("b"), T.without("n")]).filter(predicate)
        queries += rng.sample(
            [
                rows.count(),
                rows.limit(limit),
                rows.order_by(key).limit(limit),
                rows.max("at"),
                rows.eq_join("id", T).limit(200),
                T.count(predicate),
                T.order_by(key).filter(predicate).limit(limit),
                T.filter({"a": 1}).map(r.row["x"] + 1).limit(limit),
                T.eq_join("id", T).filter(lambda pair: pair["left"]["at"].during(time(0), time(3))),
            ],
            3,
        )
    outcomes = [[outcome(world, query, plans=True) for query in queries]]
    use_small_budgets(monkeypatch)
    outcomes.append([outcome(world, query, plans=True) for query in queries])
    monkeypatch.setattr(scans, "_is_ready", lambda env, index: index is None)
    outcomes.append([outcome(world, query, plans=True) for query in queries])
    for query, first, *others in zip(queries, *outcomes, strict=True):
        assert others == [first, first], query
        scanned = outcome(world, query, plans=False)
        assert scanned == first or isinstance(scanned, type), query


@pytest.mark.slow
def test_range_of_times_skips_nulls_however_many_rows_match(large):
    for end in (EARLY, time(900_000)):
        assert large.run(T.filter(AT.during(time(0), end)).count()) == large.run(
            T.between(time(0), end, index="i0").count()
        )


def test_error_counts_on_a_row_that_no_plan_skips(large):
    failing = r.row["id"] + r.branch(r.row["id"] == 107, "text", 1) > 0
    for query in T.filter(failing & OWNED), T.filter(failing).order_by("id").limit(108), T.filter(failing).count():
        with pytest.raises(ReqlQueryLogicError):
            large.run(query)
    assert len(large.run(T.filter(failing).order_by("id").limit(107))) == 107


def test_page_does_not_meet_the_array_limit_when_it_scans(large, monkeypatch):
    monkeypatch.setattr(large, "array_limit", 1000)
    assert large.start(T.order_by("owner", "n").limit(400)).rows_read >= 3000


def test_step_that_writes_runs_for_every_row():
    world = make_world(random.Random(0), 30, [["a"]])
    world.make_table("u", [])
    logged = T.order_by("a").merge(lambda row: {"n": U.insert({})}).limit(1)
    world.run(logged)
    world.run(T.merge(lambda row: {"n": U.insert({})}).filter({"a": 1}).count())
    assert world.run(U.count()) == 60


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "fields"),
    [
        (T.filter({"a": 1}).order_by(r.desc("n")).limit(5), '[r.row["a"], r.row["n"]]'),
        (T.order_by("b", r.desc("n")).limit(5), '[r.row["b"], r.row["n"]]'),
        (T.filter({"a": 1, "b": 2}), '[r.row["a"], r.row["b"]]'),
    ],
    ids=count(),
)
def test_advice_proposes_a_compound_index_that_is_then_used(query, fields):
    world = make_world(random.Random(0), 3000, [])
    world.query_stats.take()
    world.run(query)
    [totals] = world.query_stats.take()
    assert totals.advice.creation_text("new").endswith(f'("new", {fields})')
    world.run(eval(totals.advice.creation_text("new")))
    response = world.start(query)
    assert (response.index_used, response.rows_read) == ("new", len(world.run(query)))
