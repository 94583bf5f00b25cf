"""Lets a checkpoint follow the previous one after a second, and measures the history's size as often."""

CONSTANTS = {
    "rewinddb.backup.service.checkpoints.policy": {"MIN_INTERVAL_S": 1.0},
    "rewinddb.backup.service.checkpoints.lifecycle": {"MEASURE_INTERVAL_S": 1.0},
}
