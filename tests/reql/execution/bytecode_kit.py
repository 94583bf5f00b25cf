"""Counts the bytecodes that a query runs between its yield points."""

import math
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from random import Random

import orjson
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlError
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.context.responses import Interrupted
from rewinddb.reql.execution import evaluator
from tests.call_tracing import trace
from tests.reql.conftest import InstantFibers, SmallWorld

SMALL, LARGE = 9, 5000
MAX_BYTECODES = 80_000  # so a loop without a yield may take 16 for each element
BYTECODE_S = 5e-7  # a slow machine, for the code that decides by time
COUNTED = (*(str(Path(evaluator.__file__).parents[2] / package) for package in ("reql", "model")), "<row code>")


def ring(size, radius):
    angles = [2 * math.pi * n / size for n in range(size)]
    return [[radius * math.cos(angle), radius * math.sin(angle)] for angle in [*angles, 0]]


def geometry(kind, coordinates):
    return {"$reql_type$": "GEOMETRY", "type": kind, "coordinates": coordinates}


@cache
def values(size):
    """A value of each kind, with `size` elements."""
    rng = Random(size)
    numbers = [rng.random() for _ in range(size)]
    objects = [{"id": n, "n": number} for n, number in enumerate(numbers)]
    names = [f"k{n}" for n in range(size)]
    return {
        "numbers": numbers,
        "integers": list(range(1, size + 1)),
        "names": names,
        "objects": objects,
        "names and values": [part for name in names for part in (name, 1)],
        "paths": {name: name for name in names},
        "conditions": [False, 1] * size + [1],
        "pairs": [[name, [1]] for name in names],
        "joined rows": [{"left": one, "right": one} for one in objects],
        "wide object": {"id": 1, "n": 1} | {name: {"n": 1} for name in names},
        "nested object": {"id": 1, "n": objects},
        "array of one array": [objects],
        "array of one object": [{"id": 1, "n": objects}],
        "text": 'Größe "{n}"\x01 ' * size,
        "JSON text": orjson.dumps(objects).decode(),
        "binary": make_binary("é ".encode() * size),
        "positions": ring(size, 1),
        "line": geometry("LineString", ring(size, 1)[:-1]),
        "polygon": geometry("Polygon", [ring(size, 1)]),
        "GeoJSON": {"type": "Polygon", "coordinates": [ring(size, 1), ring(size, 0.5)]},
    }


TABLE, OTHER, PLACES = r.table("t"), r.table("other"), r.table("places")


class BytecodeFibers(InstantFibers):
    """Records the most bytecodes of the query engine between two yield points, and the line that ended them."""

    def __init__(self):
        self.count = self.yielded_at = self.longest = 0
        self.longest_line = ""
        self.last = math.inf
        self.is_applying = False

    def maybe_yield(self):
        if self.count - self.yielded_at > self.longest:
            lines = (f"{Path(one.f_code.co_filename).name}:{one.f_lineno}" for one in callers(sys._getframe(1)))
            self.longest, self.longest_line = self.count - self.yielded_at, " < ".join(lines)
        self.yielded_at = self.count
        if self.count > self.last:
            self.last = math.inf
            raise Interrupted("That is enough.")

    def run_s(self):
        return (self.count - self.yielded_at) * BYTECODE_S

    def on_call(self, frame, event, argument):
        if self.is_applying or not frame.f_code.co_filename.startswith(COUNTED):
            return None
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return self.on_bytecode

    def on_bytecode(self, frame, event, argument):
        self.count += 1


def callers(frame):
    while frame.f_code.co_filename != evaluator.__file__ and frame.f_back is not None:
        yield frame
        frame = frame.f_back


class Bench(SmallWorld):
    def __init__(self, size):
        super().__init__(fibers=BytecodeFibers())
        self.query_stats = QueryStats(0, lambda: self.data.catalog)  # index advice takes a sample of fixed size
        self.make_table("values", [{"id": kind, "value": value} for kind, value in values(size).items()])
        self.make_table("t", values(size)["objects"])
        self.make_table("other", [{"id": 1, "n": 1}])
        self.make_table("places", [{"id": 1, "place": values(size)["polygon"]}])
        self.run(PLACES.index_create("place", geo=True))
        self.run(PLACES.index_create("n"))
        self.make_table("areas", [{"id": n, "area": values(SMALL)["polygon"]} for n in range(size // 25)])
        self.run(r.table("areas").index_create("area", geo=True))
        self.make_table("hooked", [])
        self.run(r.table("hooked").set_write_hook(lambda _, old, new: new.merge({"ids": new["value"]["id"]})))
        apply = self.machine.apply

        def apply_uncounted(entries):  # a server applies entries outside the query
            self.fibers.is_applying = True
            apply(entries)
            self.fibers.is_applying = False

        self.machine.apply = apply_uncounted

    def seconds(self):
        return self.fibers.count * BYTECODE_S

    cpu_seconds = seconds

    def longest_step(self, query, total, **options):
        """Returns the most bytecodes without a yield, and where they were spent. An error takes its time as well."""
        fibers = self.fibers
        body = ReQLEncoder().encode([1, query, options]).encode()

        def run():
            with suppress(ReqlError, Interrupted):
                response = self.evaluator.start(body, self.context("admin"))
                while response.cursor is not None:
                    fibers.maybe_yield()
                    response = response.cursor.next_batch()

        while self.machine.build_step():
            pass
        fibers.yielded_at, fibers.longest, fibers.last = fibers.count, 0, fibers.count + total
        trace(run, fibers.on_call)
        fibers.last = math.inf
        fibers.maybe_yield()
        return fibers.longest, fibers.longest_line
