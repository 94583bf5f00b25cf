"""Test steps for docs/shell.md."""

# %% Queries from the command line: after block 1
assert guide.output.endswith("id  name\n1   Ann\n2   Bob\n(2 rows)\n")

# %% Scripts: after block 1
assert r.table("people").count().run(conn) == 4

# %% Which queries run: after block 1
assert guide.output.endswith("renaming 3\nCy\n")

# %% Which queries run: after block 3
assert r.table("people").count().run(conn) == 4
assert "`delete` in line 6 (2 times)" in guide.output
