"""An application's and an administrator's ordinary work on one table, in terms that the last release understands.

Each function yields the name and the result of a task when it has done it. Results contain no IDs or times.
"""

import random
import time
from collections.abc import Iterator
from typing import Any, Final

from rethinkdb import r
from rethinkdb.net import Cursor

from benchmarks.branches import create_branch
from benchmarks.documents import invoice
from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.large_table.orders import INDEXES, ORDERS, as_term, order

Tasks = Iterator[tuple[str, object]]

NAME: Final = "test.orders"
BATCH_ROWS: Final = 1000
DOCUMENTS: Final = 1000
POLL_S: Final = 0.2
OPTIONAL_FIELDS: Final = ("coupon", "gift", "phone", "rating", "source", "tags")
ODD_VALUES: Final = (None, 0, "", "view", "ü", [1, None], {"a": {}})


def run_tasks(server: MeasuredServer, rows: int, seed: int) -> Tasks:
    rng = random.Random(seed)
    keys = [order(number)["id"] for number in rng.sample(range(rows), min(rows, 500))]
    yield from _load(server, rows, rng)
    yield from _traffic(server, keys, rng)
    yield from _repeated_scans(server, keys, rng)
    yield from _documents(server, rng)
    yield from _accident(server, keys)
    yield from _copies(server, keys)
    yield from _deletions(server, keys)


def _optional(rng: random.Random) -> dict[str, Any]:
    return {field: rng.choice(ODD_VALUES) for field in OPTIONAL_FIELDS if rng.random() < 0.3}


def _digest(server: MeasuredServer, table: Any = ORDERS) -> tuple[str, int]:
    """The task of reading all rows."""
    rows = table.run(server.conn, time_format="raw")
    return "scan of the result", sum(hash(str(sorted(row.items()))) for row in rows)


def _counts(result: dict[str, Any]) -> dict[str, Any]:
    names = ("state", "rows", "inserted", "replaced", "changed", "deleted", "skipped", "text")
    counts = {name: result[name] for name in names if name in result}
    assert counts, result
    return counts


def _load(server: MeasuredServer, rows: int, rng: random.Random) -> Tasks:
    conn = server.conn
    r.table_create("orders").run(conn)
    for first in range(0, rows, BATCH_ROWS):
        batch = [order(number) | _optional(rng) for number in range(first, min(first + BATCH_ROWS, rows))]
        ORDERS.insert(as_term(batch), durability="soft").run(conn)
    yield "load", ORDERS.count().run(conn)
    r.expr([ORDERS.index_create(name) for name in (*INDEXES, "coupon")]).run(conn)
    yield "index build", ORDERS.index_wait()["ready"].run(conn)
    server.command("vault", "add", "main", server.process.data_dir.with_name("vault").as_uri())
    yield "`backup`", _counts(server.command("backup"))["state"]


def _traffic(server: MeasuredServer, keys: list[str], rng: random.Random) -> Tasks:
    conn = server.conn
    yield "gets", [ORDERS.get(key).run(conn) for key in keys]
    yield "updates with many texts", [ORDERS.get(key).update(_optional(rng)).run(conn) for key in keys]
    raised = (ORDERS.get(key).update(lambda row: {"total": row["total"] + 1}, return_changes=True) for key in keys)
    yield "updates with a function", [update.run(conn) for update in raised]
    matches = (ORDERS.filter({"source": value}) for value in ODD_VALUES)
    yield "filters by a value", [rows.sum("total").run(conn) for rows in matches]
    yield "scan of an index", ORDERS.order_by(index="coupon").sum("total").run(conn)
    yield "`eq_join` and `zip`", ORDERS.eq_join("id", ORDERS).zip().sum("total").run(conn)
    yield "descending scan", ORDERS.order_by(index=r.desc("id")).sum("total").run(conn)
    yield "sort", ORDERS.order_by("note").pluck("id").nth(-1).run(conn, array_limit=1 << 30)
    copies = ORDERS.filter(r.row["total"] <= 100).merge(lambda row: {"id": row["id"] + "-copy"})
    yield "insert into an indexed table", ORDERS.insert(copies).run(conn)
    yield "scans of its indexes", [ORDERS.order_by(index=name).count().run(conn) for name in (*INDEXES, "coupon")]


def _repeated_scans(server: MeasuredServer, keys: list[str], rng: random.Random) -> Tasks:
    """Scans of the same fields, between writes of them."""
    conn, rated = server.conn, ORDERS.filter(r.row["rating"] > 0)
    for turn in ("first", "second", "third"):
        ORDERS.get_all(*rng.sample(keys, 50)).update({"rating": r.literal(rng.choice(ODD_VALUES))}).run(conn)
        yield f"{turn} `group`", ORDERS.group("rating").sum("total").ungroup().run(conn)
        yield f"{turn} `order_by`", rated.order_by("rating", "id").limit(20)["id"].run(conn)
    yield "update of a filter", rated.update({"rating": 0}).run(conn)
    yield "that filter again", rated.count().run(conn)


def _documents(server: MeasuredServer, rng: random.Random) -> Tasks:
    conn, table = server.conn, r.table("documents")
    r.table_create("documents").run(conn)
    table.index_create("team").run(conn)
    rows = [{"id": key, "team": key % 7, **invoice(rng), **_optional(rng)} for key in range(DOCUMENTS)]
    ordered, one = table.order_by(index="id"), table.get(1)
    for name, query in {
        "insert of large rows": table.insert(as_term(rows)),
        "the same insert again": table.insert(as_term(rows)),
        "fields of large rows": r.range(DOCUMENTS).map(lambda key: table.get(key).pluck("team", "coupon")),
        "paths in large rows": ordered.map(lambda row: [row["lines"][3], row["gift"].default(None)]),
        "`merge` and `without`": ordered.merge(lambda row: {"next": row["team"] + 1}).without("tags"),
        "join with many matches": ordered.limit(20).eq_join("team", table, index="team").zip().sum("id"),
        "tests and slices of large rows": ordered.map(lambda row: [row.has_fields("gift"), row["lines"].slice(2, 4)]),
        "existence of large rows": r.range(2 * DOCUMENTS).map(lambda key: table.get(key).ne(None)),
        "`to_json_string`": one["lines"].map(lambda line: line["cents"] / 7).to_json_string(),
        "set terms": ordered.map(lambda row: row["lines"]["units"].set_difference([1]).contains(2)),
        "`match` and `upcase`": ordered.map(lambda row: row["lines"][0]["label"].upcase().match(r"\pL{2,40}")),
        "update of large rows": table.update({"team": r.row["team"] + 1, "gift": {"a": 1}}),
        "its changes": one.update({"rating": r.literal()}, return_changes="always"),
        "deletion of large rows": table.filter({"team": 2}).delete(),
        "large rows that are left": ordered,
    }.items():
        table.index_wait().run(conn)
        result = query.run(conn)
        yield name, list(result) if isinstance(result, Cursor) else result


def _accident(server: MeasuredServer, keys: list[str]) -> Tasks:
    conn, command, before = server.conn, server.command, server.now()
    [heartbeat] = ORDERS.get(keys[0]).changes(heartbeat=60).limit(1).run(conn)
    time.sleep(POLL_S)
    yield "update of every row", ORDERS.update({"total": 0}, durability="soft").run(conn)
    ORDERS.get(keys[0]).update({"total": -1}).run(conn)
    feed = ORDERS.get(keys[0]).changes(resume_after=heartbeat["position"])
    yield "resumed feed", list(feed["new_val"].limit(2).run(conn))
    [largest] = command("writes", NAME, "--largest", "--limit", "1", "--since", before)["writes"]
    yield "`writes --largest`", _counts(largest)
    yield "`writes --key`", list(map(_counts, command("writes", NAME, "--key", keys[0], "--each")["writes"]))
    yield "`history`", len(command("history", NAME, keys[0])["versions"])
    yield "`diff`", list(map(_counts, command("diff", "--from", before, "--to", "latest", NAME)["tables"]))
    yield from _past_reads(server, keys, before, "")
    yield "`undo --dry-run`", _counts(command("undo", largest["query"], "--dry-run"))
    yield "`undo`", _counts(command("undo", largest["query"]))
    yield _digest(server)
    yield "`restore --replace`", _counts(command("restore", "--to", before, "-i", NAME, "--replace"))
    yield _digest(server)
    intact = server.now()
    ORDERS.get_all(*keys).update({"status": "spoiled"}).run(conn)
    yield "`restore --replace` of a few rows", command("restore", "--to", intact, "-i", NAME, "--replace")["state"]
    yield _digest(server)
    unchanged = "restore", "--to", server.now(), "-i", "test.documents", "--replace"
    yield "`restore --replace` of an unchanged table", _counts(command(*unchanged))["state"]
    yield _digest(server, r.table("documents"))


def _past_reads(server: MeasuredServer, keys: list[str], target: str, when: str) -> Tasks:
    conn = server.conn
    yield f"100 past gets{when}", [ORDERS.get(key).run(conn, at=target) for key in keys[:100]]
    yield f"past join{when}", r.expr(keys).map(lambda key: ORDERS.get(key)).run(conn, at=target)
    yield f"past scan{when}", ORDERS.sum("total").run(conn, at=target)


def _copies(server: MeasuredServer, keys: list[str]) -> Tasks:
    conn, command = server.conn, server.command
    with r.connect(port=create_branch(conn, "trial")["port"]) as branch:
        ORDERS.get_all(*keys).delete().run(branch)
    changed = command("branch", "diff", "trial")["tables"]
    command("branch", "drop", "trial")
    yield "branch and its diff", list(map(_counts, changed))
    r.table_drop("orders").run(conn)
    yield "drop and `undrop`", _counts(command("undrop", NAME))
    yield _digest(server)
    yield "second `backup`", command("backup")["state"]
    yield "`drill`", command("drill")["state"]
    archive = str(server.process.data_dir.with_name("dump.tar.gz"))
    yield "`dump`", _counts(command("dump", "-e", NAME, "-f", archive))
    yield "`restore FILE --force`", _counts(command("restore", archive, "--force"))
    folder = server.process.data_dir.with_name("export")
    command("export", "-e", NAME, "-d", str(folder))
    yield "`import`", _counts(command("import", "-f", str(folder / "test/orders.json"), "--table", "test.imported"))
    yield _digest(server, r.table("imported"))
    yield "filter of the imported rows", r.table("imported").filter({"source": "ü"}).sum("total").run(conn)
    yield "deletion of every row", r.table("imported").delete().run(conn)


def _deletions(server: MeasuredServer, keys: list[str]) -> Tasks:
    conn, before = server.conn, server.now()
    time.sleep(POLL_S)
    yield "`erase`", _counts(server.command("erase", NAME, keys[1]))
    yield from _past_reads(server, keys, before, " after an erasure")
    oldest = ORDERS.order_by(index="created")
    yield "deletion of the older half", oldest.limit(ORDERS.count().div(2).floor()).delete(durability="soft").run(conn)
    yield "queue over deleted rows", [oldest.limit(1).delete(return_changes=True).run(conn) for _ in keys]
    yield "deletion of most rows", ORDERS.filter(r.row["total"] > 5).delete(durability="soft").run(conn)
    for name, index in (("ascending", "id"), ("descending", r.desc("id")), ("index", "customer")):
        scan = ORDERS.order_by(index=index).sum("total")
        yield f"20 {name} scans over deleted rows", [scan.run(conn) for _ in range(20)]
    yield "`erase --purge`", _counts(server.command("erase", NAME, keys[2], "--purge", "--yes"))
    yield _digest(server)
    ORDERS.config().update({"expiry": {"index": "created"}}).run(conn)
    while ORDERS.count().run(conn):
        time.sleep(POLL_S)
    yield "expiry", ORDERS.is_empty().run(conn)
