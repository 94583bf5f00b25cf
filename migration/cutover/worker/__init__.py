"""The operations that a cutover, a rollback and reverse replication perform on the source, in a worker process.

The log records a write block before it is set, so that any later leader can remove it.
"""
