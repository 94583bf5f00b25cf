"""Each loop over a large value yields, also where a query would reach it only with a rare or huge argument.

`test_large_arguments` runs whole queries. Here, one function runs, and all bytecodes count, including those of a test's
`__hash__` or `__lt__`, which stand for a library's work on a large element.
"""

import math
from functools import partial
from itertools import pairwise
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.model import pacing
from rewinddb.model.rethinkdb import rapidjson
from rewinddb.model.values import datum, json_size, lazy_row, order, printing
from rewinddb.proxy.memory_relief import overflow_largest
from rewinddb.reql.geo import clip, edges, shapes
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.syntax.chunk_size import may_be_slow_per_row
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.tables import row_writer
from rewinddb.reql.terms import arrays, emit_arrays, joins, objects, pathspec, types
from tests.call_tracing import trace
from tests.reql.conftest import InstantFibers, SmallWorld
from tests.reql.execution.bytecode_kit import MAX_BYTECODES, Bench, ring

SIZE = 10_000
WIDE = {f"k{n}": {"n": 1} for n in range(SIZE)}
PAIRS = [[name, 1] for name in WIDE]


class Costly:
    """An element that takes about 20 bytecodes to hash or to compare."""

    def __init__(self, n):
        self.n = n

    def __hash__(self):
        return self.n + self.n + self.n + self.n + self.n

    def __lt__(self, other):
        return self.n < other.n


def with_env(function, *arguments):
    return lambda pace: function(SimpleNamespace(pace=pace, array_limit=math.inf), *arguments)


def vector(longitude, latitude):
    x, y = math.radians(longitude), math.radians(latitude)
    return math.cos(y) * math.cos(x), math.cos(y) * math.sin(x), math.sin(y)


SHORT_EDGES = list(pairwise(vector(1 + n / 5000, 5) for n in range(5000)))
DIAGONAL = [(vector(0, 0), vector(10, 10))]  # its box contains all of those, and it crosses none
FAR_EDGE = [(vector(50, 50), vector(51, 50))]


def with_holes(count):
    holes = [[[x + n % 50 / 10, y + n // 50 / 10] for x, y in ring(3, 0.01)] for n in range(count)]
    return [ring(4, 20), *holes]


def queues():
    return [SimpleNamespace(queued_bytes=lambda: 100, overflow=lambda: None) for _ in range(SIZE // 2)]


def read_groups(groups, pace):
    for group, value in groups.items(pace):
        assert [group, value] != [None, None]


CALLS = {  # each returns a function of `pace`, and is not counted itself
    "literals in a wide object": lambda: partial(datum.drop_literals, WIDE | {"z": {"$reql_type$": "LITERAL"}}),
    "a merge without literals": lambda: partial(datum.merge_plain, WIDE, WIDE),
    "the size of a message": lambda: partial(json_size.can_be_shown, PAIRS),
    "escaped quotes": lambda: partial(printing._rejoin, [b"a\\", b"b"] * SIZE),
    "the keys of JSON": lambda: partial(rapidjson._count_keys, WIDE),
    "nested paths": lambda: partial(pathspec.has_paths, WIDE, dict.fromkeys(WIDE, "n")),
    "many layers": lambda: with_env(objects.merge, *WIDE.values()),
    "pairs": lambda: with_env(types.object_from, iter(PAIRS)),
    "many arguments": lambda: partial(may_be_slow_per_row, [int(Term.MAKE_ARRAY), [1] * SIZE]),
    "the search for a long array": lambda: partial(row_writer._has_long_array, PAIRS),
    "groups": lambda: partial(read_groups, Grouped({n: (n, n) for n in range(SIZE)})),
    "many edges beside one": lambda: partial(clip.have_crossing, SHORT_EDGES, FAR_EDGE),
    "one edge beside many": lambda: partial(clip.have_crossing, DIAGONAL, SHORT_EDGES),
    "a line beside many edges": lambda: partial(clip.has_remaining_segment, DIAGONAL, False, SHORT_EDGES),  # noqa: FBT003
    "the nearest edge": lambda: partial(edges.nearest_of, vector(0, 0), SHORT_EDGES),
    "many holes": lambda: partial(shapes.Polygon, with_holes(500)),
    "their vertices": lambda: shapes.Polygon(with_holes(2000), pacing.never_yield).rings,
    "the edges of a long ring": lambda: shapes.Polygon([ring(3 * SIZE, 1)], pacing.never_yield).edges,
    "the members of many rows": lambda: partial(lazy_row.split_rows, [b'{"pad":"%b"}' % (b"x" * 3000)] * 5000),
    "many queues": lambda: partial(overflow_largest, queues(), SmallWorld().data.states, lambda: 10**9, 16, lambda: 0),
}


def longest_step(work):
    """Returns the most bytecodes that `work(pace)` executes without calling `pace`."""
    steps = [0]

    def on_call(frame, event, argument):
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        steps[-1] += event == "opcode"
        return on_call

    trace(lambda: work(lambda: steps.append(0)), on_call)
    return max(steps)


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_function_yields(name):
    assert 0 < longest_step(CALLS[name]()) < MAX_BYTECODES


@pytest.mark.slow
def test_sort_yields_between_runs():
    keys = [Costly(n * 7919 % 30_011) for n in range(4 * pacing.RUN_ITEMS)]

    def sort(pace):
        pacing.sort_stepwise(list(range(len(keys))), keys, pace)

    assert longest_step(sort) < longest_step(lambda pace: sorted(keys)) / 3


@pytest.mark.slow
@pytest.mark.parametrize(
    "combine",
    [arrays.set_intersection, arrays.set_difference, lambda env, left, right: emit_arrays._without(env, left, {0})],
    ids=["intersection", "difference", "difference in row code"],
)
def test_set_term_yields_between_lookups(combine, monkeypatch):
    items = list(map(Costly, range(SIZE)))
    keyed = dict(zip(items, items, strict=True))
    monkeypatch.setattr(order, "hashable_keys", lambda array, pace: array if combine.__name__ == "<lambda>" else [])
    monkeypatch.setattr(arrays, "_by_key", lambda env, array: keyed)
    assert 0 < longest_step(with_env(combine, items, items)) < MAX_BYTECODES


@pytest.mark.slow
@pytest.mark.parametrize("has_object", [False, True])
def test_join_with_many_matches_yields(has_object):
    world, table = Bench(9), r.table("many")
    world.make_table("many", [{"id": n, "k": 1, "o": {} if has_object else 0} for n in range(SIZE // 2)])
    world.run(table.index_create("k"))
    joined = table.limit(3).eq_join("k", table, index="k")
    for query in (joined.zip().pluck("id").count(), joined.count(), joined, joined.zip()):
        count, line = world.longest_step(query, math.inf, max_batch_rows=1000)
        assert count < MAX_BYTECODES, line


@pytest.mark.slow
def test_join_yields_while_it_decodes_many_matches(monkeypatch):
    monkeypatch.setattr(joins, "loads", lambda text: hash(Costly(1)))
    matches = {1: [b"{}"] * SIZE}
    assert 0 < longest_step(with_env(joins._decoded_pairs, [], [], matches)) < MAX_BYTECODES


def test_large_row_is_encoded_and_proposed_in_separate_steps(monkeypatch):
    events = []

    class Fibers(InstantFibers):
        def maybe_yield(self):
            events.append("yield")

    world, encode = SmallWorld(fibers=Fibers()), row_writer.stored_text
    world.make_table("t", [{"id": 1, "pad": "x" * row_writer.LARGE_ROW_BYTES}])
    writing = world.data.writing
    monkeypatch.setattr(row_writer, "stored_text", lambda *arguments: (encode(*arguments), events.append("text"))[0])
    monkeypatch.setattr(world.data, "writing", lambda *arguments: (writing(*arguments), events.append("batch"))[0])
    assert world.run(r.table("t").update({"n": 1}))["replaced"] == 1
    assert events[events.index("text") :][:3] == ["text", "yield", "batch"]
