"""Test steps for docs/incremental-backups.md."""

# %% Incremental backups: start
r.table_create("readings").run(conn)
r.table("readings").insert({"id": 1, "value": 20}).run(conn)
guide.follow_backup_guide()

# %% Incremental backups: after block 2
images = r.db("rethinkdb").table("vault_contents").get("main")["images"].run(conn)
assert [image["kind"] for image in images[-3:]] == ["incremental", "full", "full"]
