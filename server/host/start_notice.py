"""Notifies whatever waits for this process to start, such as the parent of `--daemon`.

A server has started when it is ready, or when its ports are open and it waits for something that may come only later:
the other servers of a new cluster, or the promotion of a standby.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.server.host import log_writer

FLUSH_TIMEOUT_S: Final = 1.0

_listeners: Final[list[Callable[[], object]]] = []


def when_started(call: Callable[[], object]) -> None:
    """Calls a function once. Later listeners are called first."""
    _listeners.append(call)


def notify_started() -> None:
    if _listeners:
        log_writer.flush(FLUSH_TIMEOUT_S)
    while _listeners:
        _listeners.pop()()
