"""Test steps for README.md."""

# %% RewindDB: start
r.table_create("users").run(conn)
r.table("users").insert([{"id": number, "plan": "pro"} for number in range(500)]).run(conn)

# %% RewindDB: after block 1
[_, wrong, *_] = r.db("rethinkdb").table("writes").get(["-1h", "latest"])["writes"].run(conn)
guide.replace("undo 6", f"undo {wrong['query']}")

# %% RewindDB: after block 2
assert r.table("users").filter({"plan": "pro"}).count().run(conn) == 500
r.table_drop("users").run(conn)  # the example is about the reader's own table, and later pages create this one

# %% First steps: after block 3
assert "has a base backup of the whole server: ok" in guide.sh("rewinddb vault check local")
assert list(r.db("rethinkdb").table("current_issues").run(conn)) == []
