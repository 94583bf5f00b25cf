"""A scan that uses the column cache has the rows, the order, the error and the statistics of one that does not."""

import random

import orjson
import pytest
from rethinkdb import r

from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ReqlError, ReqlOpFailedError
from rewinddb.model.log.effect import Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.tables import cached_scans
from tests.memory_engine import MemoryEngine
from tests.reql.conftest import SmallWorld

T = r.table("t")
ROWS = 2400
TIME = {"$reql_type$": "TIME", "epoch_time": 5, "timezone": "+00:00"}
POINT = {"$reql_type$": "GEOMETRY", "coordinates": [1, 2], "type": "Point"}
BINARY = {"$reql_type$": "BINARY", "data": "AA=="}
ODD = [None, True, False, 0, 1, -0.0, 2.5, 1e300, "", "é", "a" * 40, "a" * 41, [], [1], [None], {}, {"x": 1}]
ODD += [[{"x": 1}], {"x": None}, {"y": 1}, TIME, POINT, BINARY]


def new_row(rng, key, oddity):
    """Each field is missing or of another type with the probability `oddity`; `any` always is."""
    usual = {
        "n": rng.randrange(300),
        "f": rng.random(),
        "s": rng.choice(["new", "paid", "sent", "a" * 40 + rng.choice("xy")]),
        "o": {"x": rng.randrange(20), "y": {"z": rng.randrange(3)}, "rest": "text"},
        "tags": rng.sample(range(30), 2),
        "ü": rng.randrange(5),
    }
    row = {name: rng.choice(ODD) if rng.random() < oddity else value for name, value in usual.items()}
    return {"id": key, "any": rng.choice(ODD)} | {name: one for name, one in row.items() if rng.random() >= oddity}


def new_filter(rng):
    n, s, odd = rng.randrange(300), rng.choice(["new", "sent", "a" * 40 + "x"]), rng.choice(ODD)
    return rng.choice(
        [
            {"s": s},
            {"n": n},
            {"any": odd},
            {"o": {"x": n % 20}},
            {"any": {"type": "Point"}},
            lambda row: row["any"] == r.expr(odd),
            lambda row: row["any"] > r.expr(odd),
            lambda row: row["any"] <= r.expr(odd),
            lambda row: row["any"] != r.expr(odd),
            lambda row: (row["s"] == s) & (row["n"] > n),
            lambda row: (row["n"] < n // 10) & (row["f"] + 1 > 1.5),
            lambda row: (row["f"] + 1 > 1.5) & (row["n"] == n),
            lambda row: (row["n"] == n) | (row["s"] == s),
            lambda row: row["n"].default(0) < 9,
            lambda row: (row["o"]["x"] == n % 20) & (row["s"] == s),
            lambda row: (row["o"]["y"]["z"] == 1) & (row["n"] >= 290),
            lambda row: row["o"].has_fields("x") & (row["n"] == n),
            lambda row: row["tags"].contains(n % 30) & (row["n"] < 50),
            lambda row: r.expr([n, 1, 2]).contains(row["n"]),
            lambda row: row["s"].match("^se") & (row["ü"] == 1),
            lambda row: row["n"] % 50 == 0,
        ]
    )


def new_query(rng):
    low = rng.randrange(ROWS)
    rows = rng.choice([T, T, T, T.between(low, low + ROWS), T.order_by(index="id")])
    for _ in range(rng.choice([0, 1, 1, 1, 2])):
        rows = rows.filter(new_filter(rng), **rng.choice([{}, {}, {}, {}, {"default": True}, {"default": r.error()}]))
    field, count = rng.choice(["n", "f", "s", "any"]), rng.choice([3, 100, 500])
    return rng.choice(
        [
            rows,
            rows.limit(count),
            rows.count(),
            rows.sum("f"),
            rows.avg(lambda row: row["o"]["x"]),
            rows.max(field),
            rows.group("s").sum("f"),
            rows.group(field).min("f"),
            rows.group("tags", multi=True).count(),
            rows[field].distinct(),
            rows.order_by(r.desc(field)).limit(count),
            rows.order_by("s", lambda row: row["n"] + 1).limit(count),
            rows.pluck("o", "any"),
            rows.map(lambda row: row["o"]["y"]["z"]),
            rows.map(lambda row: [row["n"] + 1, row["s"]]).limit(count),
            rows.map(lambda row: row["f"] * 2).map(lambda f: f + 1).nth(count),
            rows.concat_map(lambda row: row["tags"]),
            rows.fold(0, lambda total, row: total + row["n"]),
            rows.contains(lambda row: row["n"] + 1 == count),
            rows.merge({"more": 1}),
        ]
    )


def put(table_id, row):
    return Kind.PUT_ROW, table_id, primary_key_bytes(row["id"]), orjson.dumps(row, option=orjson.OPT_SORT_KEYS)


def table_id(world):
    return world.machine.catalog.databases["test"].tables["t"].table_id


def erase(world, key):
    table, name = world.machine.catalog.tables[table_id(world)], f"e{world.machine.applied_index}"
    keys = KeyDigests.of("secret", [primary_key_bytes(key)])
    tables = ((table.table_id, table.uuid),)
    erasure = Erasure(id=name, name="t", cluster_id="00", log_index=0, tables=tables, keys=keys)
    world.apply(
        ERASURE_LIST.put(world.machine.catalog, name, erasure),
        (Kind.DELETE_ROW, table.table_id, primary_key_bytes(key)),
    )


def outcome(world, query, steps=()):
    """Returns the texts or the error of a query, and the rows that it has read. A step runs at each yield point."""
    steps, traffic = list(steps), world.traffic(table_id(world))
    world.fibers.maybe_yield = lambda: steps.pop(0)() if steps and world.data.states.unpinned else None
    before = traffic.read
    try:
        response = world.start(query)
        found = list(response.items)
        while response.cursor is not None:
            response = response.cursor.next_batch()
            found += response.items
    except ReqlError as error:
        found = type(error), error.message, error.path
    for step in steps:
        step()
    return found, traffic.read - before


@pytest.fixture
def cached_rows(monkeypatch):
    """Has the number of rows of each chunk that came from the cache."""
    counts, rows_of = [], cached_scans.CachedScan.rows_of

    def counting(self, chunk, read):
        counts.append(chunk.row_count)
        return rows_of(self, chunk, read)

    monkeypatch.setattr(cached_scans.CachedScan, "rows_of", counting)
    return counts


class Twins:
    """Two worlds with the same history, of which only `cached` has a column cache."""

    def __init__(self, rng):
        self.rng, self.oddity = rng, rng.choice([0, 0.0005, 0.002, 0.1])
        self.worlds = self.cached, self.plain = SmallWorld(), SmallWorld()
        self.plain.machine.engine.columns.resize(0)
        rows = [new_row(rng, 2 * key, self.oddity) for key in range(ROWS)]
        for world in self.worlds:
            world.make_table("t", rows)

    def new_write(self):
        """Returns a function that changes a world. The largest entries are divided."""
        rng, count = self.rng, self.rng.choice([1, 1, 5, 5, 40, 40, 1000])
        low = rng.randrange(2 * ROWS)
        keys = rng.choice([rng.sample(range(2 * ROWS), count), range(low, low + count)])
        rows = {key: None if rng.random() < 0.4 else new_row(rng, key, self.oddity) for key in keys}

        def write(world):
            into = table_id(world)
            deleted = [(Kind.DELETE_ROW, into, primary_key_bytes(key)) for key, row in rows.items() if row is None]
            world.apply(*deleted, *(put(into, row) for row in rows.values() if row is not None))

        return write

    def disturb(self):
        rng, kind = self.rng, self.rng.random()
        if kind < 0.5:
            write = self.new_write()
            for world in self.worlds:
                write(world)
        elif kind < 0.53:
            key = rng.randrange(ROWS)
            for world in self.worlds:
                erase(world, key)
        elif kind < 0.56:  # as an in-place restore does
            rows = [new_row(rng, 2 * key, self.oddity) for key in range(ROWS)]
            for world in self.worlds:
                world.apply((Kind.DROP_TABLE, table_id(world)))
                world.make_table("t", rows)
        elif kind < 0.59:  # as a snapshot does, here with other rows at the same log index
            rows = [new_row(rng, key, self.oddity) for key in range(0, 2 * ROWS, 100)]
            for world in self.worlds:
                replace_engine(world, rows)
        elif kind < 0.7:
            self.cached.machine.engine.columns.resize(rng.choice([100_000, 200_000, 1 << 20, 1 << 20]))


def replace_engine(world, rows):
    old, engine = world.machine.engine, MemoryEngine()
    engine._table, engine.applied_index = old._table.copy(), old.applied_index
    engine.columns.resize(old.columns.limit_bytes)
    for _, into, key, text in (put(table_id(world), row) for row in rows):
        if (name := b"r" + into.to_bytes(4) + key) in engine._table:
            engine._table[name] = text
    world.machine.switch(engine)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_cached_scans_equal_uncached_ones(seed, cached_rows):
    rng = random.Random(seed)
    twins, errors = Twins(rng), 0
    for _ in range(40):
        query = new_query(rng)
        for _ in range(3):
            writes = [twins.new_write()] if rng.random() < 0.2 else []
            cached, plain = (outcome(one, query, [lambda w=one, f=f: f(w) for f in writes]) for one in twins.worlds)
            assert cached == plain, query
            errors += isinstance(plain[0], tuple)
            twins.disturb()
            columns = twins.cached.machine.engine.columns
            assert columns.size_bytes <= columns.limit_bytes + 1000
    assert sum(cached_rows) > 10 * ROWS
    assert errors or twins.oddity < 0.1


@pytest.fixture
def warm():
    """A world whose cache has the field `n`, which is 1 in every row."""
    world = SmallWorld()
    world.make_table("t", [{"id": key, "n": 1, "text": "x" * 300} for key in range(ROWS)])
    for _ in range(2):
        world.run(T.sum("n"))
    return world


def test_only_repeated_scans_load_blocks(cached_rows):
    world = SmallWorld()
    world.make_table("t", [{"id": key, "n": 1} for key in range(ROWS)])
    world.run(T.sum("n"))
    assert not cached_rows
    world.run(T.sum("n"))
    assert sum(cached_rows) == ROWS - 80  # the first two chunks are short


def test_repeated_scan_reads_only_the_rows_that_were_written(warm):
    warm.run(T.get(1000).update({"n": 5}))
    warm.machine.engine.scan_chunk, scan_chunk = None, warm.machine.engine.scan_chunk
    warm.machine.engine.scan_values = lambda low, high, limit, reverse: (
        (found := scan_chunk(low, high, limit))[1],
        found[0][-1] if limit < 256 else pytest.fail("it has scanned a full chunk"),
    )
    assert warm.run(T.sum("n")) == ROWS + 4


def test_table_that_changes_faster_than_it_is_scanned_loads_nothing(warm, cached_rows):
    for n in range(3):
        warm.apply(*(put(table_id(warm), {"id": key, "n": n}) for key in range(0, ROWS, 4)))
        assert warm.machine.engine.columns.size_bytes == 0
        warm.run(T.sum("n"))
    assert not cached_rows


def test_scan_keeps_its_state_while_a_later_one_refreshes_the_cache(warm):
    def overtake():
        warm.apply(put(table_id(warm), {"id": 2000, "n": 100}))
        assert warm.run(T.sum("n")) == ROWS + 99

    assert outcome(warm, T.sum("n"), [overtake])[0] == [b"%d" % ROWS]
    assert warm.run(T.sum("n")) == ROWS + 99


def test_scan_sees_no_part_of_a_divided_entry(warm):
    sums = []
    warm.machine.between_steps, warm.machine.build_step = lambda: sums.append(warm.run(T.sum("n"))), lambda: False
    added = [{"id": -key, "n": 0} for key in range(1, 2000)]
    warm.apply(*(put(table_id(warm), row) for row in [{"id": 500, "n": 2}, *added, {"id": 2000, "n": 2}]))
    assert len(sums) > 3 and set(sums) == {ROWS}
    assert warm.run(T.sum("n")) == ROWS + 2


def test_erasure_empties_the_cache_and_ends_a_scan_of_it(warm):
    (kind, message, _), _ = outcome(warm, T.sum("n"), [lambda: None] * 3 + [lambda: erase(warm, 2000)])
    assert issubclass(kind, ReqlOpFailedError) and "erased" in message
    assert warm.machine.engine.columns.size_bytes == 0


def test_table_that_does_not_fit_keeps_the_part_that_does(cached_rows):
    world = SmallWorld()
    world.make_table("t", [{"id": key, "n": 1} for key in range(4 * ROWS)])
    world.machine.engine.columns.resize(150_000)
    for _ in range(3):
        cached_rows.clear()
        world.run(T.sum("n"))
    assert ROWS < sum(cached_rows) < 3 * ROWS
    world.machine.engine.scan_chunk, scan_chunk = None, world.machine.engine.scan_chunk
    world.machine.engine.scan_values = lambda low, high, limit, reverse: (
        (found := scan_chunk(low, high, limit))[1],
        found[0][-1] if len(found[0]) == limit else b"",
    )
    assert world.run(T.sum("n")) == 4 * ROWS  # it loads no block


def test_blocks_that_are_no_longer_used_make_room(warm, cached_rows):
    warm.make_table("other", [{"id": key, "n": 1} for key in range(ROWS)])
    warm.machine.engine.columns.resize(120_000)
    for _ in range(3):
        cached_rows.clear()
        warm.run(r.table("other").sum("n"))
    assert sum(cached_rows) >= 2048


def test_large_values_are_not_cached(warm, cached_rows):
    size_bytes = warm.machine.engine.columns.size_bytes
    for _ in range(2):
        assert warm.run(T["text"].distinct()) == ["x" * 300]
    assert not cached_rows and warm.machine.engine.columns.size_bytes == size_bytes


def test_atomic_query_sees_its_own_writes(warm):
    assert warm.run(T.get(1000).update({"n": 5}).do(lambda _: T.sum("n")), atomic=True) == ROWS + 4
