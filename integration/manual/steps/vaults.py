"""Test steps for docs/vaults.md."""

# %% Vaults: after block 1
guide.s3.create_bucket(Bucket="my-bucket")

# %% Vaults: after block 2
offsite = r.db("rethinkdb").table("vaults").filter({"name": "offsite"}).nth(0)
wait_until(lambda: offsite["state"].run(conn) == "ok", "the first backup")

# %% Vaults: after block 3
assert guide.s3.list_objects_v2(Bucket="my-bucket", Prefix="rewinddb/")["KeyCount"] > 0
