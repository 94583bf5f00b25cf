"""Limits a process to a share of a core, as a container's quota does."""

import os
import signal
import threading
from contextlib import contextmanager

PERIOD_S = 0.2


@contextmanager
def cpu_quota(pid, cores, period_s=PERIOD_S):
    """Lets the process run only for that share of each period. On a busy machine it gets less."""
    is_over = threading.Event()

    def throttle():
        while not is_over.wait(period_s * cores):
            os.kill(pid, signal.SIGSTOP)
            is_over.wait(period_s * (1 - cores))
            os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=throttle, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
