"""Test steps for docs/time-travel-queries.md."""

# %% Time-travel queries: after block 1
earlier = r.iso8601(guide.ten_minutes_pass()).run(conn)  # a time that no write shares

# %% Pin a point in time: after block 1
assert guide.result == 1

# %% Document history: after block 2
assert [one["change"] for one in guide.result["versions"]] == ["deleted"] and guide.result["more"]
