"""Backup and recovery: base backups, log archiving, point-in-time restores and RethinkDB's dump format."""

from rewinddb.backup.former_names import install

install()
