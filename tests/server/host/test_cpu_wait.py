"""Reading CPU wait time from schedstat."""

import os
import subprocess
import sys
import threading

from rewinddb.server.host.cpu import cpu_wait_s


def test_wait_is_in_seconds(tmp_path):
    schedstat = tmp_path / "schedstat"
    schedstat.write_text("8123077183 1500000000 24839\n")
    assert cpu_wait_s(schedstat) == 1.5


def test_missing_schedstat_is_zero(tmp_path):
    assert cpu_wait_s(tmp_path / "none") == 0.0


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
