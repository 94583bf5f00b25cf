"""Test steps for docs/incremental-backups.md."""

# %% Incremental backups: start
r.table_create("readings").run(conn)
r.table("readings").insert({"id": 1, "value": 20}).run(conn)
guide.follow_backup_guide()

# %% Incremental backups: after block 2
# A schedule from an earlier page can add an incremental backup at any moment.
requested = r.db("rethinkdb").table("backups").has_fields("log_index").filter(~r.row.has_fields("schedule"))
*_, first, last = sorted(requested["log_index"].run(conn))
images = r.db("rethinkdb").table("vault_contents").get("main")["images"].run(conn)
kinds = [image["kind"] for image in images if first <= image["log_index"] <= last]
assert (kinds[0], kinds.count("full"), kinds[-1]) == ("incremental", 2, "full"), kinds
