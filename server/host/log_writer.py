"""Writes log records in threads, so that a destination that stalls does not stall the server.

Each destination has one thread and a bounded queue. Records that do not fit are dropped, and their number is logged in
their place. Standard output and standard error share a queue if they lead to the same file, to keep their order.
"""

import copy
import logging
import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from typing import Any, Final

MAX_QUEUED_BYTES: Final = 4 << 20  # per destination
RECORD_BYTES: Final = 1000  # a queued record, without its texts
STALLED: Final = "The log is not being read, so lines are dropped."


class _Queue:
    """Runs the writes to one destination in order."""

    def __init__(self) -> None:
        self._writes: deque[tuple[Callable[[], object], int]] = deque()  # the first one may be in progress
        self._bytes = 0
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None

    def has_room(self, size: int) -> bool:
        return not self._bytes or self._bytes + size <= MAX_QUEUED_BYTES

    def add(self, write: Callable[[], object], size: int = 0) -> None:
        """`write` must not raise."""
        with self._changed:
            self._writes.append((write, size))
            self._bytes += size
            self._changed.notify_all()
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="log writer", daemon=True)
                with suppress(RuntimeError):  # out of threads: the next record tries again
                    thread.start()
                    self._thread = thread

    def wait_until_empty(self, timeout_s: float) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: not self._writes, timeout_s)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._writes)
                write, size = self._writes[0]
            write()
            with self._changed:
                self._writes.popleft()
                self._bytes -= size
                self._changed.notify_all()


_queues: Final[dict[Hashable, _Queue]] = {}


def flush(timeout_s: float) -> bool:
    """Waits for the queued records. Returns False if some have not been written in time."""
    until_s = time.monotonic() + timeout_s
    return all([queue.wait_until_empty(until_s - time.monotonic()) for queue in list(_queues.values())])  # noqa: C419


class _Descriptor:
    """A text stream without a lock. Python could not exit while a blocked thread holds the lock of `sys.stderr`."""

    def __init__(self, fd: int, encoding: str) -> None:
        self._fd = fd
        self._encoding = encoding

    def write(self, text: str) -> None:
        data = memoryview(text.encode(self._encoding, "backslashreplace"))
        while data:
            try:
                data = data[os.write(self._fd, data) :]
            except BlockingIOError:  # another process has made the pipe non-blocking
                select.select([], [self._fd], [])


class BackgroundHandler(logging.Handler):
    """Passes records to `target` in a thread.

    Attributes:
        problem: why the last record was not written, or None if it was.
    """

    def __init__(self, target: logging.Handler) -> None:
        super().__init__(target.level)
        self.target = target
        self.problem: str | None = None
        self._dropped_count = 0
        self._has_failed = False
        self._queue = _queues.setdefault(_detach_from_standard_stream(target) or target, _Queue())
        target.handleError = self._on_error  # type: ignore[method-assign]

    def emit(self, record: logging.LogRecord) -> None:
        try:
            record = _frozen(record)
        except Exception:  # arguments that do not fit the message
            self._on_error(record)
            return
        size = RECORD_BYTES + sum(sys.getsizeof(value) for value in vars(record).values() if isinstance(value, str))
        if not self._dropped_count and self._queue.has_room(size):
            self._queue.add(partial(self._write, record), size)
            return
        if not self._dropped_count:
            self._queue.add(self._report_dropped)
        self._dropped_count += 1
        self.problem = STALLED

    def call_in_order(self, call: Callable[[], object]) -> None:
        """Calls a function in the thread, after the records so far. It must not raise."""
        self._queue.add(call)

    def _write(self, record: logging.LogRecord) -> None:
        self._has_failed = False
        try:
            self.target.handle(record)
        except Exception:  # such as that of a file that is opened on first use
            self._on_error(record)
        if not self._has_failed and not self._dropped_count:
            self.problem = None

    def _on_error(self, record: logging.LogRecord) -> None:
        self._has_failed, self.problem = True, str(sys.exc_info()[1])

    def _report_dropped(self) -> None:
        assert self.lock is not None
        with self.lock:
            count, self._dropped_count = self._dropped_count, 0
        message = f"dropped {count} log lines, because the log was not being read"
        self._write(logging.LogRecord("rewinddb.server", logging.WARNING, __file__, 0, message, None, None))


def _frozen(record: logging.LogRecord) -> logging.LogRecord:
    """Returns a copy that refers to neither arguments nor stack frames."""
    frozen = copy.copy(record)
    frozen.msg, frozen.args = record.getMessage(), None
    if record.exc_info:
        frozen.exc_text, frozen.exc_info = logging.Formatter().formatException(record.exc_info), None
    return frozen


def _detach_from_standard_stream(handler: logging.Handler) -> Hashable | None:
    """Makes a handler of `sys.stdout` or `sys.stderr` write to the descriptor. Returns the identity of its file."""
    stream: Any = getattr(handler, "stream", None)
    if not isinstance(handler, logging.StreamHandler) or stream is None or stream not in (sys.stdout, sys.stderr):
        return None
    try:
        status = os.fstat(stream.fileno())
    except OSError:  # it has been replaced by a stream in memory
        return None
    handler.stream = _Descriptor(stream.fileno(), stream.encoding)
    return status.st_dev, status.st_ino
