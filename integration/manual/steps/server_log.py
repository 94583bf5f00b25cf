"""Test steps for docs/server-log.md."""

# %% Server log and slow queries: after block 2
wait_until(lambda: "slow query" in guide.main.server.output, "the line")
