"""Queries that differ only in literals are compiled once, and each gets its own result."""

from functools import reduce

import pytest
from rethinkdb import r

from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.execution.evaluator import ReqlEvaluator

T = r.table("t")


@pytest.fixture
def compiled(world):
    """Has one compiler for each query that was compiled."""
    compilers = []

    def new_compiler(maybe_yield):
        compilers.append(Compiler(maybe_yield))
        return compilers[-1]

    world.evaluator = ReqlEvaluator(world, new_compiler)
    return compilers


WRITES = {
    "update": lambda n: T.get(1).update({"a": r.row["a"] + 1, "s": f"text {n}", "n": n, "deep": {"x": n / 2}}),
    "function": lambda n: T.get(1).update(lambda row: {"a": row["a"] + 1, "s": f"text {n}"}),
    "replace": lambda n: T.get(1).replace(lambda row: {"id": 1, "a": row["a"], "n": n}),
    "insert": lambda n: T.insert({"id": n, "at": r.expr(1) + n, "s": f"text {n}"}),
    "times": lambda n: T.get(1).update(
        {"a": r.row["a"], "t": {"$reql_type$": "TIME", "epoch_time": n, "timezone": "Z"}}
    ),
    "flags": lambda n: T.get(1).update({"a": r.row["a"], "yes": True, "none": None, "n": n}),
}


@pytest.mark.parametrize("name", WRITES)
def test_writes_share_a_shape(world, compiled, table, name):
    table("t", [{"id": 1, "a": 0}])
    make = WRITES[name]
    world.run(make(2))
    before = len(compiled)
    for n in (3, 4, 2**53, -1.5):
        world.run(make(n), durability="soft")
        reference = {"id": n} if name == "insert" else {"id": 1}
        row = world.run(T.get(reference["id"]))
        assert row.get("s", f"text {n}") == f"text {n}"
        assert row.get("n", n) == n
        assert row.get("deep", {"x": n / 2}) == {"x": n / 2}
        assert (row.get("yes", True), row.get("none")) == (True, None)
        if name == "times":
            assert row["t"]["epoch_time"] == n
    if name != "times":  # what a pseudo-type holds is checked when it is compiled
        assert len(compiled) <= before + 2


def test_cached_shape_reports_the_same_backtrace(failure, table):
    table("t", [{"id": 1, "a": "x"}])
    first = failure(T.get(1).update({"n": 5, "b": r.row["a"].add(1)})["first_error"].coerce_to("number"))
    again = failure(T.get(1).update({"n": 6, "b": r.row["a"].add(1)})["first_error"].coerce_to("number"))
    assert first == again


ROWS = [{"id": 1, "n": 1, "l": [1]}, {"id": 2, "n": 2, "l": []}, {"id": 3, "s": "a1"}]

READS = {
    "filter": (lambda n: T.filter({"n": n}).count(), [0, 1, 1, 0]),
    "merge": (lambda n: T.get(3).merge({"n": n})["n"], [0, 1, 2, 3]),
    "append": (lambda n: T.get(1)["l"].append(n), [[1, 0], [1, 1], [1, 2], [1, 3]]),
    "set_insert": (lambda n: T.get(1)["l"].set_insert(n), [[1, 0], [1], [1, 2], [1, 3]]),
    "default": (lambda n: T.get(3)["n"].default(n), [0, 1, 2, 3]),
    "defaults of rows": (lambda n: T.map(r.row["n"].default(n)).sum(), [3, 4, 5, 6]),
    "branch": (lambda n: r.branch(T.get(1)["n"].gt(n), n, "no"), [0, "no", "no", "no"]),
    "first argument": (lambda n: r.expr(n) + T.get(1)["n"], [1, 2, 3, 4]),
    "contains": (lambda n: T.filter(lambda row: r.expr([n, n + 1]).contains(row["n"])).count(), [1, 2, 1, 0]),
    "slice": (lambda n: T.order_by("id")["id"].slice(n, n + 1), [[1], [2], [3], []]),
    "nth": (lambda n: T.order_by(index="id").nth(n).default({})["id"].default(None), [1, 2, 3, None]),
    "match": (lambda n: T.filter(r.row["s"].match(f"a{n}")).count(), [0, 1, 0, 0]),
    "times": (lambda n: r.epoch_time(n).during(r.epoch_time(1), r.epoch_time(n + 1)), [False, True, True, True]),
    "point": (lambda n: r.point(n, 0).to_geojson()["coordinates"][0], [0, 1, 2, 3]),
    "for_each": (lambda n: r.expr([n]).for_each(lambda id: T.get(id).update({"x": 1}))["skipped"], [1, 0, 0, 0]),
    "the whole query": (lambda n: r.expr([n, {"a": n}])[0], [0, 1, 2, 3]),
    "text": (lambda n: r.expr(f"a,{n}").split(",")[1], ["0", "1", "2", "3"]),
    "json": (lambda n: r.expr({"a": [n]}).to_json_string(), [f'{{"a":[{n}]}}' for n in range(4)]),
    "type": (lambda n: r.expr([n, "a"][n % 2]).type_of(), ["NUMBER", "STRING", "NUMBER", "STRING"]),
    "do": (lambda n: r.do(n, T.get(1)["n"], lambda x, y: x + y), [1, 2, 3, 4]),
    "an array": (lambda n: r.expr([n, 5]).sum(), [5, 6, 7, 8]),
    "an array with terms": (lambda n: r.expr([n, T.get(1)["n"]]).map(lambda x: x + 1).sum(), [3, 4, 5, 6]),
    "an object with terms": (lambda n: r.expr({"b": {"c": [n], "d": T.get(1)["n"]}})["b"]["c"][0], [0, 1, 2, 3]),
    "an object made for each row": (lambda n: T.map(lambda row: {"a": n, "b": row["id"]})["a"].sum(), [0, 3, 6, 9]),
    "a literal made for each row": (lambda n: T.map(lambda row: {"a": n})["a"].sum(), [0, 3, 6, 9]),
    "args": (lambda n: T.get_all(r.args([n, 3])).count(), [1, 2, 2, 2]),
    "count": (lambda n: T["n"].count(n), [0, 1, 1, 0]),
    "union": (lambda n: r.union([n], T["id"]).sum(), [6, 7, 8, 9]),
    "fold": (lambda n: T["id"].fold(n, lambda x, y: x + y), [6, 7, 8, 9]),
    "time": (lambda n: r.time(2024, 1, n + 1, "Z").day(), [1, 2, 3, 4]),
    "names": (lambda n: r.object(f"a{n}", T.get(1)["n"]).keys(), [["a0"], ["a1"], ["a2"], ["a3"]]),
    "arrays": (lambda n: T.get(1).update({"l": [n, [n]], "m": r.row["n"]}, return_changes="always")["changes"][0][
        "new_val"]["l"], [[0, [0]], [1, [1]], [2, [2]], [3, [3]]]),
}  # fmt: skip


@pytest.mark.parametrize("name", READS)
def test_reads_share_a_shape(world, compiled, table, name):
    """Compiling one of these takes ten times as long as running it."""
    table("t", ROWS)
    make, expected = READS[name]
    assert world.run(make(0)) == expected[0]
    before = len(compiled)
    assert [world.run(make(n)) for n in (1, 2, 3)] == expected[1:]
    assert len(compiled) == before


def test_variable_that_hides_an_outer_one_keeps_its_value(world):
    def bind(variable, value, body):
        return [64, [[69, [[2, [variable]], body]], value]]  # value.do(variable => body)

    assert world.run(bind(5, 10, bind(5, 20, bind(6, 30, [10, [5]])))) == 20


def test_field_names_are_not_lifted(world, compiled, table):
    table("t", ROWS)
    for names in (["id", "n"], [{"l": True}], [["id"], "l"]):
        before = len(compiled)
        world.run(T.pluck(*names))
        assert len(compiled) == before + 1


@pytest.mark.parametrize(
    "query",
    [
        r.expr(1).eq([1, 2, 3]),
        r.expr([[1, 2, 3]]),
        r.expr([[{"a": [[1, 2, 3]]}]]),
        r.expr([1, [1, 2, 3]]).nth(0),
        r.expr([1]).append([1, 2, 3]),
        r.expr({}).merge({"a": {"b": [1, 2, 3]}}),
        T.insert({"id": 9, "l": [1, 2, 3]}),
    ],
)
def test_array_limit_applies_to_lifted_literals(world, failure, table, query):
    table("t", ROWS)
    for limit in (3, 2, 2):
        if limit == 3:
            world.run(query, array_limit=limit)
        else:
            kind, message, _ = failure(query, array_limit=limit)
            assert kind == "ReqlResourceLimitError"
            assert message.startswith("Array over size limit `2`.")


@pytest.mark.parametrize("data", [[[24, [1, 2]]], {"a": [17, [3, 4]]}, [[69, [[2, [7]], [10, [7]]]]], [[15, ["t"]]]])
def test_datum_that_resembles_a_term_stays_data(world, data):
    """Some drivers send arrays unescaped, inside a DATUM term."""
    datum = [1, data]
    assert world.run(datum) == data
    assert world.run([2, [datum, 1]]) == [data, 1]


def or_chain(field, first):
    return T.filter(lambda row: reduce(r.or_, [row[field].eq(first + at) for at in range(120)])).count()


def test_long_or_chain_is_compiled_once(run, compiled, table):
    table("t", [{"id": at, "customer": at} for at in range(3)])
    assert [run(or_chain("customer", first)) for first in range(4)] == [3, 2, 1, 0]
    assert len(compiled) == 1


@pytest.mark.slow
def test_cache_of_shapes_is_bounded_in_bytes(run, compiled, table, monkeypatch):
    monkeypatch.setattr("rewinddb.reql.execution.evaluator.MAX_TOTAL_KEY_BYTES", 12_000)  # two chains
    table("t", [])
    counts = []
    for field in "ababcba":
        run(or_chain(field, 0))
        counts.append(len(compiled))
    assert counts == [1, 2, 2, 2, 3, 3, 4]
