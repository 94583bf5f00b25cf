"""The query evaluator of a reader, which forwards to the server whatever it cannot answer itself.

Invariants: a query's names, permissions and rows are looked up only after all earlier acknowledged writes are applied,
and the server receives a connection's queries in the order in which the reader received them.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, NoReturn

from rewinddb.model.catalog import Catalog
from rewinddb.proxy.connection_order import Chain
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.proxy.query_analysis import accepts_outdated
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env, World
from rewinddb.reql.context.responses import DeferredResponse, QueryContext, Response
from rewinddb.reql.execution.evaluator import CompiledQuery
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.server.readers.channel import QueryChannel, ReaderChannel
from rewinddb.server.readers.data import ReaderData, forward_to_server
from rewinddb.server.readers.messages import READER, SERVER, ScanPartRequest, ScanPartResult
from rewinddb.server.readers.parallel_scan import ScanWorker
from rewinddb.server.readers.query_routing import needs_server, root_needs_server
from rewinddb.server.readers.scans import ScanningEvaluator

POINT_GET: Final = b"[1,[%d," % Term.GET


class ReaderEvaluator(ScanningEvaluator):
    """Raises NotLeader, before any side effect, for queries that the server must run.

    Args:
        wait_for_watch_ack: Waits, in a fiber, until the server knows which tables have changefeeds here.
        forwards_scans: Whether another reader is dedicated to long scans.
        peers: Returns the server, if it may have capacity for parts of a scan.
    """

    def __init__(
        self,
        world: World,
        data: ReaderData,
        wait_for_watch_ack: Callable[[], None],
        forwards_scans: bool,
        peers: Callable[[], Sequence[ScanWorker]],
        point_read_count: Callable[[], int] = lambda: 0,
        scanning: Callable[[], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        super().__init__(world, peers, point_read_count, scanning)
        self.forwards_scans = forwards_scans
        self._data = data
        self._wait_for_watch_ack = wait_for_watch_ack

    def forward_long_scan(self, body: bytes) -> None:
        if self.forwards_scans:
            raise forward_to_server("long scans run in the scan reader")

    def run_part(self, part: ScanPartRequest, fibers: Any) -> ScanPartResult:
        with self.scanning():
            return super().run_part(part, fibers)

    def catch_up(self, log_index: int) -> None:
        self._data.wait_for_entry(log_index)

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | DeferredResponse | None:
        """See `reql.context.responses.Evaluator`."""
        if not body.startswith(POINT_GET):
            return None
        return super().try_inline(body, context)

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        if root_needs_server(body):
            raise forward_to_server()
        if not self._data.can_read():
            self._data.prepare_read("outdated" if accepts_outdated(body) else "single")
        answer = super().start(body, context)
        self._wait_for_watch_ack()
        return answer

    def _compile(self, raw: Any, raw_optargs: dict[str, Any], maybe_yield: Callable[[], object]) -> CompiledQuery:
        if needs_server(raw, raw_optargs):
            return CompiledQuery(Node(_raise_forward_to_server, Term.ERROR, (), raw), Compiler())
        return super()._compile(raw, raw_optargs, maybe_yield)


def _raise_forward_to_server(env: Env) -> NoReturn:
    raise forward_to_server()


class ReaderForwarder(Forwarder):
    """The `Evaluator` for a reader's connections, which treats the server as the leader.

    `on_forwarded` is called with the connection ID after the server has answered a forwarded query.
    """

    def __init__(
        self,
        evaluator: ReaderEvaluator,
        channel: ReaderChannel,
        pool: FiberPool,
        catalog: Catalog,
        on_forwarded: Callable[[int], None],
    ) -> None:
        queries = QueryChannel(channel)
        super().__init__(
            evaluator, queries, own_id=READER, leader=lambda: SERVER, silent_ms=lambda: 0, pool=pool, catalog=catalog
        )
        self._on_forwarded = on_forwarded

    def _takes_path_of_writes(self, body: bytes) -> bool:
        return True

    def forward(self, leader: int, body: bytes, context: QueryContext, chain: Chain | None = None) -> Response:
        answer = super().forward(leader, body, context, chain)
        if not context.noreply:
            self._on_forwarded(context.connection_id)
        return answer
