"""Evaluators that run long scans in parallel across processes, or move them to the dedicated scan reader.

They affect only where a query runs. If no other process can take it, it runs locally.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

import msgspec

from rewinddb.model.errors import NotLeader, ReqlError
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.forward_protocol import LinkLost
from rewinddb.reql.context.env import World
from rewinddb.reql.context.profile import is_profile_requested
from rewinddb.reql.context.responses import DeferredResponse, QueryContext, Response
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.reql.streams.parallel_scan import NotParallelizable, PartDone, PartScan
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms, parse_query
from rewinddb.reql.syntax.registry import NEVER, TERMS
from rewinddb.server.readers.messages import READER, ScanPartRequest, ScanPartResult
from rewinddb.server.readers.parallel_scan import PART_S, ScanSplitter, ScanWorker
from rewinddb.server.readers.part_states import PartStates
from rewinddb.server.readers.query_routing import needs_server
from rewinddb.server.readers.reader_handle import ReaderHandle


def is_divisible(raw: Any, optargs: dict[str, Any]) -> bool:
    """Whether a query may run in several processes at once: it is read-only and deterministic."""
    if needs_server(raw, optargs) or is_profile_requested(optargs):
        return False
    specs = (TERMS.get(term[0]) for term in iter_terms([0, [raw], optargs]))
    return not any(
        spec is not None and spec.determinism == NEVER and spec.id not in (Term.DB, Term.TABLE) for spec in specs
    )


class ScanningEvaluator(ReqlEvaluator):
    """Splits long scans between this process and others; implements `parallel_scan.ScanHost`.

    Args:
        point_read_count: Returns this process's count of point reads, which a scan would delay.
        scanning: A context entered while a long scan runs.
        on_long_scan: Called with the connection ID of a query that had a long scan.
    """

    cpu_time_s = staticmethod(time.thread_time)
    seconds = staticmethod(monotonic_seconds)
    forwards_scans = False

    def __init__(
        self,
        world: World,
        peers: Callable[[], Sequence[ScanWorker]],
        point_read_count: Callable[[], int] = lambda: 0,
        scanning: Callable[[], AbstractContextManager[object]] = nullcontext,
        on_long_scan: Callable[[int], object] = lambda connection_id: None,
    ) -> None:
        super().__init__(world)
        self._part_states = PartStates(world.data)
        self.peers = peers
        self.point_read_count = point_read_count
        self.scanning = scanning
        self.on_long_scan = on_long_scan

    def has_capacity(self) -> bool:
        """See `parallel_scan.ScanHost`."""
        return True

    def forward_long_scan(self, body: bytes) -> None:
        """See `parallel_scan.ScanHost`."""

    def is_divisible(self, body: bytes) -> bool:
        """See `parallel_scan.ScanHost`."""
        return is_divisible(*_terms(body))

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        split = ScanSplitter(body, context.user, self)
        try:
            return self.run(body, context, split)
        finally:
            split.is_answered = True
            if split.is_long:
                self.on_long_scan(context.connection_id)

    def catch_up(self, log_index: int) -> None:
        """Applies the log up to an entry that the server has applied, if it can."""

    def run_part(self, part: ScanPartRequest, fibers: Any) -> ScanPartResult:
        """Runs a part of a scan for up to PART_S of CPU time, or until a point read arrives."""
        self._part_states.keep(part.log_index, fibers.timers, partial(self.catch_up, part.log_index))
        cpu_time_s, point_read_count = self.cpu_time_s, self.point_read_count
        until_s, before = cpu_time_s() + PART_S, point_read_count()
        has_begun = False

        def ends() -> bool:
            nonlocal has_begun
            was_begun, has_begun = has_begun, True
            return was_begun and (cpu_time_s() >= until_s or point_read_count() != before)

        scan = PartScan(part.scan_id, part.keys, part.before, part.now_s, part.log_index, ends)
        try:
            self.run(part.body, QueryContext(part.user, ("", 0), 0, fibers), scan)
        except PartDone as done:
            return ScanPartResult(msgspec.msgpack.encode(done.result), done.rest, done.rows_read)
        except NotParallelizable, ReqlError:
            pass  # the requester reruns the range and raises the error, if it gets that far
        return ScanPartResult(None, None)


def _terms(body: bytes) -> tuple[Any, dict[str, Any]]:
    query = parse_query(body)
    return query[1], query[2] if len(query) > 2 else {}


class LongScan(NotLeader):
    """Redirects a query to the scan reader. Raised before any of it has been answered."""


class ServerEvaluator(ScanningEvaluator):
    """The evaluator of a server with readers.

    Args:
        scanner: Returns the scan reader, if any.
        peers: Returns the readers that may have capacity for parts of a scan.
        has_spare_capacity: Returns whether the server has capacity. Without a scan reader it runs parts regardless.
    """

    def __init__(
        self,
        world: World,
        scanner: Callable[[], ReaderHandle | None],
        peers: Callable[[], Sequence[ScanWorker]],
        has_spare_capacity: Callable[[], bool],
        point_read_count: Callable[[], int] = lambda: 0,
        on_long_scan: Callable[[int], object] = lambda connection_id: None,
    ) -> None:
        super().__init__(world, peers, point_read_count, on_long_scan=on_long_scan)
        self._scanner = scanner
        self._has_spare_capacity = has_spare_capacity

    def has_capacity(self) -> bool:
        return self._scanner() is None or self._has_spare_capacity()

    def forward_long_scan(self, body: bytes) -> None:
        if self._scanner() is not None and not needs_server(*_terms(body)):
            raise LongScan("long scans run in the scan reader")

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        try:
            return super().start(body, context)
        except LongScan:
            scanner = self._scanner()
        if scanner is not None:
            try:
                return scanner.forwarder.forward(READER, body, context)
            except NotLeader, LinkLost:
                pass  # the reader is lagging or has exited
        return self.run(body, context)
