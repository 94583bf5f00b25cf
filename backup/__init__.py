"""Backup and recovery: base backups, log archiving, point-in-time recovery and undo."""
