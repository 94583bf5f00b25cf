"""Test steps for docs/verification.md."""

# %% Backup verification: start
r.table_create("samples").run(conn)
r.table("samples").insert([{"id": 1}, {"id": 2}]).run(conn)
guide.follow_backup_guide()
