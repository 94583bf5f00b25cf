"""Checks that the queries which a hint suggests recreate dropped indexes."""

from rethinkdb import r

from integration.kit.vaults import SYSTEM, moment

T = r.table("hinted")
ROW = {"id": 1, "s": "Aé'\"\\😀\n", "n": 2.5, "tags": ["x", "y"], "at": r.epoch_time(1 << 33), "p": r.point(1, 2)}
INDEXES = {
    "s": ((), {"unique": True}),
    'it\'s "odd".': ((r.row["s"].downcase(),), {"unique": True}),
    "at": ((r.row["at"] + 60,), {}),
    "tags": (
        (lambda row: row["tags"].map(lambda tag: [tag, row["n"], row["x"].default(None).eq(None)]),),
        {"multi": True, "unique": True},
    ),
    "p": ((), {"geo": True}),
    "partial": ((lambda row: r.branch((row["n"] > 1e-9) & ~row.has_fields("x"), row["s"], r.error("no")),), {}),
    "literal": ((lambda row: r.expr({"k": [ROW["s"]]})["k"][0].add(row["s"]).do(lambda text: text.upcase()),), {}),
    "times": ((lambda row: [row["at"].to_iso8601(), r.iso8601("2020-01-01T00:00:00Z").day_of_week()],), {}),
    "options": ((lambda row: row["tags"].slice(0, 1, right_bound="closed"),), {"multi": True}),
}


def index_state(conn):
    """The indexes, the constraints, and the keys that each index has for the row."""
    statuses = T.index_wait().without("function", "query").run(conn)
    keys = {one["index"]: list(T.distinct(index=one["index"]).run(conn)) for one in statuses if not one["geo"]}
    assert all(keys.values())
    return statuses, T.config().pluck("unique_indexes", "expiry").run(conn), keys


def dropped_indexes(conn, since):
    writes = SYSTEM.table("writes").get([since, "latest", {"tables": ["test.hinted"]}])["writes"].run(conn)
    return [one for write in writes for one in write["changes"] if (one["change"], one["what"]) == ("dropped", "index")]


def check_index_hints(conn, run_hints):
    """`run_hints` runs the hints of the given changes."""
    r.table_create("hinted").run(conn)
    T.insert(ROW).run(conn)
    for name, (function, options) in INDEXES.items():
        T.index_create(name, *function, **options).run(conn)
    T.config().update({"expiry": {"index": "at"}}).run(conn)
    before, since = index_state(conn), moment(conn)
    T.index_list().for_each(lambda name: T.index_drop(name)).run(conn)
    run_hints(dropped_indexes(conn, since))
    assert index_state(conn) == before
