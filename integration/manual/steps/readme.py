"""Test steps for README.md."""

# %% First steps: after block 1
guide.replace("undo 6", f"undo {guide.last_query_id()}")

# %% First steps: after block 2
assert r.table("players").get(1).run(conn) == {"id": 1, "name": "John", "score": 9}

# %% First steps: after block 4
assert "has a base backup of the whole server: ok" in guide.sh("rewinddb vault check local")
assert list(r.db("rethinkdb").table("current_issues").run(conn)) == []
