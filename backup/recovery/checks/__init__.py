"""Checks that a vault can be restored: verification and restore drills."""
