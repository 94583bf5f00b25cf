"""Limits the rate at which a base backup reads."""

import time
from collections.abc import Callable
from typing import Final

HEARTBEAT_INTERVAL_S: Final = 5.0


class RateLimit:
    """Keeps the average since its creation at or below `bytes_per_s`, which is 0 for no limit."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._bytes = 0
        self._began_s = time.monotonic()

    def wait(self, size: int, heartbeat: Callable[[], None]) -> None:
        """Accounts for `size` bytes that were read. Calls `heartbeat` periodically while it sleeps."""
        self._bytes += size
        while self._bytes_per_s:
            ahead_s = self._bytes / self._bytes_per_s - (time.monotonic() - self._began_s)
            if ahead_s <= 0:
                return
            time.sleep(min(ahead_s, HEARTBEAT_INTERVAL_S))
            heartbeat()
