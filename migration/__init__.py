"""Migration from RethinkDB: replication, proxy mode, cutover, rollback, and restores into a RethinkDB cluster."""
