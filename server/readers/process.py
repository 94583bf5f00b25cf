"""The main function of a reader process.

Invariant: a reader never outlives its server. On Linux the kernel kills it with the server, and it also exits when the
channel closes. It holds the data directory's lock while it lives, so no other server can start writing while it may
still answer queries.

Usage: `python -m rewinddb.app.reader PARENT CHANNEL CONNECTIONS PAGE`. PARENT is the server's process ID;
the others are inherited file descriptors.
"""

import asyncio
import ctypes
import gc
import logging
import os
import signal
import socket
import sys
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rewinddb.conf.settings import Settings
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.server.host import log_output
from rewinddb.server.host.background_task import if_unexpected
from rewinddb.server.host.event_loop import GIL_SWITCH_INTERVAL_S, RECURSION_LIMIT, install_reactor
from rewinddb.server.host.heap import limit_malloc_arenas
from rewinddb.server.readers.channel import MessageKind, ReaderChannel
from rewinddb.server.readers.messages import ReaderSetup
from rewinddb.server.readers.shared_page import SharedPage
from rewinddb.server.readers.socket_passing import SocketPassing

if TYPE_CHECKING:
    from rewinddb.proxy.delegated_login import AuthServersFactory
    from rewinddb.server.readers.reader import Reader

log = logging.getLogger("rewinddb.readers")

PR_SET_PDEATHSIG: Final = 1
EXIT_SERVER_GONE: Final = 3


def exit_with_parent(parent: int) -> None:
    """Arranges for this process to be killed when its parent exits (Linux only), and exits if it already has."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(EXIT_SERVER_GONE)


@dataclass(eq=False, repr=False)
class ReaderProcess:
    """Waits for the SETUP message, creates the `Reader`, and dispatches later messages to it."""

    loop: asyncio.AbstractEventLoop
    reactor: Any
    passing: SocketPassing
    page: SharedPage
    auth_servers: AuthServersFactory

    def __post_init__(self) -> None:
        self._reader: Reader | None = None
        self.channel = ReaderChannel(self._handle_message, partial(os._exit, EXIT_SERVER_GONE))

    def _handle_message(self, kind: MessageKind, body: Any) -> None:
        try:
            if kind == MessageKind.SETUP:
                self._begin(body)
            elif self._reader is not None:
                self._reader.handle_message(kind, body)
        except Exception as error:
            log.error("fatal error in reader: %s", error, exc_info=if_unexpected(error))
            log_output.shut_down()
            os._exit(1)  # the server starts another one

    def _begin(self, body: Any) -> None:
        import msgspec

        from rewinddb.server.readers.reader import LogForwarder, Reader

        setup = msgspec.convert(body, ReaderSetup, strict=False)
        settings = msgspec.convert(setup.settings, Settings)
        options = settings.logging
        log_output.set_up(options.level, options.format, options.file, options.config_file)
        log_output.capture_python_errors()
        LogForwarder(self.loop, self.channel).attach()
        self._reader = Reader(
            setup, settings, self.channel, self.passing, self.page, self.reactor, self.loop, self.auth_servers
        )
        COLLECTOR.start()
        self.loop.add_reader(self.passing.fileno(), self._receive_connection)
        self._reader.begin()

    def _receive_connection(self) -> None:
        """Receives a client connection from the server."""
        assert self._reader is not None
        try:
            received = self.passing.receive()
        except EOFError:
            os._exit(EXIT_SERVER_GONE)
        if received is not None:
            self._reader.adopt(*received)


def main(auth_servers: AuthServersFactory) -> None:
    """Runs a reader until the server kills it or the channel closes."""
    parent, channel, connections, page = map(int, sys.argv[1:])
    exit_with_parent(parent)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # the server handles these and notifies its readers
    gc.disable()
    sys.setrecursionlimit(RECURSION_LIMIT)
    sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)
    limit_malloc_arenas()
    loop = install_reactor()
    from twisted.internet import reactor

    passing = SocketPassing(socket.socket(fileno=connections))
    process = ReaderProcess(loop, reactor, passing, SharedPage(page), auth_servers)
    connecting = loop.create_unix_connection(lambda: process.channel, sock=socket.socket(fileno=channel))
    running: Any = reactor
    running.callWhenRunning(lambda: asyncio.ensure_future(connecting, loop=loop))
    running.run(installSignalHandlers=False)
