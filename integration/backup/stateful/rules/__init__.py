"""The commands of a history, one module per group."""
