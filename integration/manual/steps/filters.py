"""Test steps for docs/filters.md."""

# %% Filters and indexes: after block 2
assert found["value"] == 1 and "'index': 'email'" in str(found["profile"])
