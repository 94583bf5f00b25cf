"""JSON-lines IPC with the server over stdin and stdout. `app/worker` describes the protocol."""

from __future__ import annotations

import contextlib
import json
import os
import sys
import threading
import time
from queue import Empty, SimpleQueue
from typing import Any, Final

PROGRESS_INTERVAL_S: Final = 0.25
EXIT_ORPHANED: Final = 3  # exit code when standard input closes


class ServerPipe:
    """A child process's connection to the server: its job, later commands ("orders") and outgoing events."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._reported_s = 0.0
        self._orders: SimpleQueue[dict[str, Any]] = SimpleQueue()
        self.job: dict[str, Any] = json.loads(sys.stdin.buffer.readline() or b"{}")
        threading.Thread(target=self._listen, name="orders", daemon=True).start()

    def send_event(self, event: str, **fields: Any) -> None:
        """Sends one event immediately."""
        text = json.dumps({"event": event, **fields}, separators=(",", ":"))
        with self._lock:
            sys.stdout.write(text + "\n")
            sys.stdout.flush()

    def progress(self, what: str, rows: int, size: int) -> None:
        """Reports progress, at most once per TELL_EVERY_S."""
        now_s = time.monotonic()
        if now_s - self._reported_s >= PROGRESS_INTERVAL_S:
            self._reported_s = now_s
            self.send_event("progress", what=what, rows=rows, bytes=size)

    def step(self, what: str, done: int, total: int) -> None:
        """Like `progress`, as a percentage of the phase `what` ("rows", "log", ...)."""
        now_s = time.monotonic()
        if now_s - self._reported_s >= PROGRESS_INTERVAL_S:
            self._reported_s = now_s
            percent = round(100 * done / max(total, 1), 1)
            self.send_event("progress", what=what, phase=what, rows=0, bytes=0, percent=percent)

    def latest_command(self, timeout_s: float) -> dict[str, Any] | None:
        """Returns the newest command and discards older ones. Waits for one, and returns None on timeout."""
        newest = None
        with contextlib.suppress(Empty):
            newest = self._orders.get(timeout=timeout_s)
            while True:
                newest = self._orders.get_nowait()
        return newest

    def next_command(self, timeout_s: float) -> dict[str, Any] | None:
        """Returns the next command in order, or None on timeout."""
        with contextlib.suppress(Empty):
            return self._orders.get(timeout=timeout_s)
        return None

    def _listen(self) -> None:
        for text in sys.stdin.buffer:
            self._orders.put(json.loads(text))
        os._exit(EXIT_ORPHANED)
