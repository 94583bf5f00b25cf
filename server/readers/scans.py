"""Evaluators that run long scans in parallel across processes, or move them to the dedicated scan reader.

They affect only where a query runs. If no other process can take it, it runs locally.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import msgspec

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.proxy.answers import Answer, Promised, QueryContext
from rewinddb.proxy.forward import LinkLost
from rewinddb.proxy.forward_terms import terms_of
from rewinddb.proxy.frames import parse_query
from rewinddb.proxy.reql.env import World
from rewinddb.proxy.reql.evaluator import ReqlEvaluator
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.parts import NotInParts, Part, PartDone
from rewinddb.proxy.reql.profile import asks_for_profile
from rewinddb.proxy.reql.registry import NEVER, TERMS
from rewinddb.server.readers.messages import READER, Kept, PartOfScan
from rewinddb.server.readers.queries import is_for_server
from rewinddb.server.readers.running import RunningReader
from rewinddb.server.readers.split import PART_S, Partner, Split


def is_divisible(raw: Any, optargs: dict[str, Any]) -> bool:
    """Whether a query may run in several processes at once: it is read-only and deterministic."""
    if is_for_server(raw, optargs) or asks_for_profile(optargs):
        return False
    specs = (TERMS.get(term[0]) for term in terms_of([0, [raw], optargs]))
    return not any(
        spec is not None and spec.determinism == NEVER and spec.id not in (Term.DB, Term.TABLE) for spec in specs
    )


class ScanningEvaluator(ReqlEvaluator):
    """Splits long scans between this process and others; implements `split.Process`.

    Args:
        short_queries: Returns this process's count of point reads, which a scan would delay.
        scanning: A context entered while a long scan runs.
        on_long_scan: Called with the connection ID of a query that had a long scan.
    """

    worked_s = staticmethod(time.thread_time)
    seconds = staticmethod(time.monotonic)
    gives_scans = False

    def __init__(
        self,
        world: World,
        partners: Callable[[], Sequence[Partner]],
        short_queries: Callable[[], int] = lambda: 0,
        scanning: Callable[[], AbstractContextManager[object]] = nullcontext,
        on_long_scan: Callable[[int], object] = lambda connection_id: None,
    ) -> None:
        super().__init__(world)
        self.partners = partners
        self.short_queries = short_queries
        self.scanning = scanning
        self.on_long_scan = on_long_scan

    def has_time(self) -> bool:
        """See `split.Process`."""
        return True

    def hand_over(self, body: bytes) -> None:
        """See `split.Process`."""

    def is_divisible(self, body: bytes) -> bool:
        """See `split.Process`."""
        return is_divisible(*_terms(body))

    def start(self, body: bytes, context: QueryContext) -> Answer | Promised:
        split = Split(body, context.user, self)
        try:
            return self.run(body, context, split)
        finally:
            split.is_answered = True
            if split.is_long:
                self.on_long_scan(context.connection_id)

    def prepare_part(self, body: bytes) -> None:
        """Waits until the local state is recent enough to run a part of the query."""

    def run_part(self, part: PartOfScan, fibers: Any) -> Kept:
        """Runs a part of a scan for up to PART_S of CPU time, or until a point read arrives."""
        self.prepare_part(part.body)
        worked_s, short_queries = self.worked_s, self.short_queries
        until_s, before = worked_s() + PART_S, short_queries()
        has_begun = False

        def ends() -> bool:
            nonlocal has_begun
            was_begun, has_begun = has_begun, True
            return was_begun and (worked_s() >= until_s or short_queries() != before)

        scan = Part(part.scan_id, part.keys, part.before, part.now_s, ends)
        try:
            self.run(part.body, QueryContext(part.user, ("", 0), 0, fibers), scan)
        except PartDone as done:
            return Kept(msgspec.msgpack.encode(done.kept), done.rest)
        except (NotInParts, ReqlError):
            pass  # the requester reruns the range and raises the error, if it gets that far
        return Kept(None, None)


def _terms(body: bytes) -> tuple[Any, dict[str, Any]]:
    query = parse_query(body)
    return query[1], query[2] if len(query) > 2 else {}


class LongScan(NotLeader):
    """Redirects a query to the scan reader. Raised before any of it has been answered."""


class ServerEvaluator(ScanningEvaluator):
    """The evaluator of a server with readers.

    Args:
        scanner: Returns the scan reader, if any.
        partners: Returns the readers that may have capacity for parts of a scan.
        has_spare_time: Returns whether the server has capacity. Without a scan reader it runs parts regardless.
    """

    def __init__(
        self,
        world: World,
        scanner: Callable[[], RunningReader | None],
        partners: Callable[[], Sequence[Partner]],
        has_spare_time: Callable[[], bool],
        short_queries: Callable[[], int] = lambda: 0,
        on_long_scan: Callable[[int], object] = lambda connection_id: None,
    ) -> None:
        super().__init__(world, partners, short_queries, on_long_scan=on_long_scan)
        self._scanner = scanner
        self._has_spare_time = has_spare_time

    def has_time(self) -> bool:
        return self._scanner() is None or self._has_spare_time()

    def hand_over(self, body: bytes) -> None:
        if self._scanner() is not None and not is_for_server(*_terms(body)):
            raise LongScan("the reader for scans runs it")

    def start(self, body: bytes, context: QueryContext) -> Answer | Promised:
        try:
            return super().start(body, context)
        except LongScan:
            scanner = self._scanner()
        if scanner is not None:
            try:
                return scanner.forwarder.forward(READER, body, context)
            except (NotLeader, LinkLost):
                pass  # the reader is lagging or has exited
        return self.run(body, context)
