"""Backups, restores, undo, erasure and branches."""
