"""For a test whose hours last seconds: drops are judged, and the disk is measured, within one."""

CONSTANTS = {
    "rewinddb.server.alerts.accidents": {"QUIET_S": 0.5},
    "rewinddb.backup.service.checkpoints.policy": {"MIN_INTERVAL_S": 1.0},
    "rewinddb.backup.service.checkpoints.lifecycle": {"MEASURE_INTERVAL_S": 1.0},
}
