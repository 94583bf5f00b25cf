"""Writes wait 10 seconds for a vault at startup, and a demotion waits 2 seconds for running writers."""

CONSTANTS = {
    "rewinddb.backup.service.succession.fence": {"LISTING_TIMEOUT_S": 0.1},
    "rewinddb.backup.service.succession.running_writers": {"DRAIN_TIMEOUT_S": 2.0},
    "rewinddb.backup.service.succession.startup_check": {"ANSWER_TIMEOUT_S": 10.0},
    "rewinddb.proxy.forward": {"LEADER_WAIT_S": 1.0},
}
