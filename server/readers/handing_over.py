"""Forwards queries from a reader to the server and relays the responses.

Invariant: the server receives a connection's queries in the order in which the reader received them.
"""

from __future__ import annotations

from collections.abc import Callable

from rewinddb.proxy.answers import Answer, QueryContext
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.server.readers.channel import Channel, QueryChannel
from rewinddb.server.readers.evaluator import ReaderEvaluator
from rewinddb.server.readers.messages import READER, SERVER


class ReaderForwarder(Forwarder):
    """The `Evaluator` for a reader's connections, which treats the server as the leader.

    `handed_over` is called with the connection ID after the server has answered a forwarded query.
    """

    def __init__(
        self, evaluator: ReaderEvaluator, channel: Channel, pool: FiberPool, handed_over: Callable[[int], None]
    ) -> None:
        super().__init__(evaluator, QueryChannel(channel), READER, lambda: SERVER, lambda: 0, pool)
        self._unanswered = evaluator.unanswered
        self._handed_over = handed_over

    def forward(self, leader: int, body: bytes, context: QueryContext) -> Answer:
        if not context.noreply:
            answer = super().forward(leader, body, context)
            self._handed_over(context.connection_id)
            return answer
        unanswered, connection = self._unanswered, context.connection_id
        unanswered[connection] = unanswered.get(connection, 0) + 1
        try:
            return super().forward(leader, body, context)
        finally:
            unanswered[connection] -= 1
            if not unanswered[connection]:
                del unanswered[connection]
