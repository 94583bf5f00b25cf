"""Test steps for docs/migration.md."""

# %% Swap a single server: start
from tests.migration.directories.kit import Recording

Recording("clean", Path("clean")).path.rename("rethinkdb_data")
Recording("cluster", Path("cluster"))

# %% Swap a single server: after block 1
assert Path("rethinkdb_data/rewinddb/identity.json").exists()

# %% Restore data directories: after block 1
assert r.table("sharded").count().run(r.connect()) == 45

# %% Pipe a dump: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
guide.replace("localhost:28015", source.address)
guide.replace("localhost:28016", guide.main.address)
for shown, port in (("28016", guide.main.port), ("29016", guide.main.cluster_port), ("8081", 0)):
    guide.replace(f"-port {shown}", f"-port {port}")

# %% Pipe a dump: after block 1
assert r.db("shop").table("users").count().run(r.connect()) == 1
