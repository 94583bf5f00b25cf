"""Every term yields while it works on a large argument.

The test finds out by itself what a term accepts: it tries small values of each kind at each position, beside a few
ordinary arguments. Each call that succeeds is repeated with the large value, alone and in generated row code. It counts
the bytecodes between two yield points, so the result does not depend on the machine.
"""

from collections import Counter
from contextlib import suppress
from itertools import product

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder, RqlQuery

from rewinddb.model.errors import ReqlError
from rewinddb.reql.execution import evaluator
from rewinddb.reql.runtime import row_code
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.syntax.traits import WRITES_ROWS
from tests.call_tracing import trace
from tests.reql.execution.bytecode_kit import (
    COUNTED,
    LARGE,
    MAX_BYTECODES,
    OTHER,
    PLACES,
    SMALL,
    TABLE,
    Bench,
    callers,
    geometry,
    ring,
    values,
)

MAX_BATCH_BYTECODES = 4 * MAX_BYTECODES  # a batch of writes cannot yield, and has up to 256 rows
LONG_QUERY = evaluator.MAX_INLINE_QUERY_BYTES
MAX_TOTAL = 3_000_000  # ends a query whose work is the product of two large arguments

WITHOUT_LARGE_ARGUMENTS = {
    "numbers and times": """
        bit_not bit_sal bit_sar ceil circle date day day_of_week day_of_year during epoch_time floor get_nearest hours
        in_timezone iso8601 minutes mod month point random range round seconds time time_of_day timezone to_epoch_time
        to_iso8601 year
        """,
    "names": """
        db db_create db_drop grant index_create index_drop index_rename reconfigure set_write_hook table table_create
        table_drop table_list
        """,
    "syntax": "asc datum desc error func literal make_obj var",
    "they need a server": "changes http javascript",
}
EXEMPT = {Term[name.upper()] for names in WITHOUT_LARGE_ARGUMENTS.values() for name in names.split()}
"""The terms that accept none of `values`. Any other term fails the test unless it accepts one."""


def raw(query):
    return orjson.loads(ReQLEncoder().encode(query))


def notched(size):
    """A shell, and a hole that shares one of its edges."""
    shell = ring(size, 1)
    return [shell, [shell[0], shell[1], [0, 0], shell[0]]]


VALUE, COPY = [Term.VAR, [101]], [Term.VAR, [102]]  # equal values that share nothing
SEQUENCES = {"table": raw(TABLE), "stream": raw(TABLE["n"]), "groups": raw(TABLE.group("id").count())}
ORDINARY = [
    COPY,
    *map(raw, (1, "n", "", "string", "array", "object", r.expr([{"n": 1}]), r.expr({"n": "id"}), OTHER, OTHER.get(1))),
    [Term.DATUM, geometry("Point", [0, 1])],
    [Term.DATUM, geometry("LineString", [[-2, 0.1], [2, 0.1]])],
    [Term.DATUM, geometry("Polygon", [ring(3, 0.1)])],
    *(raw(r.expr(function)) for function in (lambda row: row, lambda row: [row], lambda left, right: right)),
    raw(r.expr(lambda row: OTHER.insert({"n": row}, durability="soft"))),
]
BY_CHUNK = {Term.MERGE, Term.INNER_JOIN, Term.OUTER_JOIN, Term.UNION}  # 256 rows, or a little for each sequence
ALL_PAIRS = {Term.INNER_JOIN, Term.OUTER_JOIN, Term.FOR_EACH}
KINDS = {Term.BRANCH: ("conditions", "groups"), **dict.fromkeys(ALL_PAIRS, ("objects", "table"))}
"""For the terms that treat all other kinds alike, and would take a minute to try them."""
OPTARGS = {Term.GET_INTERSECTING: {"index": "place"}}


def with_value(kind, body, *, is_generated=False):
    """Binds VALUE and COPY, directly or in a function that is mapped over one row."""
    stored = raw(r.table("values").get(kind if kind in values(SMALL) else "numbers")["value"])
    if is_generated:
        body = [Term.MAP, [[Term.MAKE_ARRAY, [VALUE]], [Term.FUNC, [[Term.MAKE_ARRAY, [101]], body]]]]
    return [Term.FUNCALL, [[Term.FUNC, [[Term.MAKE_ARRAY, [101, 102]], body]], stored, stored]]


def calls(spec):
    """Yields (kind, term) with that kind of value at each position. Further arguments are of one kind, or numbers."""
    optargs = OPTARGS.get(spec.id, {})
    counts = [count for count in range(max(1, spec.low), max(2, spec.low) + 1) if spec.takes_count(count)]
    for kind in KINDS.get(spec.id, (*values(SMALL), *SEQUENCES)):
        large = SEQUENCES.get(kind, VALUE)
        for count in counts:
            others = {1: [()], 2: product(ORDINARY)}.get(count) or [
                (*[first] * (count - 2), last) for last in ORDINARY for first in (COPY, 1, "n", raw(OTHER))
            ]
            if spec.id in OPTARGS:
                others = [(raw(PLACES),)]
            for rest, position in product(others, range(count)):
                yield kind, [spec.id, [*rest[:position], large, *rest[position:]], optargs]
        if spec.high is None and large is VALUE:
            for first in ([], [COPY], [raw(OTHER)], [raw(r.expr({"n": 1}))], [raw(r.expr([{"n": 1}]))]):
                yield kind, [spec.id, [*first, [Term.ARGS, [VALUE]]], optargs]


def loops_of(world, query):
    """Runs a query, and returns the lines that a frame ran for each element, with the terms that led there."""
    counts = Counter()

    def on_call(frame, event, argument):
        if not frame.f_code.co_filename.startswith(COUNTED) or world.fibers.is_applying:
            return None
        path = frozenset((one.f_code.co_filename, one.f_lineno) for one in callers(frame.f_back) if is_of_term(one))
        counts[frame.f_back, path, frame.f_back.f_lineno] += 1  # as by `map`
        return lambda frame, event, argument: counts.update([(frame, path, frame.f_lineno)])

    trace(lambda: world.run(query), on_call)
    return {
        (path, frame.f_code.co_filename, line) for (frame, path, line), count in counts.items() if count >= SMALL - 1
    }


def is_of_term(frame):
    name = frame.f_code.co_filename
    return "/terms/" in name and not name.endswith("control.py")


def accepted_queries(spec):
    """Returns a query for each kind that the term accepts, and one for each further loop that it has."""
    world, queries, seen = Bench(SMALL), [], set()
    for kind, call in calls(spec):
        with suppress(ReqlError):
            world.run(with_value(kind, call))
            for query in (with_value(kind, call), with_value(kind, call, is_generated=True)):
                if (loops := loops_of(world, query) or {kind}) - seen:
                    queries.append((f"{kind} in {orjson.dumps(call).decode()}", query))
                    seen |= loops
    return queries


def check_steps(queries, limit, *, size=LARGE, total=MAX_TOTAL):
    world = Bench(size)
    steps = {name: world.longest_step(query, total) for name, query in queries}
    assert world.fibers.count
    assert not [f"{name[:80]}: {count} until {line}" for name, (count, line) in steps.items() if count > limit]


@pytest.mark.slow
@pytest.mark.parametrize(
    "spec", [spec for spec in TERMS.values() if spec.high != 0 and spec.id not in EXEMPT], ids=lambda spec: spec.id.name
)
def test_term_yields(spec, monkeypatch):
    monkeypatch.setattr(row_code, "MIN_ROWS", 1)
    queries = accepted_queries(spec)
    assert queries, "add arguments that the term accepts to ORDINARY or OPTARGS"
    limit = MAX_BATCH_BYTECODES if spec.traits & WRITES_ROWS or spec.id in BY_CHUNK else MAX_BYTECODES
    check_steps(queries, limit, total=MAX_TOTAL // 6 if spec.id in ALL_PAIRS else MAX_TOTAL)


class Format(RqlQuery):
    term_type = Term.FORMAT


def on(kind, query):
    """Returns `query(value, copy)` for a large value and an equal one."""
    stored = r.table("values").get(kind)["value"]
    return r.do(stored, stored, query)


def in_row_code(kind, query):
    return on(kind, lambda value, copy: r.expr([value]).map(lambda one: query(one, copy)).count())


def inner(kind):
    """A shape within the large ring."""
    positions = ring(150, 0.5)
    text = orjson.dumps(geometry(kind, [positions] if kind == "Polygon" else positions))
    return r.json(text.decode())


def with_literal(value):
    literal = r.expr({"$reql_type$": "LITERAL"})
    return r.branch(value.type_of() == "ARRAY", value.append(literal), value.merge({"z": [literal]}))


def written(kind, change, **options):
    return r.table("values").get(kind).update(lambda row: {"out": change(row["value"])}, **options)["replaced"]


COMBINATIONS = {
    "an object as a literal": lambda: r.expr(values(LARGE)["wide object"] | {"pad": "x" * LONG_QUERY}).count(),
    "an array as a literal": lambda: r.expr([*values(LARGE)["objects"], "x" * LONG_QUERY]).count(),
    "a circle": lambda: r.circle([0, 0], 1000, num_vertices=LARGE).type_of(),
    "a polygon with a notch": lambda: r.geojson(
        r.json(orjson.dumps({"type": "Polygon", "coordinates": notched(LARGE)}).decode())
    ).type_of(),
    "a missing field": lambda: on("nested object", lambda value, _: value["none"]),
    "its message": lambda: on("nested object", lambda value, _: value["none"].default(lambda text: text.count())),
    "a missing template field": lambda: on("nested object", lambda value, _: Format("{x}", value)),
    "an extremum": lambda: on("nested object", lambda value, _: value.merge({"z": r.minval})),
    "a key that is too long": lambda: on("numbers", lambda value, _: OTHER.get(value)),
    "keys of an index": lambda: on("numbers", lambda value, _: PLACES.get_all(r.args(value), index="n").count()),
    "bounds of an index": lambda: on("numbers", lambda value, _: PLACES.between(value, [], index="n").count()),
    "literals in a merge": lambda: on(
        "wide object", lambda value, copy: value.merge(copy.merge({"n": [r.literal(1)]}))
    ),
    "a nested pluck": lambda: on("nested object", lambda value, _: value.pluck({"n": "id"}).count()),
    "a nested without": lambda: on("nested object", lambda value, _: value.without({"n": "id"}).count()),
    "a nested pattern": lambda: on("wide object", lambda value, copy: r.expr([value]).filter(copy).count()),
    "groups of each element": lambda: on("numbers", lambda value, _: r.expr([value]).group(r.row, multi=True).count()),
    "two sort keys": lambda: TABLE.order_by(lambda row: [row["n"]], "none").count(),
    "a sort key that fails": lambda: TABLE.limit(500).order_by("n", lambda row: r.error("never needed")).count(),
    "words": lambda: on("text", lambda value, _: value.add(value, value).split().count()),
    "a repeated search": lambda: on("objects", lambda value, _: r.range(3).map(value.contains).count()),
    "a sort in row code": lambda: in_row_code("objects", lambda value, _: value.order_by(lambda row: [row["n"]])),
    "a search in row code": lambda: in_row_code("objects", lambda value, _: value.contains({}, {"n": 1})),
    "escaped quotes": lambda: on("names", lambda value, _: value.map(lambda name: name + '"').to_json_string().count()),
    "control characters": lambda: on("objects", lambda value, _: value.append("\x01").to_json_string().count()),
    "JSON with spaces": lambda: on("JSON text", lambda value, _: r.json(r.add('{"n": ', value, "}")).count()),
    "an update function": lambda: written("objects", lambda value: value.map(lambda row: row.merge({"n": 0}))),
    "a changed primary key": lambda: r.table("values").get("numbers").replace(lambda row: row.merge({"id": 0})),
    "duplicates": lambda: r.table("values").insert(r.table("values").between("n", "p")),
    "rows that stay the same": lambda: TABLE.insert(TABLE, conflict="update"),
    "an extremum in an object": lambda: on("wide object", lambda value, _: value.merge({"z": r.minval})),
    "a literal in an array": lambda: on("objects", lambda value, _: r.expr({}).merge({"n": with_literal(value)})),
    "a literal in an object": lambda: on("wide object", lambda value, _: r.expr({}).merge({"n": with_literal(value)})),
    "a wide object in a message": lambda: on("wide object", lambda value, _: value["none"]),
    "a wide object with control characters": lambda: on(
        "wide object", lambda value, _: value.merge({"z": "\x01"}).to_json_string().count()
    ),
    "a wide object in JSON": lambda: on("wide object", lambda value, _: r.json(value.to_json_string()).count()),
    "fractions among long strings": lambda: on(
        "numbers", lambda value, _: value.map(lambda n: [(n * 1e4).floor() + 0.5, "x" * 70]).to_json_string().count()
    ),
    "a long JSON array": lambda: on(
        "names", lambda value, _: r.json(value.map(lambda name: name + "x" * 60).to_json_string())
    ),
    "nested paths": lambda: on("paths", lambda value, _: r.expr({}).pluck(value)),
    "nested paths that exist": lambda: on(
        "wide object",
        lambda value, _: value.has_fields(value.without("id", "n").keys().map([r.row, "n"]).coerce_to("object")),
    ),
    "paths that exist": lambda: on("wide object", lambda value, _: value.has_fields(value.keys())),
    "pairs from a stream": lambda: TABLE.map([r.row["id"].coerce_to("string"), 1]).coerce_to("object").count(),
    "a pattern in row code": lambda: in_row_code("objects", lambda value, _: value.filter({"n": 1, "id": 2})),
    "a pattern on mixed rows": lambda: in_row_code("objects", lambda value, _: value.append(None).filter({"n": 1})),
    "groups of one row": lambda: on("numbers", lambda value, _: r.expr([{"n": value}]).group("n", multi=True).count()),
    "two long lines": lambda: on("line", lambda value, _: value.intersects(inner("LineString"))),
    "a route that stays outside": lambda: on("line", lambda value, _: value.intersects(inner("Polygon"))),
    "the nearest of many edges": lambda: r.circle([0, 0], 9, num_vertices=500).distance(r.point(1, 1)),
    "many indexed polygons": lambda: r.table("areas").get_intersecting(r.point(0, 0), index="area").count(),
    "many near polygons": lambda: r.table("areas").get_nearest(r.point(0, 0), index="area").count(),
    "a wide row": lambda: OTHER.insert({"wide": [[1] * 9] * 12_000, "pad": "x" * LONG_QUERY}),
    "a nondeterministic update": lambda: TABLE.limit(256).update({"n": [r.random()] * 30}, non_atomic=True),
    "many write results": lambda: on("integers", lambda value, _: r.expr([1]).for_each(lambda _: value.map({"n": 1}))),
    "a wide write result": lambda: on("paths", lambda value, _: r.expr([1, 2]).for_each(lambda _: value)),
    "a few large binaries": lambda: r.expr([r.binary(bytes(50_000))] * 15).count(),
    "equal objects": lambda: on("wide object", lambda value, copy: value == copy),
    "merged objects": lambda: on("paths", lambda value, _: r.expr({}).merge(value.merge({"z": []})).count()),
    "fields without literals": lambda: on(
        "wide object", lambda value, _: r.expr({}).merge(lambda _: {"n": r.literal(value)})
    ),
    "joined objects": lambda: r.expr([{"k": "wide object"}]).eq_join("k", r.table("values")).zip().count(),
    "many strings with quotes": lambda: on(
        "names", lambda value, _: value.append('"').append(0.1).to_json_string().count()
    ),
    "many values to find": lambda: on("numbers", lambda value, _: r.expr([1]).contains(r.args(value))),
    "wide JSON": lambda: on(
        "paths", lambda value, _: r.json(value.merge({"z": "x" * 100_000}).to_json_string()).count()
    ),
    "a write hook": lambda: r.table("hooked").insert(r.table("values").get("objects")),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", COMBINATIONS)
def test_combination_yields(name, monkeypatch):
    """The options, errors and nested values that the search above does not find."""
    monkeypatch.setattr(row_code, "MIN_ROWS", 1)
    is_write = name in ("rows that stay the same", "an update function", "a nondeterministic update")
    check_steps([(name, COMBINATIONS[name]())], MAX_BATCH_BYTECODES if is_write else MAX_BYTECODES)


CHEAP_LOOPS = {
    "a notch": lambda size: r.geojson(r.json(orjson.dumps({"type": "Polygon", "coordinates": notched(size)}).decode())),
    "a polygon's edges": lambda size: on("polygon", lambda value, _: value.distance(r.point(5, 5))),
    "distinct arrays": lambda size: on("pairs", lambda value, _: value.distinct().count()),
    "names in pluck": lambda size: on("names", lambda value, _: r.expr({}).pluck(r.args(value))),
    "paths in pluck": lambda size: on("names", lambda value, _: r.expr({}).pluck(value)),
    "paths in without": lambda size: on("names", lambda value, _: r.expr({}).without(value)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CHEAP_LOOPS)
def test_loop_over_library_calls_yields(name):
    """These take few bytecodes for each element, but much time in C."""
    check_steps([(name, CHEAP_LOOPS[name](3 * LARGE))], MAX_BYTECODES, size=3 * LARGE, total=6 * MAX_TOTAL)
