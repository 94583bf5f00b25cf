"""Test steps for docs/time-travel-queries.md."""

# %% Time-travel queries: after block 1
guide.ten_minutes_pass(earlier)

# %% Pin a point in time: after block 1
assert guide.result == 1

# %% Document history: after block 2
assert [one["change"] for one in guide.result["versions"]] == ["deleted"] and guide.result["more"]
