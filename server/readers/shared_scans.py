"""Wires up the server's side of parallel scans and of queries forwarded by readers.

A server without readers does not use this module's evaluator.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rewinddb.proxy.answers import Evaluator
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.proxy.reql.env import World
from rewinddb.server.readers.channel import Channel, Kind
from rewinddb.server.readers.messages import SERVER
from rewinddb.server.readers.page import APPLIED, Page
from rewinddb.server.readers.partner import Partner, SpareTime
from rewinddb.server.readers.running import MAKE
from rewinddb.server.readers.scans import ServerEvaluator
from rewinddb.server.readers.service import Readers


class SharedScans:
    """Lets readers run the server's long scans or parts of them, and the server run parts of theirs.

    `evaluator` runs the server's own queries. `readers` returns the supervisor, which is created later.
    """

    def __init__(self, world: World, fibers: FiberPool, page: Page, readers: Callable[[], Readers]) -> None:
        self._fibers = fibers
        self._readers = readers
        self._spare_time = SpareTime(fibers, lambda: readers().clients.queries_total + page.numbers[APPLIED])
        self.evaluator = ServerEvaluator(
            world,
            lambda: readers().scanner(),
            lambda: readers().partners(),
            self._spare_time.is_there,
            lambda: readers().clients.latencies.inline,
            self._on_long_scan,
        )

    def _on_long_scan(self, connection_id: int) -> None:
        readers = self._readers()
        if readers.count == 1:
            readers.placement.on_long_scan(connection_id)

    def partner(self, channel: Channel) -> Partner:
        """Creates the endpoint for sharing scans with one reader."""
        return Partner(partial(channel.send, Kind.PART), self.evaluator.run_part, self._spare_time, self._fibers)


def forwarders(evaluator: Evaluator, fibers: FiberPool) -> MAKE:
    """Returns a factory of the objects that run queries forwarded by a reader."""
    return lambda channel: Forwarder(evaluator, channel, SERVER, _nobody, _never, fibers)


def _nobody() -> None:
    return None


def _never() -> int:
    return 0
