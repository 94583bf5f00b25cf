"""Test steps for docs/scaling-out.md. The cluster is a real one if RETHINKDB is set, and otherwise a RewindDB."""

# %% Move the rows: start
from contextlib import ExitStack

from integration.kit.proxied_source import now, rethinkdb_cluster
from integration.kit.rethinkdb_process import BINARY

stack = ExitStack()
guide.cleanup(stack.close)
node = stack.enter_context(rethinkdb_cluster(guide.directory, 2))[0] if BINARY else guide.machine("db1").serve()
address, there = f"127.0.0.1:{node.port}", node.connect()
for shown in ("rethinkdb://admin@db1:28015,db2:28015", "rethinkdb://admin@db1:28015"):
    guide.replace(shown, f"rethinkdb://admin@{address}")
for shown in ("db1:28015, db2:28015", "db1:28015"):
    guide.replace(shown, address)
guide.replace("old:28015", guide.machine("old").serve().address)
old, orders = guide.machine("old").connect(), r.db("shop").table("orders")
r.db_create("shop").run(old)
r.db("shop").table_create("orders").run(old)
orders.insert([{"id": n, "price": 10} for n in range(100)]).run(old)
guide.replace("2026-03-01T12:00:00Z", now())
orders.get(0).delete().run(old)
orders.insert([{"id": 1, "price": 10, "note": None}, {"id": 100, "price": 10}], conflict="replace").run(old)

# %% Move the rows: after block 3
moved = orders.order_by("id").run(old)
assert orders.order_by("id").run(there) == moved

# %% Undo a bad write: start
guide.replace("-10m", now())

# %% Undo a bad write: after block 1
conn = guide.main.connect()
wait_until(lambda: orders.sum("price").run(conn, at="latest") == 0, "what five minutes leave time for")
guide.replace("-5m", now())

# %% Restore a dropped table: after block 3
assert orders.order_by("id").run(there) == moved
