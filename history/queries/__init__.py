"""Answers a running server's questions about the past: who wrote what, row versions, diffs and the input of an undo."""
