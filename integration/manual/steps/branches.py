"""Test steps for docs/branches.md."""

# %% Review a migration: start
guide.replace("port=28100", f"port={r.db('rethinkdb').table('branches').get('staging')['port'].run(conn)}")

# %% Mask sensitive data: after block 2
masked = r.connect(port=r.db("rethinkdb").table("branches").get("masked")["port"].run(conn))
assert r.table("users").get("anna")["email"].run(masked) == "anna@example.com"
guide.replace("npm test", "rewinddb status")
guide.replace("ls tests/test_*.py", "ls mask.py")
guide.replace("-- pytest", "-- cat")
guide.replace("-- pytest tests/orders", "-- rewinddb dump -f branch.tar.gz")
