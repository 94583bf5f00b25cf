"""Backup and recovery: base backups, log archiving and point-in-time recovery."""
