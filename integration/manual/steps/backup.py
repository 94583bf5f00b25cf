"""Test steps for docs/backup.md."""

# %% Schedules: after block 1
assert schedules.count().run(conn) == 3
