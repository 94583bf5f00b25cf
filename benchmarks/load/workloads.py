"""The workloads. Each measures one server once, and checks its responses.

Keys follow YCSB's scrambled Zipfian distribution. Writes are durable unless a label says otherwise, and every update
writes a new value, since a server may skip a row that stays the same.
"""

import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.load.dataset import BATCH, INDEXES, KEY_TEXT, ROWS_PER_REF, TABLE, Dataset, created, encode_each
from benchmarks.load.generator import STAMP, Result, expecting, frames, generate
from benchmarks.scale.serving import Endpoint
from integration.kit.driver_tools import driver_tool

CLIENTS: Final = 64
JOINED_ROWS: Final = 1000
INDEX_QUERIES: Final = 5000  # distinct ones in each workload
FEED_UPDATES_PER_S: Final = 500  # which makes that workload about as long as the others
FILTER: Final = TABLE.filter((r.row["age"] > 30) & (r.row["field0"] < "1")).count()  # no index can serve it
MAP_SUM: Final = TABLE.map(lambda row: row["field0"].split(".").count()).sum()


class Target:
    """A server under test, its rows, and the duration of a measurement."""

    def __init__(self, server: Endpoint, data: Dataset, seconds: float) -> None:
        self.server, self.data, self.seconds = server, data, seconds
        self.checked: set[str] = set()
        self._warm: set[str] = set()
        self._conn = app_user.connect(server.port)

    def run(self, query: Any) -> Any:
        result = query.run(self._conn)
        return list(result) if isinstance(result, r.Cursor) else result

    def check(self, query: Any, expected: object) -> None:
        _require(self.run(query), expected, str(query))

    def recreate(self, name: str) -> Any:
        if name in self.run(r.table_list()):
            self.run(r.table_drop(name))
        self.run(r.table_create(name))
        self.run(r.table(name).wait())
        return r.table(name)

    def prepare(self, *, has_indexes: bool = True) -> None:
        """Creates the table and its indexes, unless a workload has."""
        if "docs" not in self.run(r.table_list()):
            load(self, "hard")
        if has_indexes and not self.run(TABLE.index_list()):
            build_indexes(self)

    def replay(self, *files: str, **options: object) -> Result:
        duration = {} if "count" in options else {"seconds": self.seconds}
        return generate("replay", self.server, *files, **duration, **options)

    def warm_up(self, file: str, count: int) -> None:
        """Sends each query of a file once. Otherwise, a slower machine would be measured with colder caches."""
        if file not in self._warm:
            self.replay(file, count=count, connections=CLIENTS)
            self._warm.add(file)

    def timed(self, work: Callable[[], object]) -> Result:
        """Measures work that processes each row once."""
        cpu_s, start_s = self.server.cpu_s(), time.perf_counter()
        work()
        return Result(self.data.count, time.perf_counter() - start_s, self.server.cpu_s() - cpu_s)


def _require(found: object, expected: object, what: str) -> None:
    if found != expected:
        raise click.ClickException(f"{what}: expected {expected!r:.200}, got {found!r:.200}")


def connect(target: Target, handshake: str) -> Result:
    return target.replay(connect_only=True, connections=8, handshake=handshake)


def load(target: Target, durability: str) -> Result:
    target.recreate("docs")
    inserts = expecting(target.data.inserts(durability), "inserted", BATCH)
    result = target.replay(inserts, connections=4, count=target.data.count // BATCH)
    target.check(TABLE.count(), target.data.count)
    return result.times(BATCH)


def build_indexes(target: Target) -> Result:
    target.prepare(has_indexes=False)
    queries = [*(TABLE.index_create(name, function) for name, function in INDEXES.items()), TABLE.index_wait()]
    return target.timed(lambda: [target.run(query) for query in queries])


def insert(target: Target, clients: int) -> Result:
    table = target.recreate("inserts")
    inserts = frames(encode_each(table.insert, (row | {"id": STAMP} for row in target.data.rows[:1000])))
    result = target.replay(expecting(inserts, "inserted", 1), connections=clients)
    target.check(table.count(), result.units)
    return result


def mix(target: Target, gets: int = 0, updates: int = 0, increments: int = 0, **options: object) -> Result:
    """Point queries in the given proportions."""
    kinds = (
        ("get", gets, TABLE.get, "id", KEY_TEXT),
        ("update", updates, lambda key: TABLE.get(key).update({"field1": STAMP.ljust(100, "x")}), "replaced", 1),
        ("increment", increments, lambda key: TABLE.get(key).update({"visits": r.row["visits"] + 1}), "replaced", 1),
    )
    files = [
        expecting(target.data.for_each_key(name, make), field, value, weight)
        for name, weight, make, field, value in kinds
        if weight
    ]
    if gets:
        target.warm_up(target.data.for_each_key("get", TABLE.get), target.data.count)
    return target.replay(*files, **{"connections": CLIENTS, "order": "zipfian", **options})


def ranges(target: Target) -> Result:
    def query(key: str) -> Any:
        return TABLE.between(key, r.maxval).order_by(index="id").limit(50)

    target.check(query("")["id"], sorted(target.data.column("id"))[:50])
    return target.replay(target.data.for_each_key("range", query), connections=CLIENTS, order="zipfian")


def hot_counter(target: Target) -> Result:
    table = target.recreate("counters")
    target.run(table.insert({"id": "hot", "n": 0}))
    update = frames([encode(table.get("hot").update({"n": r.row["n"] + 1}))])
    result = target.replay(expecting(update, "replaced", 1), connections=CLIENTS)
    target.check(table.get("hot")["n"], result.units)
    return result


def _index_reads(target: Target, name: str, make: Callable[[Any], Any], values: Sequence[Any], rows: int = 0) -> Result:
    sample = values[:: max(1, len(values) // INDEX_QUERIES)]
    file = target.data.queries(name, lambda: (encode(make(value)) for value in sample))
    target.warm_up(file, len(sample))
    result = target.replay(file, connections=CLIENTS, order="random", rows=KEY_TEXT)
    if rows:
        _require(result.rows, result.units * rows, f"the rows of {name}")
    return result


def get_all(target: Target) -> Result:
    refs = range(target.data.count // ROWS_PER_REF)
    return _index_reads(target, "get_all", partial(TABLE.get_all, index="ref"), refs, ROWS_PER_REF)


def between(target: Target) -> Result:
    def query(first: int) -> Any:
        return TABLE.between(created(first), created(first + 20), index="created")

    return _index_reads(target, "between", query, range(target.data.count - 20), 20)


def compound(target: Target) -> Result:
    query = partial(TABLE.get_all, index="city_age")
    pairs = Counter((row["city"], row["age"]) for row in target.data.rows)
    target.check(query(min(pairs)).count(), pairs[min(pairs)])
    return _index_reads(target, "compound", query, sorted(pairs))


def _repeat(target: Target, query: Any, expected: object, **options: object) -> Result:
    """One client repeats a query. Its result is checked before the first round."""
    if str(query) not in target.checked:
        target.check(query, expected)
        target.checked.add(str(query))
    return target.replay(frames([encode(query)]), **options)


def filter_scan(target: Target, clients: int = 1) -> Result:
    expected = sum(row["age"] > 30 and row["field0"] < "1" for row in target.data.rows)
    return _repeat(target, FILTER, expected, connections=clients).times(target.data.count)


def map_sum(target: Target) -> Result:
    expected = sum(len(text.split(".")) for text in target.data.column("field0"))
    return _repeat(target, MAP_SUM, expected).times(target.data.count)


def group_count(target: Target) -> Result:
    return _repeat(target, TABLE.group("city").count(), Counter(target.data.column("city"))).times(target.data.count)


def group_sum(target: Target) -> Result:
    expected: Counter[str] = Counter()
    for row in target.data.rows:
        expected[row["city"]] += row["age"]
    return _repeat(target, TABLE.group("city").sum("age"), expected).times(target.data.count)


def order_by_limit(target: Target) -> Result:
    expected = sorted(target.data.column("age"))[:10]
    return _repeat(target, TABLE.order_by("age").limit(10)["age"], expected).times(target.data.count)


def distinct(target: Target) -> Result:
    return _repeat(target, TABLE.distinct(index="city"), sorted(set(target.data.column("city"))))


def _stream(target: Target, query: Any, rows: int, once_in_each_row: str) -> Result:
    result = target.replay(frames([encode(query)]), rows=once_in_each_row).times(rows)
    _require(result.rows, result.units, f"the rows of {query}")
    return result


def eq_join(target: Target) -> Result:
    if "orders" not in target.run(r.table_list()):
        keys = target.data.column("id")[:JOINED_ROWS]
        target.run(target.recreate("orders").insert([{"id": at, "doc": key} for at, key in enumerate(keys)]))
    return _stream(target, r.table("orders").eq_join("doc", TABLE).zip(), JOINED_ROWS, '"visits"')


def full_read(target: Target) -> Result:
    return _stream(target, TABLE, target.data.count, KEY_TEXT)


def changefeed(target: Target) -> Result:
    table, count = target.recreate("feed"), max(1, round(FEED_UPDATES_PER_S * target.seconds))
    target.run(table.insert([{"id": key, "n": 0, "stamp": STAMP} for key in range(100)]))
    change = {"n": r.row["n"] + 1, "stamp": STAMP}
    updates = frames(encode(table.get(key).update(change, durability="soft")) for key in range(100))
    result = generate("feed", target.server, frames([encode(table.changes())]), updates, subscribers=50, updates=count)
    target.check(table.sum("n"), count)
    return result


def official_tool(target: Target, *, restores: bool) -> Result:
    def run(name: str, *arguments: str) -> Result:
        command = [*driver_tool(name), "-q", "-c", f"127.0.0.1:{target.server.port}", *arguments]
        return target.timed(partial(subprocess.run, command, stdout=sys.stderr, check=True))

    target.prepare()
    with tempfile.TemporaryDirectory() as directory:
        result = run("dump", "-e", "test.docs", "-f", f"{directory}/dump.tar.gz")
        if restores:
            target.run(r.table_drop("docs"))
            result = run("restore", f"{directory}/dump.tar.gz")
            target.check(TABLE.count(), target.data.count)
    return result


class Workload(NamedTuple):
    """A bulk workload processes the whole table, prepares what it needs, and runs once."""

    label: str
    unit: str
    measure: Callable[[Target], Result]
    is_bulk: bool = False


WORKLOADS: Final = {
    "load_soft": Workload("batches of 200 inserts, soft", "row", partial(load, durability="soft"), is_bulk=True),
    "load": Workload("batches of 200 inserts, hard", "row", partial(load, durability="hard"), is_bulk=True),
    "index_build": Workload("build four indexes", "row", build_indexes, is_bulk=True),
    "connect": Workload("connect (SCRAM)", "handshake", partial(connect, handshake="v1_0")),
    "connect_v0_4": Workload("connect (the older handshake)", "handshake", partial(connect, handshake="v0_4")),
    "insert_1": Workload("single inserts, one client", "insert", partial(insert, clients=1)),
    "insert": Workload("single inserts, 64 clients", "insert", partial(insert, clients=CLIENTS)),
    "get": Workload("point gets, 64 clients", "get", partial(mix, gets=1)),
    "get_pipelined": Workload("point gets, 64 clients, 16 at a time", "get", partial(mix, gets=1, depth=16)),
    "get_1": Workload("point gets, one client", "get", partial(mix, gets=1, connections=1)),
    "ycsb_b": Workload("95 gets to 5 updates", "operation", partial(mix, gets=95, updates=5)),
    "ycsb_a": Workload("half gets, half updates", "operation", partial(mix, gets=1, updates=1)),
    "ycsb_f": Workload("half gets, half read-modify-write", "operation", partial(mix, gets=1, increments=1)),
    "range": Workload("ranges of 50 rows", "query", ranges),
    "hot_counter": Workload("64 clients update one row", "update", hot_counter),
    "get_all": Workload("`get_all` by an index, 10 rows", "query", get_all),
    "between": Workload("`between` by an index, 20 rows", "query", between),
    "compound": Workload("compound index, 1 in 3,000 rows", "query", compound),
    "filter": Workload("`filter` over a table", "row", filter_scan),
    "map_sum": Workload("`map` and `sum`", "row", map_sum),
    "group_count": Workload("`group` and `count`", "row", group_count),
    "group_sum": Workload("`group` and `sum`", "row", group_sum),
    "order_by_limit": Workload("`order_by` and `limit` without an index", "row", order_by_limit),
    "eq_join": Workload("`eq_join`", "row", eq_join),
    "full_read": Workload("read a whole table", "row", full_read),
    "distinct": Workload("`distinct` of an index, 50 values", "query", distinct),
    "changefeed": Workload("changefeed, 50 subscribers, one writer", "event", changefeed),
}
TOOLS: Final = {
    "dump": Workload("`rethinkdb-dump`", "row", partial(official_tool, restores=False), is_bulk=True),
    "restore": Workload("`rethinkdb-restore`", "row", partial(official_tool, restores=True), is_bulk=True),
}
