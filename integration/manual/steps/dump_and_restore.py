"""Test steps for docs/dump-and-restore.md."""

# %% Dump, restore, import and export: after block 3
assert r.db("atlas").table("cities_copy").get("1").run(conn) == {"id": "1", "name": "Oslo"}

# %% From MongoDB: start
Path("exported.json").write_text('{"_id": {"$oid": "a1"}, "at": {"$date": "1970-01-01T00:00:01.500Z"}}')

# %% From MongoDB: after block 1
assert r.table("rows").get("a1")["at"].to_epoch_time().run(conn) == 1.5
