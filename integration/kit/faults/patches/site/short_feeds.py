"""Replication's changefeeds overflow after 5,000 changes."""

CONSTANTS = {"rewinddb.migration.replication.worker.feed_barrier": {"QUEUE_CHANGES": 5000}}
