"""Forwards a reader process's log records to the server, which lists them in rethinkdb.logs.

The reader also writes them to the log itself, so a record lost with the channel is missing only from the table.
"""

from __future__ import annotations

import asyncio
import logging

from rewinddb.server.host.log_output import message_of
from rewinddb.server.monitoring.recent_log import LOGGERS
from rewinddb.server.readers.channel import MessageKind, ReaderChannel


class LogForwarder(logging.Handler):
    """A logging handler that may be called from any thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, channel: ReaderChannel) -> None:
        super().__init__()
        self._loop = loop
        self._channel = channel

    def attach(self) -> None:
        """Starts forwarding records."""
        for name in LOGGERS:
            logging.getLogger(name).addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        line = record.levelname, message_of(record)
        self._loop.call_soon_threadsafe(self._channel.send, MessageKind.LOGGED, line)
