"""Base backups that are derived from an earlier one and the log: incremental and synthetic backups."""
