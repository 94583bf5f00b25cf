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
r.db("rethinkdb").table("users").insert({"id": "app", "password": "secret"}).run(there)
r.grant("app", {"read": True}).run(there)
r.db("shop").grant("app", {"write": True}).run(there)

# %% Undo a bad write: start
guide.replace("-10m", since := now())
guide.replace("2026-03-01T12:15:00.000Z", since)

# %% Undo a bad write: after block 1
conn = guide.main.connect()
wait_until(lambda: orders.sum("price").run(conn, at="latest") == 0, "what five minutes leave time for")
guide.replace("-5m", until := now())
guide.replace("2026-03-01T12:20:00.000Z", until)

# %% Rebuild everything from the vault: start
last = orders.order_by("id").run(there)
guide.main.stop()
stack.close()
(guide.directory / "new").mkdir()
node = (
    stack.enter_context(rethinkdb_cluster(guide.directory / "new", 2))[0] if BINARY else guide.machine("new1").serve()
)
guide.replace("rethinkdb://admin@new1:28015", f"rethinkdb://admin@127.0.0.1:{node.port}")
guide.replace("new1:28015", f"127.0.0.1:{node.port}")
Path("rewinddb.yaml").write_text(Path("rewinddb.yaml").read_text().replace(address, f"127.0.0.1:{node.port}"))

# %% Rebuild everything from the vault: after block 3
app = guide.main.connect(user="app", password="secret")
assert orders.order_by("id").run(app) == last and "Warning" not in guide.output
assert len(orders.config()["shards"].run(node.connect())) == 2
orders.insert({"id": "next"}).run(app)
wait_until(lambda: orders.count().run(app, at="latest") == 101, "the replication of a new order")
