"""Test steps for docs/undo.md."""

# %% Undo a query: after block 1
guide.replace("48210..48269", guide.last_query_id())

# %% From a driver: after block 3
assert [conflict["key"] for conflict in guide.result["conflicts"]] == [27]
assert books.count().run(conn) == 60
