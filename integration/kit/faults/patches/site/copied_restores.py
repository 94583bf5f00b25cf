"""A restore in place copies each table that has changed, as it does when many rows have."""

CONSTANTS = {"rewinddb.backup.recovery.restore.changed_rows": {"has_few_changes": lambda *arguments: False}}
