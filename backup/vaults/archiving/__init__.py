"""Writes the log to a vault under the writer lease, and compacts and repairs it there."""
