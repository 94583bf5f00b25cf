"""Point-in-time recovery: rebuilds, compares, searches and verifies past states from a base backup and the log."""
