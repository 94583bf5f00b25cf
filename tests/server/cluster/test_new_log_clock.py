"""The clock of a new cluster's log."""

import time

from rewinddb.consensus.logstore import LogStore
from rewinddb.model.log_clock import MS, SECOND
from rewinddb.operating_system.os_calls import boot_ns
from rewinddb.server.cluster.new_log import create_log
from rewinddb.server.host.log_time import CLOCK_FILE, LogTime
from tests.platforms import needs_linux

IDLE = 3600 * SECOND


@needs_linux("a boot ID")
def test_time_until_the_first_start_is_not_a_clock_jump(tmp_path):
    create_log(tmp_path / "log", 7, 1, [], time.time_ns() // MS)
    store = LogStore(tmp_path / "log", 7)
    try:
        later = LogTime(tmp_path / CLOCK_FILE, store, lambda: boot_ns() + IDLE, lambda: time.time_ns() + IDLE)
        assert later.now_ms() - later.retention_ms() < 60_000
    finally:
        store.close()
