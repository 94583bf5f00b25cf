"""Replication from RethinkDB, the proxy mode and cutovers."""
