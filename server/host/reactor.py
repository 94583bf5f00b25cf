"""Twisted's asyncio reactor, with less work for each message on a TCP connection, such as a link between members.

Twisted polls a socket before every write, which takes three system calls, and enters a logging context for every event.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from twisted.internet.tcp import Connection

if TYPE_CHECKING:
    AsyncioSelectorReactor = Any  # its methods have no annotations
else:
    from twisted.internet.asyncioreactor import AsyncioSelectorReactor


class Reactor(AsyncioSelectorReactor):  # type: ignore[misc]
    """Sends the writes of one iteration together, and polls a socket only if it has not accepted all of them."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._unsent: dict[Connection, None] = {}
        super().__init__(loop)

    def addReader(self, reader: Any) -> None:
        super().addReader(reader)
        if isinstance(reader, Connection):
            self._loop.add_reader(self._readers[reader], self._readOrWrite, reader, True)

    def addWriter(self, writer: Any) -> None:
        if not isinstance(writer, Connection) or not writer.connected or writer in self._writers:
            super().addWriter(writer)
        elif writer not in self._unsent:
            self._unsent[writer] = None
            self._loop.call_soon(self._send, writer)

    def removeWriter(self, writer: Any) -> None:
        if writer in self._unsent:
            del self._unsent[writer]
        else:
            super().removeWriter(writer)

    def removeAll(self) -> Any:
        for writer in list(self._unsent):
            self._poll(writer)
        return super().removeAll()

    def _send(self, writer: Connection) -> None:
        if writer in self._unsent:
            self._readOrWrite(writer, False)  # removes the writer once its buffer is empty
        if writer in self._unsent:
            self._poll(writer)

    def _poll(self, writer: Connection) -> None:
        del self._unsent[writer]
        super().addWriter(writer)
