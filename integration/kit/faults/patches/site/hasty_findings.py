"""Counts an I/O error as damage after three seconds, and notices its end within one."""

CONSTANTS = {
    "rewinddb.server.integrity.read_errors": {"LASTING_S": 3.0},
    "rewinddb.server.integrity.health": {"RECOVERY_POLL_S": 1.0},
}
