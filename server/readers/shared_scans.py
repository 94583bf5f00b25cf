"""Wires up the server's side of parallel scans and of queries forwarded by readers.

A server without readers does not use this module's evaluator.
"""

from collections.abc import Callable
from functools import partial

from rewinddb.model.catalog import Catalog
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.reql.context.env import World
from rewinddb.server.readers.channel import MessageKind, ReaderChannel
from rewinddb.server.readers.messages import SERVER
from rewinddb.server.readers.reader_handle import ForwarderFactory
from rewinddb.server.readers.scan_peer import ScanPeer, SpareCapacity
from rewinddb.server.readers.scans import ServerEvaluator
from rewinddb.server.readers.shared_page import APPLIED, SharedPage
from rewinddb.server.readers.supervisor import ReaderSupervisor


class SharedScans:
    """Lets readers run the server's long scans or parts of them, and the server run parts of theirs.

    `evaluator` runs the server's own queries. `readers` returns the supervisor, which is created later.
    """

    def __init__(
        self, world: World, fibers: FiberPool, page: SharedPage, readers: Callable[[], ReaderSupervisor]
    ) -> None:
        self._fibers = fibers
        self._readers = readers
        self._spare_capacity = SpareCapacity(fibers, lambda: readers().clients.queries_total + page.slots[APPLIED])
        self.evaluator = ServerEvaluator(
            world,
            lambda: readers().scanner(),
            lambda: readers().peers(),
            self._spare_capacity.is_available,
            lambda: readers().clients.latencies.inline,
            self._on_long_scan,
        )

    def _on_long_scan(self, connection_id: int) -> None:
        readers = self._readers()
        if readers.count == 1:
            readers.placement.on_long_scan(connection_id)

    def peer(self, channel: ReaderChannel) -> ScanPeer:
        """Creates the endpoint for sharing scans with one reader."""
        return ScanPeer(
            partial(channel.send, MessageKind.PART), self.evaluator.run_part, self._spare_capacity, self._fibers
        )


def forwarder_factory(evaluator: Forwarder, fibers: FiberPool, catalog: Catalog) -> ForwarderFactory:
    """Returns a factory of the objects that run queries forwarded by a reader."""
    return lambda channel: Forwarder(
        evaluator,
        channel,
        own_id=SERVER,
        leader=lambda: None,
        silent_ms=lambda: 0,
        pool=fibers,
        catalog=catalog,
        shared_order=evaluator.order,
    )
