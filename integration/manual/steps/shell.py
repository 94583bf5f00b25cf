"""Test steps for docs/shell.md."""

# %% Queries from the command line: after block 1
assert guide.output.endswith("id  name\n1   Ann\n2   Bob\n(2 rows)\n")
