"""A standby can be promoted a second after the last write, and backups store the index entries of all tables."""

CONSTANTS = {
    "rewinddb.app.new_cluster.bootstrap_job": {"QUIET_S": 1.0},
    "rewinddb.backup.images.index_entries": {"MIN_ROWS": 0},
}
