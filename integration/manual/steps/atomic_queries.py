"""Test steps for docs/atomic-queries.md."""

# %% Atomic queries (transactions): after block 2
assert accounts.sum("balance").run(conn) == 30
assert accounts.get("bob")["balance"].run(conn) == 10

# %% Compare and set: after block 1
assert r.expr([r.table("carts").count(), r.table("purchases").count()]).run(conn) == [0, 1]
