"""Automatic readers start after a second of scans, even on one core, and stop after two seconds without load.

They have load for as long as the file that READERS_BUSY_FILE names exists.
"""

import os

CONSTANTS = {
    "rewinddb.server.readers.read_load": {"IDLE_S": 2, "SUSTAINED_ALONE_S": 1, "BUSY_UTILIZATION": 0},
    "rewinddb.server.readers.sizing": {"core_count": lambda: 2},
}


def add_load(module):
    is_idle = module.IdleDetector.is_idle

    def unless_busy(self, queries_total, *, is_busy):
        return is_idle(self, queries_total, is_busy=is_busy or os.access(os.environ["READERS_BUSY_FILE"], os.F_OK))

    module.IdleDetector.is_idle = unless_busy


CHANGES = {"rewinddb.server.readers.read_load": add_load}
