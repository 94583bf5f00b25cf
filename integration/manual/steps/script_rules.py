"""Test steps for docs/script-rules.md."""

# %% Script rules: after block 1
assert guide.output.endswith("both are stored\n")

# %% Which queries run: after block 1
assert guide.output.endswith("renaming 3\nCy\n")

# %% Which queries run: after block 3
assert r.table("pets").count().run(conn) == 2
assert "`delete` in line 6 (2 times)" in guide.output
