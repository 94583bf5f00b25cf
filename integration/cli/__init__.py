"""The commands that run queries, and those that read and write files."""
