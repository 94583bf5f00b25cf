"""Test steps for docs/retention.md."""

# %% Retention: start
guide.follow_backup_guide()
