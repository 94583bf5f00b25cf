"""Asynchronous fdatasync through Linux AIO, so that no thread blocks on the disk.

At most one sync is in flight, and its completion is reported on the thread that started it. Every outcome other than
success is passed on as an error value, because the library only prints exceptions raised by callbacks.

This needs `io_submit` with `IOCB_CMD_FDSYNC` (Linux 4.18 or later). Some file systems lack it and containers may forbid
it; the log writer's thread then performs the syncs.
"""

import errno
import logging
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Protocol

_log = logging.getLogger("rewinddb.wal")

SyncCallback = Callable[[OSError | None], None]

_MAX_EVENTS: Final = 2  # one sync in flight, plus a margin
_MAX_ERRNO: Final = 4095  # Linux's MAX_ERRNO


class AsyncSyncer(Protocol):
    """The asynchronous sync interface used by the log writer."""

    def begin(self, handle: int, ended: SyncCallback) -> bool:
        """Starts syncing a file, or returns False if it cannot. `ended` is called once, with the error or None."""

    def wait(self) -> None:
        """Blocks until `ended` has been called. Requires `is_completion_thread`."""

    @property
    def is_completion_thread(self) -> bool:
        """Whether this is the thread that `ended` is called on."""

    def soon(self, call: Callable[[], None]) -> object:
        """Schedules `call` on the completion thread. May be called from any thread."""


class Loop(Protocol):
    """The required subset of `asyncio.AbstractEventLoop`."""

    def add_reader(self, fd: int, callback: Callable[[], None]) -> object: ...
    def call_soon_threadsafe(self, callback: Callable[[], None]) -> object: ...


class AioSyncer:
    """`AsyncSyncer` on Linux AIO, with completion signalled by an eventfd. Used on the event loop thread."""

    def __init__(self, context: Any, operation: Any, loop: Loop) -> None:
        self._context = context
        self._operation = operation
        self._ended: SyncCallback | None = None
        self._thread = threading.get_ident()
        os.set_inheritable(context.fileno, False)
        loop.add_reader(context.fileno, self._poll)
        self.soon = loop.call_soon_threadsafe

    def begin(self, handle: int, ended: SyncCallback) -> bool:
        operation = self._operation.fdsync(handle)
        operation.set_callback(self._on_result)
        self._ended = ended
        try:
            if self._context.submit(operation) == 1:
                return True
        except Exception as error:  # the library raises a different class for each errno
            _log.info("an asynchronous sync was rejected (%s); the writer thread syncs instead", error)
        self._ended = None
        return False

    def wait(self) -> None:
        while self._ended is not None:
            self._process_events(1, -1)

    @property
    def is_completion_thread(self) -> bool:
        return threading.get_ident() == self._thread

    def _poll(self) -> None:
        try:
            self._context.poll()
        except BlockingIOError:  # `wait` has reported it
            return
        except Exception as error:
            self._end(_unexpected(error))
            return
        self._process_events(0, 0)

    def _process_events(self, at_least: int, wait_s: int) -> None:
        try:
            self._context.process_events(_MAX_EVENTS, at_least, wait_s)
        except Exception as error:
            if error.args[:1] != (errno.EINTR,):  # interrupted by a signal: the call is retried
                self._end(_unexpected(error))

    def _on_result(self, result: object) -> None:
        self._end(None if result == 0 else _error_of(result))

    def _end(self, error: OSError | None) -> None:
        ended, self._ended = self._ended, None
        if ended is not None:
            ended(error)


def open_aio_syncer(directory: Path, loop: Loop) -> AioSyncer | None:
    """Probes AIO support by syncing `directory` itself. Returns None if it does not work there."""
    try:
        from caio.linux_aio import Context, Operation
    except ImportError:  # another system, an old kernel, or a container that forbids it
        return None
    handle = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        results: list[int] = []
        context, operation = Context(_MAX_EVENTS), Operation.fdsync(handle)
        operation.set_callback(results.append)
        context.submit(operation)
        context.process_events(_MAX_EVENTS, 1, -1)
        works = results == [0]
    except OverflowError, ValueError, SystemError:
        works = False
    finally:
        os.close(handle)
    return AioSyncer(context, Operation, loop) if works else None


def _error_of(result: object) -> OSError:
    """Converts a failed result to OSError.

    The kernel returns a negative errno. Some library versions pass it on, others convert it to unsigned 64 bits.
    """
    if isinstance(result, int):
        number = -result if result < 0 else (1 << 64) - result
        if 0 < number <= _MAX_ERRNO:
            return OSError(number, os.strerror(number))
    return _unexpected(result)


def _unexpected(answer: object) -> OSError:
    return OSError(errno.EIO, f"a sync returned an unexpected result: {answer!r}")
