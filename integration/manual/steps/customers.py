"""Test steps for docs/customers.md."""

# %% Repair one customer or one request: after block 2
guide.replace("2026-03-01T12:00:00.417+00:00", guide.ten_minutes_pass())

# %% Undo a request: start
guide.replace("--since 1h", f"--since {guide.ten_minutes_pass()}")  # a recovered server lacks that hour

# %% Undo a request: after block 3
assert app.table("tasks").filter({"tenant_id": "t8"}).count().run(conn) == 3
assert app.table("tenants").get("t8")["plan"].run(conn) == "pro"
