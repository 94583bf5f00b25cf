"""Queries on large rows give the same responses, errors, changes and stored texts as if the rows were decoded."""

from functools import reduce
from math import inf
from operator import getitem
from random import Random

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.values import datum, lazy_row
from rewinddb.reql.runtime import partial_decoding, row_code
from rewinddb.reql.terms.joins import EqJoin
from tests.model.awkward_rows import NAMES, random_object, random_path, random_row, random_value
from tests.reql.feeds.log_kit import FeedWorld
from tests.reql.tables.kit import response

T, OTHER = r.table("t"), r.table("other")
ROWS = 4


def literal(value):
    return r.json(datum.dumps(value).decode())


def random_ending(rng):
    """Reads a value or a part of it, and may show or hide the error of a missing one."""
    low, high, name, other = (
        *rng.choices([*range(-4, 5), 99], k=2),
        rng.choice(NAMES),
        rng.choice([None, None, {}, "", []]),
    )
    endings = [lambda x: x] * 3 + [lambda x: x.count(), lambda x: x.nth(1), lambda x: x.nth(-1), lambda x: x.default(0)]
    endings.append(lambda x: x.default(lambda message: message))
    endings += [lambda x: x.slice(low, high), lambda x: x.slice(low, high, right_bound="closed"), lambda x: x.skip(low)]
    endings += [lambda x: x.limit(high), lambda x: x.slice(low)[high], lambda x: x.slice(low, None), lambda x: x[low]]
    endings += [lambda x: x.eq(other), lambda x: x.ne(other), lambda x: r.branch(x, 1, 2), lambda x: x.not_()]
    endings += [lambda x: x.is_empty(), lambda x: x.has_fields(name), lambda x: x.has_fields(name, {"a": name})]
    return rng.choice(endings)


def random_function(rng, row):
    """A function that reads one or two paths, of which one may be the whole row."""
    reads = [
        (random_path(rng, row)[: rng.choice([0, 9, 9, 9, 9])], random_ending(rng)) for _ in range(rng.randrange(1, 3))
    ]
    return lambda row: r.expr([ending(reduce(getitem, path, row)) for path, ending in reads])


def random_spec(rng, row):
    names = [step for step in random_path(rng, row) if isinstance(step, str) and step != "$reql_type$"]
    return reduce(lambda inner, name: {name: inner}, reversed(names), rng.choice([True, True, [], "a"]))


def random_queries(rng, rows):
    """Returns queries, and the feeds to open before them."""
    key = rng.randrange(ROWS)
    row, one = rows[key], T.get(key)
    function, spec, name = random_function(rng, row), random_spec(rng, row), random_path(rng, row)[0]
    plain = dict.fromkeys(rng.sample(NAMES, 2), rng.choice([1, "é", {"a": 1}, r.literal(), r.literal({"b": 2})]))
    layers = [plain, literal(random_object(rng)), {name: literal(random_value(rng))}, {name: literal(row.get(name))}]
    layers += [lambda row: {name: function(row)}, lambda row: {"n": row[name]}, lambda row: row[name], {name: r.minval}]
    layers += [{"id": rng.choice([key, 9, r.literal()])}, lambda row: None, r.literal({"id": key, "pad": row["pad"]})]
    changes = rng.choice([True, "always"])
    zipped = T.eq_join("id", OTHER).zip()
    queries = [one[name], one.get_field(name), one.pluck(name, spec), one.has_fields(spec), one.do(function)]
    chains = [reduce(getitem, random_path(rng, row), one) for _ in range(6)]
    queries += [*chains, chains[0].default(lambda message: message), chains[1][r.expr("a") + ""]["b"], chains[2][-1][0]]
    queries += [random_ending(rng)(value) for value in [*chains, one, T.get(-1)] * 3]
    queries += [r.expr([key, -1]).map(lambda id: random_ending(rng)(T.get(id))), T.has_fields(name).count()]
    queries += [one.without(name, "pad"), one.without(name).keys(), one.merge(plain).keys(), T.nth(0).without("id")]
    queries += [one.merge(layer) for layer in layers] + [one.merge(plain, rng.choice(layers))]
    queries += [T.pluck(spec), T.with_fields("id", spec), T.without("pad", name), T.get_all(key, key).map(function)]
    queries += [T.map(lambda row: function(row).default(None)), T.filter(function)["id"], T.concat_map(function)]
    queries += [r.expr([key]).map(lambda id: T.get(id)[name]), r.expr([key]).map(lambda id: T.get(id).pluck(name))]
    queries += [T.merge(layer) for layer in layers] + [T.merge(rng.choice(layers), rng.choice(layers))]
    queries += [T.filter(function).merge(plain).without(name), T.without(name).merge(rng.choice(layers)).limit(3)]
    queries += [T.merge(rng.choice(layers)).pluck(spec, "n"), T.merge(layers[4])[name], one.without(spec)]
    queries += [T.without(spec), T.merge(rng.choice(layers)).merge(layers[4]), T.merge(plain).has_fields(spec)]
    queries += [zipped, zipped.pluck(spec, "id"), zipped.map(function), zipped.max("id")]
    queries += [one.update(layer, return_changes=changes) for layer in rng.sample(layers, 3)]
    queries += [r.expr([key, 0]).for_each(lambda id: T.get(id).update({"z": id}, return_changes=changes))]
    queries += [T.insert(literal(random_object(rng) | {"id": id}), conflict="update") for id in (key, 0)]
    queries += [one.update(rng.choice(layers)), T.update(rng.choice(layers)), T.get_all(1, index="n")["id"]]
    queries += [one.update(rng.choice(layers), return_changes=changes)["changes"]["new_val"].pluck(name), T]
    queries += [T.filter(function).update(plain), one.delete(return_changes=changes), T.filter(function).delete(), T]
    feeds = [T.pluck("id", spec).changes(), T.map(function).changes(), T.changes(squash=True)]
    return queries, [*feeds, T.filter(function).pluck(name).changes()]


def responses(tables, queries, feeds):
    world = FeedWorld()
    world.make_table("other", tables[1])
    world.run(T.insert(literal(tables[0])))
    world.run(T.index_create("n"))
    cursors = [world.open(feed)[0] for feed in feeds]
    return [response(world, query) for query in queries] + [cursor.first_batch().items for cursor in cursors]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(25))
def test_responses_match_those_for_decoded_rows(seed, monkeypatch):
    rng = Random(seed)
    monkeypatch.setattr(row_code, "MIN_ROWS", 1 if seed % 2 else 64)
    monkeypatch.setattr(partial_decoding, "MIN_PARTIAL_ROWS", 1)
    tables = [[random_row(rng, key) for key in range(ROWS)] for _ in range(2)]
    queries, feeds = random_queries(rng, tables[0])
    lazy = responses(tables, queries, feeds)
    monkeypatch.setattr(lazy_row, "MIN_LAZY_BYTES", inf)
    monkeypatch.setattr(EqJoin, "_plan_reads", lambda self: None)
    for query, found, expected in zip(queries + feeds, lazy, responses(tables, queries, feeds), strict=True):
        assert found == expected, ReQLEncoder().encode(query)[:500]


ONE = T.get(1)
NARROW_QUERIES = {
    "a field": ONE["n"],
    "a nested field": ONE["body"]["lines"][2],
    "whether the row exists": r.expr([ONE.ne(None), r.branch(ONE, 1, 0), ONE.not_(), ONE.do(lambda row: row.eq(None))]),
    "whether rows exist": r.range(100).filter(lambda n: T.get(n).ne(None)).count(),
    "whether a field exists": r.expr([ONE.has_fields("body"), ONE["body"].has_fields("none"), ONE["body"].ne(None)]),
    "whether a function finds a field": ONE.do(lambda row: [row.has_fields("body"), row.has_fields("none")]),
    "a scan for a field": T.has_fields("body").pluck("id"),
    "a slice": r.expr([ONE["body"]["lines"].slice(5, 6), ONE["body"]["lines"].limit(1), ONE["body"]["lines"][-1]]),
    "slices in a scan": T.map(lambda row: row["body"]["lines"].skip(79)),
    "an upsert": T.insert({"id": 1, "n": 3}, conflict="update"),
    "pluck": ONE.pluck("id", {"body": "title"}),
    "without": ONE.without("body"),
    "merge": ONE.merge(lambda row: {"m": row["n"] + 1}),
    "do": ONE.do(lambda row: [row["body"]["lines"].count(), row["body"]["lines"].nth(3)]),
    "a scan": T.filter(lambda row: row["body"]["title"] == "x").map(lambda row: row["body"]["lines"][0]),
    "without in a scan": T.without("body"),
    "merge in a scan": T.filter(r.row["n"] < 5).merge(lambda row: {"m": row["n"] + 1}).without("id"),
    "merge before pluck": T.merge(lambda row: {"m": OTHER.get(row["id"])}).pluck("m", "n"),
    "an update of a range": T.filter({"n": 0}).update({"n": 1}),
    "a deletion": ONE.delete(return_changes=True),
    "a deletion of a range": T.between(0, 5).delete(),
    "a subquery": r.range(100).map(lambda n: T.get(n % 2)["n"]).sum(),
    "a join": T.eq_join("id", OTHER).zip().pluck("n", "name"),
    "an update": ONE.update({"n": r.row["n"] + 1}),
    "an update with the time": ONE.update({"at": r.now()}),
    "returned changes": ONE.update({"n": 5}, return_changes=True),
}


@pytest.mark.sampled
@pytest.mark.parametrize("name", NARROW_QUERIES)
def test_large_field_is_not_decoded(name, monkeypatch):
    world = FeedWorld()
    world.make_table("other", [{"id": 1, "name": "x"}])
    world.run(T.insert([{"id": key, "body": {"lines": ["x" * 500] * 80, "title": "x"}, "n": 0} for key in range(2)]))
    world.run(T.index_create("n"))
    feeds = [world.open(query)[0] for query in (T.pluck("id", "n").changes(), T.changes(squash=True))]
    sizes, loads = [0], datum.loads
    for module in ("model.values.datum", "model.values.lazy_row", "reql.terms.joins"):
        monkeypatch.setattr(f"rewinddb.{module}.loads", lambda text: sizes.append(len(text)) or loads(text))
    kind, *_ = response(world, NARROW_QUERIES[name])
    for feed in feeds:
        feed.first_batch()
    assert isinstance(kind, str) and max(sizes) < 1000
