"""CPU wait time and tuning of the scheduler time slice."""

import os
import platform
import subprocess
import sys
import threading
from pathlib import Path
from threading import Thread

from twisted.internet.task import Clock

from rewinddb.server.host.cpu import DEFAULT_SLICE_S, LONG_SLICE_S, SHORT_SLICE_S, TimeSliceTuner, cpu_wait_s, set_slice
from tests.platforms import needs_linux


def test_wait_is_in_seconds(tmp_path):
    schedstat = tmp_path / "schedstat"
    schedstat.write_text("8123077183 1500000000 24839\n")
    assert cpu_wait_s(schedstat) == 1.5


def test_missing_schedstat_is_zero(tmp_path):
    assert cpu_wait_s(tmp_path / "none") == 0.0


@needs_linux("these scheduler calls")
def test_wait_grows_under_contention():
    processor = min(os.sched_getaffinity(0))
    busy = f"import os; os.sched_setaffinity(0, [{processor}]); print(flush=True)\nwhile True: pass"
    waits = []

    def compete():
        os.sched_setaffinity(0, [processor])  # of this thread alone
        before = cpu_wait_s()
        while cpu_wait_s() < before + 0.02:  # otherwise the test times out
            pass
        waits.append(cpu_wait_s() - before)

    with subprocess.Popen([sys.executable, "-c", busy], stdout=subprocess.PIPE) as other:
        try:
            other.stdout.readline()
            thread = threading.Thread(target=compete, daemon=True)
            thread.start()
            thread.join()
        finally:
            other.kill()
    assert waits[0] >= 0.02


def test_slice_follows_load_and_scans():
    clock, worked, used = Clock(), [0.0], []
    slices = TimeSliceTuner(clock.seconds, lambda: worked[0], used.append)
    for work_s in (0.1, 0.2, 0.9, 0.9, 0.1):
        clock.advance(1)
        worked[0] += work_s
        slices.update()
    assert used == [SHORT_SLICE_S, DEFAULT_SLICE_S, SHORT_SLICE_S]
    with slices.scanning(), slices.scanning():
        clock.advance(1)
        worked[0] += 1
        slices.update()
    assert used[3:] == [LONG_SLICE_S, DEFAULT_SLICE_S]


@needs_linux("these scheduler calls")
def test_set_slice_applies_to_the_thread():
    found = []

    def ask():
        taken = set_slice(LONG_SLICE_S)
        lines = Path("/proc/thread-self/sched").read_text().splitlines() if taken else []
        found.append((taken, [int(line.split()[-1]) for line in lines if line.startswith("se.slice")]))

    thread = Thread(target=ask)
    thread.start()
    thread.join()
    ((taken, slices),) = found
    is_known = platform.system() == "Linux" and platform.machine() in ("x86_64", "aarch64")
    assert taken is is_known
    takes_effect = tuple(map(int, platform.release().split(".")[:2])) >= (6, 12)
    assert not (takes_effect and slices) or slices == [LONG_SLICE_S * 1e9]
