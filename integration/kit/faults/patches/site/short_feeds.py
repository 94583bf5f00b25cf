"""Replication's changefeeds overflow after 1,000 changes."""

CONSTANTS = {"rewinddb.migration.replication.worker.feed_barrier": {"QUEUE_CHANGES": 1000}}
