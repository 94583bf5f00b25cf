"""Test steps for docs/vaults.md."""

# %% Vaults: after block 1
guide.s3.create_bucket(Bucket="my-bucket")

# %% Vaults: after block 3
assert guide.s3.list_objects_v2(Bucket="my-bucket", Prefix="rewinddb/")["KeyCount"] > 0
