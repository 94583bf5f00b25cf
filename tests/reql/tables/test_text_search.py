"""A scan that skips rows by their text has the result, or the error, of one that decodes them all."""

import random

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlError
from rewinddb.reql.terms.predicates import Predicate
from tests.reql.conftest import SmallWorld

T = r.table("t")
NAMES = ["a", "b", 'é"\x1f']
SCALARS = ["x", "xy", "", 'é\n"\\\x1f', "z" * 60, "z" * 60 + "y", 0, -0.0, 1, 12, -1, 1.5, 1e15, 1e21, True, False]
VALUES = [*SCALARS, None, ["x"], {"a": "x"}, {"a": 1, "b": True}, '"a":"x"']


def random_test(rng):
    name, inner, value = rng.choice(NAMES), rng.choice(NAMES), rng.choice(SCALARS)
    return rng.choice(
        [
            *[lambda row: row[name] == value] * 6,
            lambda row: row[name] != value,
            lambda row: row[name][inner] == value,
            lambda row: row[name].default(value) == value,
            lambda row: (row[name] == value).default(True),  # noqa: FBT003
            lambda row: row[name] + 1 > 0,
            lambda row: row[name].contains(value),
            lambda row: r.expr([value]).contains(row[name]),
            lambda row: (row["id"] != 290) | r.error("late"),
        ]
    )


def random_query(rng):
    first, second = random_test(rng), random_test(rng)
    pattern = {name: rng.choice(VALUES) for name in rng.sample(NAMES, rng.randint(1, 2))}
    conditions = [pattern, first, lambda row: first(row) & second(row), lambda row: first(row) | second(row)]
    selection = T.filter(rng.choice(conditions), **rng.choice([{}, {}, {}, {"default": True}, {"default": r.error()}]))
    return rng.choice([selection, selection.count(), selection["id"], selection.filter(second).count()])


def outcome(world, query, *, searches):
    world.plans_filters = searches
    try:
        return world.run(query)
    except ReqlError as error:
        return type(error), error.message


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_result_is_that_of_decoding_every_row(seed):
    rng, world = random.Random(seed), SmallWorld()
    rows = [{"id": key} | {name: rng.choice(VALUES) for name in NAMES if rng.random() < 0.9} for key in range(300)]
    world.make_table("t", rows)
    for _ in range(60):
        query = random_query(rng)
        assert outcome(world, query, searches=True) == outcome(world, query, searches=False), query


@pytest.mark.parametrize(
    ("odd", "condition"),
    [
        ({"a": 5}, r.row["a"]["b"] == "x"),
        ({"b": "text"}, (r.row["b"] + 1 > 0) & (r.row["a"] == "x")),
    ],
)
def test_row_without_the_value_still_raises_its_error(world, odd, condition):
    world.make_table("t", [*({"id": key} for key in range(200)), {"id": 200} | odd])
    with pytest.raises(ReqlError):
        world.run(T.filter(condition).count())


@pytest.mark.parametrize("condition", [{"a": 7}, {"b": {"c": "7"}}, (r.row["id"] >= 0) & (r.row["a"] == 7)])
def test_most_rows_are_not_tested(world, monkeypatch, condition):
    world.make_table("t", [{"id": key, "a": key % 10, "b": {"c": str(key % 10)}} for key in range(1000)])
    tested, keep = [], Predicate.keep
    monkeypatch.setattr(Predicate, "keep", lambda self, rows: tested.extend(rows) or keep(self, rows))
    assert world.run(T.filter(condition).count()) == 100
    assert len(tested) < 200
