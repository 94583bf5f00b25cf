"""Test steps for docs/migration.md."""

# %% Swap a single server: start
from tests.migration.directories.kit import Recording

Recording("clean", Path("clean")).path.rename("rethinkdb_data")
Recording("cluster", Path("cluster"))

# %% Swap a single server: after block 1
assert Path("rethinkdb_data/rewinddb/identity.json").exists()
guide.replace("--data-dir empty", "")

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
guide.replace("--driver-port 28016 --cluster-port 29016 --http-port 8081", "")

# %% Pipe a dump: after block 1
assert r.db("shop").table("users").count().run(r.connect()) == 1
