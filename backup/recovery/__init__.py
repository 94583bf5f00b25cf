"""Point-in-time recovery: rebuilds and verifies past states from a base backup and the log."""
