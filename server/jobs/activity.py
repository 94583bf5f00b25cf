"""Tells the server that a worker is busy with a step that reports no progress, such as a compaction.

Such a step grows with the data, so the server must not take its silence for a hung vault. A worker that hangs or only
retries a request reads and writes next to nothing.
"""

import threading
import time
from collections.abc import Callable
from typing import Final

import psutil

BUSY: Final = "busy"  # the event, which the launcher ignores once it has noted its time
INTERVAL_S: Final = 5.0
MIN_BYTES: Final = 16 << 20


class Activity:
    """`moved_bytes` returns what this process has read from files and written to them so far."""

    def __init__(self, send: Callable[[object], None], moved_bytes: Callable[[], int]) -> None:
        self._send = send
        self._moved_bytes = moved_bytes
        self._reported_bytes = moved_bytes()

    def report(self) -> None:
        if (moved := self._moved_bytes()) - self._reported_bytes >= MIN_BYTES:
            self._reported_bytes = moved
            self._send({"event": BUSY})


def report_activity_regularly(send: Callable[[object], None]) -> None:
    """Does nothing on a system without Linux's counters."""
    process = psutil.Process()

    def moved_bytes() -> int:
        counters = process.io_counters()
        return int(counters.read_chars + counters.write_chars)

    def run() -> None:
        while True:
            time.sleep(INTERVAL_S)
            activity.report()

    try:
        activity = Activity(send, moved_bytes)
    except AttributeError, OSError, psutil.Error:
        return
    threading.Thread(target=run, name="activity", daemon=True).start()
