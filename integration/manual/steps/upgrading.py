"""Test steps for docs/upgrading.md."""

# %% Upgrading: start
guide.follow_backup_guide()
