"""Cutover from the replicated cluster, reverse replication, and rollback. See ../DESIGN.md."""
