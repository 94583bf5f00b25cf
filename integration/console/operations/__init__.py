"""Backups, recovery and administration in the console, and checks of all its pages."""
