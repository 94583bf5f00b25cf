"""The query evaluator of a reader, which forwards to the server whatever it cannot answer itself.

Invariant: a query's names, permissions and rows are looked up only after all earlier acknowledged writes are applied.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, NoReturn

from rewinddb.proxy.answers import Answer, Promised, QueryContext
from rewinddb.proxy.read_mode import accepts_outdated
from rewinddb.proxy.reql.compiler import Compiler
from rewinddb.proxy.reql.env import Env, World
from rewinddb.proxy.reql.evaluator import Shape
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import Node
from rewinddb.server.readers.data import ReaderData, for_server
from rewinddb.server.readers.messages import Kept, PartOfScan
from rewinddb.server.readers.queries import begins_with_write, is_for_server
from rewinddb.server.readers.scans import ScanningEvaluator
from rewinddb.server.readers.split import Partner

POINT_GET: Final = b"[1,[%d," % Term.GET


class ReaderEvaluator(ScanningEvaluator):
    """Raises NotLeader, before any side effect, for queries that the server must run.

    While a connection has noreply queries in progress on the server, all its other queries are forwarded too, to
    preserve their order.

    Args:
        settle: Waits, in a fiber, until the server knows which tables have changefeeds here.
        gives_scans: Whether another reader is dedicated to long scans.
        partners: Returns the server, if it may have capacity for parts of a scan.
    """

    def __init__(
        self,
        world: World,
        data: ReaderData,
        settle: Callable[[], None],
        gives_scans: bool,
        partners: Callable[[], Sequence[Partner]],
        short_queries: Callable[[], int] = lambda: 0,
        scanning: Callable[[], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        super().__init__(world, partners, short_queries, scanning)
        self.gives_scans = gives_scans
        self._data = data
        self._settle = settle
        self.unanswered: dict[int, int] = {}  # by connection: noreply queries in progress on the server

    def hand_over(self, body: bytes) -> None:
        if self.gives_scans:
            raise for_server("another reader is kept for long scans")

    def run_part(self, part: PartOfScan, fibers: Any) -> Kept:
        with self.scanning():
            return super().run_part(part, fibers)

    def prepare_part(self, body: bytes) -> None:
        if not self._data.can_read():
            self._data.prepare_read("outdated" if accepts_outdated(body) else "single")

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | Promised | None:
        """See `proxy.answers.Evaluator`."""
        if self.unanswered or not body.startswith(POINT_GET):
            return None
        return super().try_inline(body, context)

    def start(self, body: bytes, context: QueryContext) -> Answer | Promised:
        if context.connection_id in self.unanswered or begins_with_write(body):
            raise for_server()
        self.prepare_part(body)
        answer = super().start(body, context)
        self._settle()
        return answer

    def _compile(self, raw: Any, raw_optargs: dict[str, Any], maybe_yield: Callable[[], object]) -> Shape:
        if is_for_server(raw, raw_optargs):
            return Shape(Node(_hand_over, Term.ERROR, (), raw), Compiler())
        return super()._compile(raw, raw_optargs, maybe_yield)


def _hand_over(env: Env) -> NoReturn:
    raise for_server()
