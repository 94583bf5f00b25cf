"""Starts the next scrub, and the next comparison of the members, a few seconds after the last one."""

CONSTANTS = {
    "rewinddb.server.integrity.scrub": {"FIRST_DELAY_S": 0.0, "INTERVAL_S": 0.0, "RETRY_S": 0.0},
    "rewinddb.server.integrity.comparison": {"INTERVAL_MS": 0, "RETRY_MS": 3000},
}
