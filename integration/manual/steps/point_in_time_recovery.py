"""Test steps for docs/point-in-time-recovery.md."""

# %% Point-in-time recovery: after block 2
guide.replace("2026-03-01T12:00:00.417+00:00", guide.ten_minutes_pass())

# %% Point-in-time recovery: after block 4
guide.follow_backup_guide()
for command in guide.commands_in_tables():
    guide.sh(command)
assert r.table("contacts_before").count().run(conn) == 2

# %% Restore into a new data directory: start
guide.main.stop()  # Ctrl-C

# %% Restore into a new data directory: after block 1
conn = r.connect()
assert r.table("contacts").get(1)["name"].run(conn) == "John"
