"""The evaluator of a reader: the server's, but for queries that the server has to answer.

One rule: names, rights and rows of a query are looked up only once all is applied that was acknowledged before it.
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
    """Raises NotLeader, with nothing done, for what is the server's. settle: waits until the server knows which tables
    have changefeeds here; in a fiber.

    While queries of a connection that wait for no answer are under way in the server, so are all others of it: they
    come after those. gives_scans: another reader is kept for long scans. partners: gives the server, if it may have
    time for parts of a scan.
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
        self.unanswered: dict[int, int] = {}  # by connection: its noreply queries that the server has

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
