"""Test steps for docs/proxy-mode.md."""

# %% Proxy mode: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
guide.replace("db1:28015, db2:28015", source.address)
guide.replace("port: 28015", f"port: {guide.main.port}")
