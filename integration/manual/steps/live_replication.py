"""Test steps for docs/live-replication.md."""

# %% Live replication from RethinkDB: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
r.db("rethinkdb").table("users").insert({"id": "app", "password": "app"}).run(there)
r.db("shop").grant("app", {"read": True}).run(there)
r.db("rethinkdb").table("users").get("admin").update({"password": "secret"}).run(there)
Path("etc/rewinddb/source-password").write_text("secret")
guide.replace("rethinkdb://admin@db1:28015,db2:28015", source.url)

# %% Live replication from RethinkDB: after block 1
guide.wait_until_succeeds("rewinddb replicate --status")

# %% Logins: start
assert r.db("shop").table("users").count().run(conn) == 1
assert r.db("rethinkdb").table("users").get("app").run(conn)
