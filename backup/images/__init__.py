"""Base backups (images): writing, reading, verifying and expiring them."""
