"""The ways to repair an accident that hits every row."""

from statistics import median
from typing import Final

from rethinkdb import r

from benchmarks.large_table.built_table import BuiltTable
from benchmarks.large_table.measured_server import Cost
from benchmarks.large_table.orders import ORDERS, check_orders, order

ROUNDS: Final = 3


def measure_undrop(table: BuiltTable) -> None:
    with table.serve() as server:
        r.table_drop("orders").run(server.conn)
        server.wait_for_compactions()
        with server.measuring() as cost:
            server.command("undrop", "test.orders")
        check_orders(server.conn, range(table.rows))
    _report(table, "`undrop`", cost)


def measure_restore(table: BuiltTable) -> None:
    _report(table, "`restore --replace`", _replace_table(table, with_waits=False))


def measure_database_restore(table: BuiltTable) -> None:
    """Restores a damaged table of 1,000 rows in turns alone, and with its database, which has the large table."""
    settings, costs = r.table("settings"), {"test.settings": list[Cost](), "test": list[Cost]()}
    with table.serve() as server:
        r.table_create("settings").run(server.conn)
        settings.insert(r.range(1000).map(lambda key: {"id": key, "mode": "good"})).run(server.conn)
        for selection in [*costs] * ROUNDS:
            before = server.now()
            settings.update({"mode": "bad"}).run(server.conn)
            with server.measuring() as cost:
                server.command("restore", "--to", before, "-i", selection, "--replace")
            costs[selection].append(cost)
            assert settings.filter({"mode": "good"}).count().run(server.conn) == 1000
        check_orders(server.conn, range(table.rows))
    for task, measured in zip(
        ("a damaged table of 1,000 rows", "its database with the unchanged large table"), costs.values(), strict=True
    ):
        cost = Cost(cpu_s=median(one.cpu_s for one in measured), disk_mb=max(one.disk_mb for one in measured))
        _report(table, f"restore of {task}", cost)


def measure_restore_waits(table: BuiltTable) -> None:
    cost = _replace_table(table, with_waits=True)
    table.report("longest wait of a write to another table during `restore --replace`, CPU ms", cost.write_wait_ms)


def _replace_table(table: BuiltTable, *, with_waits: bool) -> Cost:
    """A restore copies the whole table, however few rows differ."""
    with table.serve() as server:
        before = server.now()
        ORDERS.get(order(0)["id"]).update({"total": 0}).run(server.conn)
        with server.measuring(with_waits=with_waits) as cost:
            server.command("restore", "--to", before, "-i", "test.orders", "--replace")
        check_orders(server.conn, range(table.rows))
    return cost


def measure_undo(table: BuiltTable) -> None:
    with table.serve() as server:
        before = server.now()
        with server.measuring() as cost:
            assert ORDERS.update({"total": 0}, durability="soft").run(server.conn)["replaced"] == table.rows
        _report(table, "`update` of every row", cost)
        versions = r.db("rethinkdb").table("history").get(["test", "orders", order(0)["id"], {"limit": 1}])
        query = versions["versions"][0]["query"].run(server.conn)
        for label, arguments in (
            ("`diff` of an update of every row", ("diff", "--from", before, "--to", "latest", "test.orders")),
            ("preview of its undo", ("undo", query, "--dry-run")),
            ("the same with `--field`", ("undo", query, "--dry-run", "--field", "total")),
            ("its undo", ("undo", query)),
        ):
            with server.measuring() as cost:
                server.command(*arguments)
            _report(table, label, cost)
        check_orders(server.conn, range(table.rows))


def _report(table: BuiltTable, task: str, cost: Cost) -> None:
    table.report(f"{task}, CPU s", cost.cpu_s)
    table.report(f"{task}, MB of disk", round(cost.disk_mb))
