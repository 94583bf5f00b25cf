"""Test steps for docs/changefeeds.md."""

# %% Resume after a disconnect: after block 3
r.table("visitors").insert({"id": 2}).run(conn)
assert next(rows for rows in visitors if 2 in rows).keys() == {1, 2}
visitors.close()
