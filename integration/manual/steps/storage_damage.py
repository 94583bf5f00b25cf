"""Test steps for docs/storage-damage.md."""

# %% Check the storage: start
from integration.kit.damage import flip_bit, largest_file, make_rows, rows_directory

data_dir = guide.main.server.data_dir
guide.replace("/var/lib/rewinddb", str(data_dir))
r.table_create("orders").run(conn)
r.table("orders").insert(make_rows(1000)).run(conn)
guide.main.serve()  # a stop flushes the rows

# %% Repair a single server: start
flip_bit(largest_file(rows_directory(data_dir)))
wait_until(lambda: "damaged" in guide.sh("rewinddb verify --storage || true"))
assert "rewinddb repair --data-dir" in guide.sh("rewinddb status || true")
guide.replace("rewinddb status", "rewinddb status || true")
guide.main.stop()

# %% A cluster repairs itself: start
conn = guide.main.connect()
assert list(r.table("orders").order_by(index="id").run(conn)) == make_rows(1000)
members = r.db("rethinkdb").table("members")
token = guide.sh("rewinddb member invite -q").strip()
guide.machine("b").serve("--join", token, "--name", "b")
wait_until(lambda: members.filter({"role": "voter", "health": "ok"}).count().run(conn) == 2)
damaged = rows_directory(data_dir)
flip_bit(largest_file(damaged))
guide.sh("rewinddb verify --storage || true")
wait_until(lambda: not damaged.exists() and members.filter({"health": "ok"}).count().run(conn) == 2)
