"""Installs the event loop of a server process, and defines its interpreter settings.

The reactor must be installed here before anything imports it.
"""

import asyncio
from functools import cache
from typing import Any, Final

from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.host import log_output

RECURSION_LIMIT: Final = 16_000  # frames; a query term takes up to seven
GIL_SWITCH_INTERVAL_S: Final = 0.001
"""The GIL switch interval. Each system call of the reactor restarts the other threads' wait, so at Python's default of
5 ms a busy reactor starved the log writer for 190 ms at a time.
"""


@cache
def install_reactor() -> asyncio.AbstractEventLoop:
    """Installs Twisted's asyncio reactor on uvloop, once, and returns the loop for code that uses it directly."""
    from twisted.internet.asyncioreactor import AsyncioSelectorReactor
    from twisted.internet.main import installReactor

    from rewinddb.server.host.error_reporting_loop import ErrorReportingLoop

    loop: asyncio.AbstractEventLoop = ErrorReportingLoop()
    install: Any = installReactor
    reactor: Any = AsyncioSelectorReactor(loop)
    install(reactor)
    reactor.seconds = monotonic_seconds  # by default Twisted's timers use the system clock, which can jump
    log_output.capture_twisted_log()
    return loop
