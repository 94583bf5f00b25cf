"""The clock of a new cluster's log."""

import time
from unittest.mock import Mock

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.raftlog import Unreadable
from rewinddb.model.log.effect import encode
from rewinddb.operating_system.os_calls import boot_ns
from rewinddb.server.cluster.new_log import create_log
from rewinddb.server.host.log_clock import MS, SECOND
from rewinddb.server.host.log_time import CLOCK_FILE, LogTime
from tests.platforms import needs_linux
from tests.sim.clocks import Log, Memory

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


def test_election_after_a_start_needs_no_read_of_the_log():
    log = Log()
    log.payloads.append(encode([], 5000))
    log_time = LogTime(Memory(), log, uptime=int, system=int, boot=str, write_file=Memory.write_bytes)
    log_time.connect(Mock(is_leader=True), documents=Mock(), change=Mock(), statuses=Mock())
    log.entries = Mock(side_effect=Unreadable)
    log_time.leadership_changed()
    assert log_time.now_ms() >= 5000
