"""`filter` through an index returns the same rows, in the same order, as the scan."""

import random
from functools import reduce
from itertools import count

import pytest
from rethinkdb import r

from tests.reql.conftest import SmallWorld
from tests.reql.planner.kit import NUMBERS, OTHERS, STRINGS, TIMES, VALUES, A, B, T, outcome, time

KEYS = [*range(-5, 60), *"abc", True, [1], [1, 2], time(1), time(9)]

SUBJECTS = {
    "a": lambda row: row["a"],
    "b": lambda row: row.get_field("b"),
    "nested": lambda row: row["a"]["c"],
    "default": lambda row: row["a"].default(1),
    "other default": lambda row: row["a"].default(True),  # noqa: FBT003
    "lower": lambda row: row["a"].downcase(),
    "sum": lambda row: row["b"] + 1,
    "first": lambda row: row["a"][0],
    "pair": lambda row: r.expr([row["a"], row["b"]]),
    "pair with key": lambda row: r.expr([row["b"], row["id"]]),
    "epoch": lambda row: row["a"]["epoch_time"],
    "type": lambda row: row["a"]["type"],
    "id": lambda row: row["id"],
}


def random_row(rng, key):
    pools = {"a": VALUES, "b": NUMBERS * 6 + OTHERS}
    return {"id": key} | {name: rng.choice(pool) for name, pool in pools.items() if rng.random() < 0.9}


def random_world(rng):
    """An index need not be on the field whose name it has."""
    world = SmallWorld()
    world.make_table("t", [])
    world.run(T.insert([random_row(rng, key) for key in KEYS]))
    for name in rng.sample(["a", "b", "c", "d", "e"], rng.randint(2, 5)):
        function = SUBJECTS[rng.choice(["a", "a", "b", "pair", *SUBJECTS])]
        functions = [] if name in "ab" and rng.random() < 0.4 else [function]
        world.run(T.index_create(name, *functions, multi=rng.random() < 0.25))
    return world


def random_condition(rng, depth=0):
    """Returns a function that builds the condition for a row."""
    subject = SUBJECTS[rng.choice(["a", "a", "a", "b", "b", "id", *SUBJECTS])]
    pool = rng.choice([NUMBERS, NUMBERS, STRINGS, TIMES, VALUES])
    x, y, z = (r.expr(rng.choice(pool)) for _ in range(3))
    low, high = rng.choice([r.gt, r.ge]), rng.choice([r.lt, r.le])
    bounds = {name: rng.choice(["open", "closed"]) for name in ("left_bound", "right_bound") if rng.random() < 0.5}
    listed, length = rng.sample(VALUES, 9), rng.randint(1, 3)
    paths = rng.choice(["a", ["a", "b"], {"a": "c"}, {"a": {"epoch_time": True}}, {"a": {}}])
    choices = [
        lambda row: subject(row) == x,
        lambda row: x == subject(row),
        lambda row: r.eq(subject(row), r.args([x, y])),
        lambda row: subject(row) != x,
        lambda row: ~(subject(row).default(z) == x),
        lambda row: subject(row).ne(None) & high(subject(row), x),
        lambda row: row.has_fields(paths),
        lambda row: subject(row).has_fields("c"),
        lambda row: low(r.expr([row["a"], row["b"]]), [x, y, z][:length]),
        lambda row: r.expr([row["b"], row["id"]]) == [x, y, z][:length],
        lambda row: low(subject(row), x),
        lambda row: high(subject(row), x),
        lambda row: low(subject(row), x) & high(subject(row), y),
        lambda row: high(x, subject(row), y),
        lambda row: (subject(row) == x) | (subject(row) == y),
        lambda row: r.expr([x, y, z]).contains(subject(row)),
        lambda row: subject(row).contains(x),
        lambda row: subject(row).during(x, y, **bounds),
        lambda row: subject(row).default(z).contains(x),
        lambda row: subject(row).default(z) == x,
        lambda row: low(subject(row).default(z), x) & high(subject(row), y),
        lambda row: high(subject(row).default(None), x),
        lambda row: (subject(row) == x).default(z),
        lambda row: r.or_(*(subject(row) == value for value in [x, y, z] * 3)),
        lambda row: r.expr(listed).contains(subject(row)),
        lambda row: subject(row) == row["b"],
        lambda row: (row["a"] == x) & low(row["b"], 0) & high(row["b"], 2),
    ]
    if depth < 2 and rng.random() < 0.4:
        join, parts = rng.choice([r.and_, r.and_, r.or_]), [random_condition(rng, depth + 1) for _ in range(2)]
        return lambda row: join(*(part(row) for part in parts))
    return rng.choice(choices)


def random_filter(rng):
    """Returns (predicate, optargs)."""
    options = {"default": rng.random() < 0.5} if rng.random() < 0.1 else {}
    if rng.random() < 0.7:
        return random_condition(rng), options
    values = [*VALUES, {"epoch_time": 1}, {"type": "Point"}, r.literal({"c": 1})]
    return {name: rng.choice(values) for name in rng.sample(["a", "b", "id"], rng.choice([1, 1, 2]))}, options


def passing_rows(world, source, predicate, options):
    """The rows that pass, each tested alone, so that one row's error does not hide the others."""
    rows = world.run(source)
    found = [outcome(world, r.expr([row]).filter(predicate, **options), plans=False) for row in rows]
    return [row for row, kept in zip(rows, found, strict=True) if isinstance(kept, list) and kept]


@pytest.mark.parametrize("seed", range(20))
def test_planned_rows_are_those_of_the_scan(seed, budgets):
    rng = random.Random(seed)
    world = random_world(rng)
    indexes = world.run(T.index_list())
    for _ in range(60):
        source = rng.choice(
            [T, T, T, T.order_by(index=r.desc("id")), T.between(3, "b"), T.order_by(index=rng.choice(indexes))]
        )
        predicate, options = random_filter(rng)
        query, optargs = source.filter(predicate, **options), {"atomic": rng.random() < 0.2}
        planned, scanned = (outcome(world, query, plans, **optargs) for plans in (True, False))
        if planned != scanned:  # only the scan may fail, on a row that does not pass
            assert not isinstance(scanned, list), query
            assert not isinstance(planned, list) or planned == passing_rows(world, source, predicate, options), query
    assert world.machine.store.open_views == 0


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_planned_writes_change_what_the_scan_would(seed, budgets):
    worlds, rng = [random_world(random.Random(seed)) for _ in range(2)], random.Random(seed)
    for _ in range(30):
        predicate, options = random_filter(rng)
        selection = T.filter(predicate, **options)
        if not isinstance(outcome(worlds[0], selection, plans=False), list):
            continue
        write = rng.choice([selection.update({"a": rng.choice(NUMBERS), "b": 1}), selection.limit(2).delete()])
        query, optargs = r.expr([write, selection.count()]), {"atomic": rng.random() < 0.5}
        scanned, planned = (outcome(world, query, at == 1, **optargs) for at, world in enumerate(worlds))
        if not isinstance(scanned, list):
            break  # the write has made a row on which the predicate fails
        assert planned == scanned
        assert worlds[0].run(T) == worlds[1].run(T)


@pytest.mark.parametrize("seed", range(15))
def test_row_that_passes_throughout_is_returned_once_beside_writes_and_index_changes(seed, budgets):
    rng, world = random.Random(seed), SmallWorld()
    world.make_table("t", [{"id": n, "a": rng.randrange(60)} for n in range(300)])
    world.run(T.index_create("i", A))
    values = rng.choice([[7], [7, 8], [7, 8, 9]])
    predicate = rng.choice([(A >= 7) & (values[-1] >= A), lambda row: r.expr(values).contains(row["a"])])
    throughout = set(world.run(T.filter(predicate)["id"]))
    ever, names, is_busy = set(throughout), count(), []

    def change():
        if is_busy:
            return
        is_busy.append(True)
        for key in rng.sample(sorted(throughout), min(3, len(throughout))):  # moves within the selection
            world.run(T.get(key).update({"a": rng.choice(values)}))
        key, value = rng.randrange(300), rng.choice([7, 50])
        world.run(T.get(key).update({"a": value}))
        (ever.add if value in values else throughout.discard)(key)
        if rng.random() < 0.15:
            world.run(T.index_drop(T.index_list()[0]))
            world.run(T.index_create(f"i{next(names)}", A))  # built before the next query, or not at all
        is_busy.clear()

    world.fibers.maybe_yield = change
    found = world.run(T.filter(predicate)["id"], max_batch_rows=8)
    assert found == sorted(set(found))
    assert throughout <= set(found) <= ever


@pytest.fixture(scope="module")
def large():
    world = SmallWorld()
    rows = [{"id": n, "a": n // 5, "b": n % 2, "at": time(n), "s": f"S{n:04}", "tags": [n, -n]} for n in range(6000)]
    world.make_table("t", [row | {"o": {"p": row["id"]}} for row in rows])
    for name, function in {"by a": A, "by b": B, "p": r.row["o"]["p"]}.items():
        world.run(T.index_create(name, function))
    world.run(T.index_create("at"))
    world.run(T.index_create("lower", r.row["s"].downcase()))
    world.run(T.index_create("pair", [r.row["s"], B]))
    world.run(T.index_create("tags", multi=True))
    return world


@pytest.mark.parametrize(
    ("query", "index", "rows"),
    [
        (T.filter({"a": 3}), "by a", 5),
        (T.filter({"b": 1, "a": 3}), "by a", 5),
        (T.filter(B == 1).filter(A == 3).count(), "by a", 5),
        (T.count(lambda row: row["a"] == 3), "by a", 5),
        (T.filter((A == 3) | (A == 900)), "by a", 10),
        (T.filter(lambda row: r.expr([1, 2, 2]).contains(row["a"])), "by a", 10),
        (T.filter((A > 3) & (A <= 5)), "by a", 10),
        (T.filter(r.row["at"].during(r.epoch_time(10), r.epoch_time(20), right_bound="open")), "at", 10),
        (T.filter(r.row["at"] > r.now() - 994_005), "at", 4),
        (T.filter({"o": {"p": 7}}), "p", 1),
        (T.filter(r.row["s"].downcase() == "s0007"), "lower", 1),
        (T.filter({"s": "S0007", "b": 1}), "pair", 1),
        (T.filter(r.row["tags"].contains(-7)), "tags", 1),
        (T.filter({"id": 7}), "id", 1),
        (T.filter(r.row["id"] < 7), "id", 7),
        (r.range(3).map(lambda n: T.filter(lambda row: row["a"] == n).count()), "by a", 15),
        (T.filter({"a": 3}).update({"b": B}), "by a", 5),
        (T.filter({"s": "S0007"}), "pair", 1),
        (T.filter(A > 1198), "by a", 5),
        (T.filter(A.default(None) == 3), "by a", 5),
        (T.filter((A == 3).default(False)), "by a", 5),  # noqa: FBT003
        (T.filter(r.row["tags"].default([]).contains(-7)), "tags", 1),
        (T.filter(lambda row: reduce(r.or_, [row["o"]["p"] == n for n in range(110)])).count(), "p", 110),
        (T.filter((A == 3) | (r.row["id"] == 99)), "by a", 6),
        (T.filter(r.row["s"].match("^S001")), "pair", 10),
        (T.filter((B == 1) & (A >= 100) & (A < 160)).count(), "by a", 364),  # 64 of them between two attempts
        (T.filter(lambda row: {}).order_by("s").count(), "", 0),
        (T.order_by("at").skip(5).limit(5), "at", 10),
        (T.order_by(r.desc("at"))[2], "at", 3),
        (T.order_by(r.desc("b")).limit(3), "by b", 3),  # the beginning of a tie of 3,000 rows
        (T.order_by(r.desc("id")).limit(3), "id", 3),
        (T.filter({"a": 3}).order_by(r.desc("at")).limit(2), "by a", 5),
        (T.order_by("at").filter({"a": 3}), "by a", 5),
        (T.order_by(index="at").filter({"a": 900}).limit(2), "by a", 5),
        (T.order_by(index="by a").filter(A > 1198), "by a", 5),
        (T.min("a"), "by a", 1),
        (T.filter(A >= 0).is_empty(), "", 16),
        (r.expr([1, 2]).inner_join(T, lambda n, row: n == row["a"]), "by a", 10),
        (T.filter({"a": 3}, default=True), "", 6000),
        (T.filter(r.random(3, 4) == A), "", 6000),
        (T.filter((B >= 0) & (B < 1)).count(), "", 6000),
    ],
    ids=count(),
)
def test_rows_read(large, query, index, rows):
    response = large.start(query)
    assert (response.index_used, response.rows_read) == (index, rows)


def test_first_rows_of_an_unselective_filter_are_cheap(large):
    assert large.start(T.filter((B >= 0) & (B < 1)).limit(3)).rows_read < 100


def test_profile_names_the_index(large):
    profile = large.start(T.filter({"a": 3}).count(), profile=True).profile
    assert b'"rows":5,"index":"by a"' in profile and b"primary index" not in profile


def test_profile_counts_entries_that_were_read_from_a_snapshot(large):
    profile = large.start(T.filter((A >= 100) & (A < 160)).count(), profile=True).profile
    assert b'"rows":556,"index":"by a"' in profile  # 256 in the first attempt


def test_setting_turns_the_planner_off(large, monkeypatch):
    monkeypatch.setattr(large, "plans_filters", False)
    assert large.start(T.filter({"a": 3})).rows_read == 6000


@pytest.mark.parametrize(("key", "conflicts"), [(4000, 0), (16, 1)])
def test_atomic_query_conflicts_only_with_writes_to_its_candidates(large, monkeypatch, key, conflicts):
    writes = [T.get(key).update({"n": r.row["n"].default(0) + 1})]

    def write_once():
        if writes and any(attempt.reads.tables for attempt in large.data.transactions.running):
            large.run(writes.pop())

    monkeypatch.setattr(large.fibers, "maybe_yield", write_once)
    before = large.data.transactions.counters.conflicts
    large.run(T.filter({"a": 3, "b": 1}).update({"seen": key}), atomic=True)
    assert not writes and large.data.transactions.counters.conflicts - before == conflicts
