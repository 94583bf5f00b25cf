"""Test steps for docs/restore-into.md."""

# %% Restore into another server: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
guide.replace("rethinkdb://admin@db1:28015", source.url)
guide.sh("rewinddb replicate rethinkdb://admin@db1:28015")
guide.wait_until_succeeds("rewinddb replicate --status")
guide.ten_minutes_pass()
r.db("shop").table("users").delete().run(there)

# %% Restore into another server: after block 1
assert r.db("shop").table("users").count().run(there) == 1
