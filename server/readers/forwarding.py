"""Forwards queries from a reader to the server and relays the responses.

Invariant: the server receives a connection's queries in the order in which the reader received them.
"""

from __future__ import annotations

from collections.abc import Callable

from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.reql.responses import QueryContext, Response
from rewinddb.server.readers.channel import QueryChannel, ReaderChannel
from rewinddb.server.readers.evaluator import ReaderEvaluator
from rewinddb.server.readers.messages import READER, SERVER


class ReaderForwarder(Forwarder):
    """The `Evaluator` for a reader's connections, which treats the server as the leader.

    `on_forwarded` is called with the connection ID after the server has answered a forwarded query.
    """

    def __init__(
        self, evaluator: ReaderEvaluator, channel: ReaderChannel, pool: FiberPool, on_forwarded: Callable[[int], None]
    ) -> None:
        super().__init__(evaluator, QueryChannel(channel), READER, lambda: SERVER, lambda: 0, pool)
        self._noreply_in_flight = evaluator.noreply_in_flight
        self._on_forwarded = on_forwarded

    def forward(self, leader: int, body: bytes, context: QueryContext) -> Response:
        if not context.noreply:
            answer = super().forward(leader, body, context)
            self._on_forwarded(context.connection_id)
            return answer
        noreply_in_flight, connection = self._noreply_in_flight, context.connection_id
        noreply_in_flight[connection] = noreply_in_flight.get(connection, 0) + 1
        try:
            return super().forward(leader, body, context)
        finally:
            noreply_in_flight[connection] -= 1
            if not noreply_in_flight[connection]:
                del noreply_in_flight[connection]
