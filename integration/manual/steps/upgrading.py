"""Test steps for docs/upgrading.md."""

# %% Upgrading: start
guide.follow_backup_guide()

# %% Upgrading: after block 2
guide.main.serve()  # the restart
