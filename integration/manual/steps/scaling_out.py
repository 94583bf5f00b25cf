"""Test steps for docs/scaling-out.md."""

# %% Scaling out: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
r.db_create("logs").run(there)
r.db("logs").table_create("lines").run(there)
guide.replace("db1:28015, db2:28015", source.address)
guide.replace("rethinkdb://admin@db1:28015,db2:28015", source.url)
guide.replace("rethinkdb://admin@db1:28015", source.url)

# %% Scaling out: after block 1
for name in ("rewind1", "rewind2"):
    guide.replace(f"{name}:28015", guide.machine(name).serve("--config", "../rewinddb.yaml").address)

# %% Scaling out: after block 2
for name in ("rewind1", "rewind2"):
    guide.wait_until_succeeds("rewinddb replicate --status", name)

# %% Restore: start
guide.ten_minutes_pass()
r.db("shop").table("users").delete().run(there)

# %% Restore: after block 1
assert r.db("shop").table("users").count().run(there) == 1
