"""Test steps for docs/erasure.md."""

# %% Erase rows from the past (GDPR): after block 1
guide.follow_backup_guide()

# %% Erase rows from the past (GDPR): after block 2
assert r.db("rethinkdb").table("history").get(["shop", "customers", 1042])["versions"].run(conn) == []
