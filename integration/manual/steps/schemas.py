"""Test steps for docs/schemas.md."""

# %% Generate it: after block 1
assert authors.insert([{"name": ""}, {"name": "Ada", "born": "1815"}])["errors"].run(conn) == 2
