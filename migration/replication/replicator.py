"""Turns the events of one replication worker into log entries, and decides what the worker reads next.

    worker ── catalog, changes, rows ──► event queue ──► TableMerge ──► log
           ◄── read requests ────────────────────────────────┘

Any error ends the replicator. Its successor resynchronizes every table.
"""

import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any, Final, Protocol

from twisted.python.failure import Failure

from rewinddb.history.restore.writing import PipelinedData
from rewinddb.migration.cutover.worker.messages import RequestResult
from rewinddb.migration.replication.documents import SOURCES, SYNC_STATES, SourceDocument, SyncState, replicas
from rewinddb.migration.replication.local_copy import BATCH_ROWS, LocalCopy, RowWriter, Scan
from rewinddb.migration.replication.placements import account_effects, placement_effects
from rewinddb.migration.replication.replicated_table import ComparisonResult, ReplicatedTable
from rewinddb.migration.replication.schema import SchemaSync
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.migration.replication.table_proofs import TIMELY_S, due_proofs
from rewinddb.migration.replication.users import user_effects
from rewinddb.migration.replication.worker import messages
from rewinddb.migration.replication.worker.address import replication_origin
from rewinddb.migration.replication.worker.comparison import TableComparison
from rewinddb.migration.replication.worker.merge import TableMerge
from rewinddb.migration.replication.worker.messages import Read, ReplicationCommand, ReplicationEvent, SourceCatalog
from rewinddb.migration.replication.worker.outbox import unpack_changes, unpack_read_items
from rewinddb.migration.row_digests import row_digest
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import Interrupted
from rewinddb.server.data.admission import WriteAdmission
from rewinddb.server.jobs.supervisor import Supervisor

log = logging.getLogger("rewinddb.server")

TABLE_UNAVAILABLE: Final = "The source cannot describe this table now. Some of its servers may be down."
LAGGING: Final = "Its changes are late: a shard does not answer, or the network or this server cannot keep up."
TICK_S: Final = 1.0
EXPIRE_MISSING_S: Final = 10.0
ACK_BYTES: Final = 256 << 10  # acknowledgements are batched, because each one wakes the worker
MAX_READS_IN_FLIGHT: Final = 3  # keeps the worker busy


class ReplicaData(PipelinedData, Protocol):
    @property
    def admission(self) -> WriteAdmission: ...


@dataclass(eq=False, repr=False)
class Replicator:
    """Lives as long as one worker, which `supervisor` runs.

    Args:
        now_ms: The log's clock.
        record_proofs: Called when the log should get the tables' proofs before the next tick.

    Attributes:
        tables: By ID at the source.
        failure: Why it has ended.
        users_error: Why users are not replicated.
        loading: See `set_loading`.
        scan_arrivals: Grows while the scan of any table proceeds.
    """

    source: SourceDocument
    _: KW_ONLY
    data: ReplicaData
    scan: Scan
    fibers: FiberPool
    supervisor: Supervisor[ReplicationEvent, ReplicationCommand]
    seconds: MonotonicClock
    now_ms: Callable[[], int]
    record_proofs: Callable[[], None]

    def __post_init__(self) -> None:
        self.tables: dict[str, ReplicatedTable] = {}
        self.requests = SourceRequests(self._send)
        self.is_throttled = False
        self.failure: str | None = None
        self.users_error: str | None = None
        self.scan_arrivals = 0
        self.loading: Collection[str] = ()
        self._loaded: Collection[str] = ()
        self._ticked_s = self.seconds()
        self._origin = replication_origin(self.source.url)
        self._writer = RowWriter(self.data, self.fibers, self._origin)
        self._queue: deque[ReplicationEvent | Callable[[], None]] = deque()
        self._is_busy = False
        self._catalog: SourceCatalog | None = None  # the last one that was applied
        self._barriers = self._refreshes = self._unacknowledged_bytes = 0
        self._expire_missing_s = 0.0

    @property
    def is_connected(self) -> bool:
        return self._catalog is not None and self.failure is None

    def end(self, reason: str) -> None:
        """Call when the worker has been stopped or has failed. Nothing is written afterwards."""
        if self.failure is None:
            self.failure = self._writer.ended = reason
            self.requests.fail(reason)
            self._queue.clear()
            for table in self.tables.values():
                table.lose_feed(self.seconds())

    def tick(self) -> None:
        now_s = self.seconds()
        copied = {key: table.proofs for key, table in self.tables.items() if table.is_copied}
        has_stalled = now_s - self._ticked_s > TICK_S + TIMELY_S
        self.request_proofs(copied if has_stalled else due_proofs(copied, now_s))
        self._ticked_s = now_s
        for table in self.tables.values():
            if table.proofs.check_overdue(now_s):
                table.since_ms, table.feed_error = None, LAGGING
        if self.seconds() >= self._expire_missing_s:
            self._expire_missing_s = self.seconds() + EXPIRE_MISSING_S
            for table in self.tables.values():
                if table.merge is not None:
                    table.merge.expire_missing()

    def retry_schema(self, is_forced: bool) -> None:
        """Applies the source's catalog again if a table could not be created, as after a name conflict."""
        if is_forced or any(table.table_id is None and table.exists_at_source for table in self.tables.values()):
            self._enqueue(self._reapply_catalog)

    def set_loading(self, names: Collection[str]) -> None:
        """Postpones the copy of new tables while a restore fills them, since a scan costs far less than their feeds.

        The restore then waits for the copy, which is therefore not throttled.
        """
        self._loaded, self.loading = self.loading, names
        self._enqueue(self._reapply_catalog)

    def compare(self, keys: Sequence[str]) -> None:
        """Starts or continues comparing these tables, and stops comparing all others. Call it once per second."""
        self._enqueue(partial(self._set_comparisons, keys))

    def refresh(self) -> Callable[[], bool]:
        """Applies the source's current catalog. The result returns whether that is done, or raises RewindError."""
        self._refreshes = number = self._refreshes + 1
        self._send(messages.RefreshCatalog(number))

        def is_done() -> bool:
            self._check_running()
            return self._catalog is not None and self._catalog.refresh >= number

        return is_done

    def request_proofs(self, keys: Iterable[str]) -> int:
        """Returns the `TableProofs.number` from which these tables have every write acknowledged by now.

        A table that is still being copied requests its proof afterwards.
        """
        self._barriers += 1
        due_s = min(self.seconds(), self._ticked_s + TICK_S)  # changes also wait while this server stalls
        copied = [key for key in keys if self.tables[key].unbroken_ms is not None]
        for key in copied:
            self.tables[key].proofs.request(self._barriers, due_s)
        if copied:
            self._send(messages.RequestBarrier(self._barriers, copied))
        return self._barriers

    def request_barrier(self) -> Callable[[], bool]:
        """The result returns whether every write that the source has by now is durable here, or raises RewindError."""
        number = self.request_proofs(self.tables)

        def is_passed() -> bool:
            self._check_running()
            tables = [table for table in self.tables.values() if table.table_id is not None]
            return all(table.proofs.number >= number and table.is_copied for table in tables)

        return is_passed

    def _check_running(self) -> None:
        if self.failure is not None:
            raise RewindError(self.failure)

    def _send(self, command: ReplicationCommand) -> None:
        if self.failure is None:  # otherwise the supervisor may be running a successor's worker
            self.supervisor.send(command)

    # -- the event queue

    def on_event(self, event: ReplicationEvent) -> None:
        if isinstance(event, RequestResult):
            self.requests.on_result(event)
        elif not isinstance(event, messages.Heartbeat):
            self._enqueue(event)

    def _enqueue(self, item: ReplicationEvent | Callable[[], None]) -> None:
        if self.failure is None:
            self._queue.append(item)
            self._schedule()

    def _schedule(self) -> None:
        if self._queue and not self._is_busy:
            self._is_busy = True
            self.fibers.run_task(self._drain_queue).addCallbacks(self._on_drained, self._on_error)

    def _on_drained(self, result: None) -> None:
        self._is_busy = False
        self._schedule()

    def _on_error(self, failure: Failure) -> None:
        error = failure.value
        is_expected = isinstance(error, ReqlError | RewindError | Interrupted)
        if not is_expected:
            log.error("replication failed unexpectedly: %s", failure.getTraceback())
        if self.failure is None:
            self.supervisor.fail(str(error) if is_expected else f"{type(error).__name__}: {error}")

    def _drain_queue(self) -> None:
        """Runs in a fiber, which is the only one that may write to the replicas."""
        self.data.admission.exempt_fiber = self.fibers.current
        try:
            while self._queue:
                self._handle(self._queue.popleft())
                if self._unacknowledged_bytes >= (ACK_BYTES if self._queue else 1):
                    self._send(messages.Acknowledge(self._unacknowledged_bytes))
                    self._unacknowledged_bytes = 0
                self.fibers.maybe_yield()
                while not self._queue and self._writer.wait_oldest():
                    pass  # one entry at a time, so that a new event need not wait for the disk
        finally:
            self.data.admission.exempt_fiber = None

    def _handle(self, item: ReplicationEvent | Callable[[], None]) -> None:
        if isinstance(item, messages.Changes | messages.ReadItems | messages.RowBlock):
            self._unacknowledged_bytes += item.size
        if isinstance(item, messages.FeedEvent):
            table = self.tables.get(item.table)
            if table is not None and table.table_id is not None:
                self._handle_feed_event(item, table, table.table_id)
        elif isinstance(item, SourceCatalog):
            self._apply_catalog(item)
        elif isinstance(item, messages.ThrottleChanged):
            self.is_throttled = item.is_throttled
        elif isinstance(item, messages.Notice):
            log.warning("replication: %s", item.text)
        elif callable(item):
            item()

    # -- rows

    def _handle_feed_event(self, event: messages.FeedEvent, table: ReplicatedTable, table_id: int) -> None:
        if isinstance(event, messages.FeedOpened):
            table.merge = TableMerge(self._local_rows(table_id), self._digest)
            table.feed, table.rows = event.feed, event.estimated_rows
        elif isinstance(event, messages.FeedClosed):
            table.lose_feed(self.seconds())
            table.feed_error = table.feed_error or event.reason
        elif table.merge is None or event.feed != table.feed:
            return  # its feed has ended
        elif isinstance(event, messages.ReadFailed):
            table.feed_error = event.reason
        elif isinstance(event, messages.BarrierPassed):
            table.barrier = event.number
        elif isinstance(event, messages.Receiving):
            if event.is_scan:
                self.scan_arrivals += 1
            else:
                table.arrivals, table.proofs.is_active = table.arrivals + 1, True
        elif isinstance(event, messages.Changes):
            self._on_changes(event, table, table.merge, table_id)
        elif isinstance(event, messages.ReadEvent) and event.is_comparison:
            self._on_comparison_read(event, table, table.merge)
        else:
            self._on_scan_read(event, table, table.merge, table_id)
        self._update_sync_state(event.table, table)
        self._request_reads()

    def _local_rows(self, table_id: int) -> LocalCopy:
        return LocalCopy(table_id, self.data, self.scan, self._writer, self.fibers)

    def _digest(self, row: bytes) -> bytes:
        self.fibers.maybe_yield()  # a large row takes a third of a millisecond
        return row_digest(row)

    def _on_changes(self, event: messages.Changes, table: ReplicatedTable, merge: TableMerge, table_id: int) -> None:
        """Writes the changes together with those of the same feed that are queued directly behind them."""
        changes = unpack_changes(event.data)
        while self._queue and len(changes) < BATCH_ROWS:
            later = self._queue[0]
            if not isinstance(later, messages.Changes) or later.feed != event.feed:
                break
            self._queue.popleft()
            changes += unpack_changes(later.data)
            self._unacknowledged_bytes += later.size
        table.changes += len(changes)
        table.arrivals, table.last_change_ms = table.arrivals + 1, self.now_ms()
        if not table.proofs.is_active:
            table.proofs.is_active = True
            self.record_proofs()  # a vault that has an accident then also proves the time before it
        table.inserts_and_deletes += sum(old is None or new is None for _, old, new in changes)
        if table.comparison is not None:
            table.comparison.on_changes(changes)
        self._writer.write(table_id, merge.on_changes(changes))
        self._finish_comparison(table, merge)
        table.delay_ms = max(round((self.seconds() - event.received_s) * 1000), 0)

    def _on_scan_read(
        self, event: messages.FeedEvent, table: ReplicatedTable, merge: TableMerge, table_id: int
    ) -> None:
        if isinstance(event, messages.RangeEnd):
            full_speed = table.name in self._loaded
            for request in merge.on_range_end(event.rows, event.last):
                self._send(Read(event.table, table.feed, is_comparison=False, request=request, full_speed=full_speed))
        elif isinstance(event, messages.ReadItems):
            self._writer.write(table_id, merge.on_rows(unpack_read_items(event.data)))
        elif isinstance(event, messages.RowBlock):
            keys, rows = unpack_rows(event.data)
            if merge.on_new_rows(keys):
                self._writer.write_packed(table_id, event.data, keys, rows)
            else:
                self._writer.write(table_id, merge.on_rows(zip(keys, rows, strict=True)))
        else:
            self._writer.write(table_id, merge.on_read_complete())
        self.scan_arrivals += 1

    def _update_sync_state(self, key: str, table: ReplicatedTable) -> None:
        """Requests the first proof of a table that was just copied, and turns a passed barrier into a proof."""
        proofs = table.proofs
        if not table.is_copied:
            table.since_ms = None
            proofs.open_gap()
        elif table.unbroken_ms is None:
            table.unbroken_ms, self._loaded = self.now_ms(), set(self._loaded) - {table.name}
            self.request_proofs([key])
        elif table.barrier > proofs.number and proofs.is_pending:
            self._writer.drain()  # if replication ends meanwhile, no request is left to answer
            since_ms = proofs.since_ms
            if proofs.complete(table.barrier, self.seconds(), self.now_ms(), self.data.applied_index):
                table.since_ms, table.feed_error = table.since_ms or proofs.since_ms, ""
            if proofs.since_ms != since_ms:
                self.record_proofs()
        if table.is_copied and proofs.since_ms is None and not proofs.is_pending:
            self.request_proofs([key])  # to end the gap as early as possible

    def _request_reads(self) -> None:
        """Scans one table after another: first those that are almost in sync, then the smallest."""
        scanning = [
            (not merge.has_read_all, table.rows, key, table, merge)
            for key, table in self.tables.items()
            if (merge := table.merge) is not None and not merge.is_in_sync
        ]
        if not scanning:
            self._request_comparison_read()
            return
        in_flight = sum(merge.reads_in_flight for *_, merge in scanning)
        if in_flight >= MAX_READS_IN_FLIGHT:
            return
        for _, _, key, table, merge in sorted(scanning, key=lambda item: item[:3]):
            while in_flight < MAX_READS_IN_FLIGHT and (request := merge.next_request()) is not None:
                self._send(Read(key, table.feed, is_comparison=False, request=request))
                in_flight += 1

    # -- comparisons, which run while no table is being scanned

    def _set_comparisons(self, keys: Sequence[str]) -> None:
        selected = set(keys)
        for key, table in self.tables.items():
            if table.comparison is not None and key not in selected:
                table.comparison.stop()
                if not table.comparison.has_pending_read:
                    table.comparison = None
            if key not in selected or table.table_id is None:
                continue
            if table.comparison is None and table.since_ms is not None:
                table.comparison = TableComparison(self._local_rows(table.table_id), self._digest, self.seconds)
                table.comparison_started_ms = self.now_ms()
        self._request_reads()

    def _request_comparison_read(self) -> None:
        """At most one read of all comparisons is in flight."""
        comparing = [
            (key, table, table.comparison)
            for key, table in self.tables.items()
            if table.comparison is not None and table.feed_error != LAGGING
        ]
        if any(comparison.has_pending_read for _, _, comparison in comparing):
            return
        for key, table, comparison in comparing:
            if (request := comparison.next_request()) is not None:
                self._send(Read(key, table.feed, is_comparison=True, request=request))
                return

    def _on_comparison_read(self, event: messages.ReadEvent, table: ReplicatedTable, merge: TableMerge) -> None:
        comparison = table.comparison
        assert comparison is not None, "it ends with its feed"
        if comparison.is_stopped:
            if not isinstance(event, messages.ReadItems):
                table.comparison = None
            return
        if isinstance(event, messages.RangeEnd):
            request = comparison.on_range_end(event.rows, event.last)
            self._send(Read(event.table, table.feed, is_comparison=True, request=request))
        elif isinstance(event, messages.ReadItems):
            comparison.on_rows(unpack_read_items(event.data))
        else:
            comparison.on_read_complete()
        self._finish_comparison(table, merge)

    def _finish_comparison(self, table: ReplicatedTable, merge: TableMerge) -> None:
        """If the table's comparison has finished, keeps its result and repairs the rows that differ."""
        comparison = table.comparison
        if comparison is None or not comparison.is_finished:
            return
        different, is_whole = comparison.different, not comparison.is_truncated
        table.compared = ComparisonResult(table.comparison_started_ms, comparison.rows, different, is_whole)
        table.comparison = None
        if different:  # they may have differed all along
            table.proofs.open_gap(is_period_wrong=True)
            table.unbroken_ms = None
        merge.recheck(different)

    # -- the catalog

    def _reapply_catalog(self) -> None:
        if self._catalog is not None:
            self._apply_catalog(self._catalog)

    def _apply_catalog(self, source: SourceCatalog) -> None:
        self._writer.drain()
        problems = dict.fromkeys((ref.id for ref in source.unavailable), TABLE_UNAVAILABLE)
        listed = set(source.all_tables).difference(source.unlisted_tables)
        for key, table in self.tables.items():
            table.set_listed(key in listed or not table.exists_at_source, self.seconds())

        def sync_schema(catalog: Catalog, next_id: Callable[[], int]) -> list[Effect]:
            sync = SchemaSync(catalog, next_id, self.source.id, source)
            sync.plan()
            problems.update(sync.problems)
            return [*self._drop_marks(catalog, source), *sync.effects]

        self._change_catalog(sync_schema)
        local, tables = replicas(self.data.catalog), {}
        for ref in (*source.tables, *source.unavailable):
            tables[ref.id] = table = self.tables.get(ref.id) or ReplicatedTable("", is_unlisted=ref.id not in listed)
            table.name, table.problem = ref.full_name, problems.get(ref.id, "")
            table.table_id = local[ref.id].table_id if ref.id in local else None
        for name, hint in source.missing.items():
            problem = f"The source has no database or table of this name. {hint}".rstrip()
            tables[name] = ReplicatedTable(name, problem=problem, exists_at_source=False)
        self.tables, self.users_error = tables, source.users_error
        replicated = [schema for schema in source.tables if schema.id in local and schema.full_name not in self.loading]
        self._send(messages.SetTables(replicated, [ref.id for ref in source.unavailable]))
        self._change_catalog(
            lambda catalog, next_id: [
                *user_effects(catalog, self.source.id, source),
                *placement_effects(catalog, source),
                *account_effects(catalog, source),
            ]
        )
        self._catalog = source

    def _drop_marks(self, catalog: Catalog, source: SourceCatalog) -> Iterator[Effect]:
        """Records which of the tables that are about to be dropped lost their feeds only through that."""
        for key, table in self.tables.items():
            if table.ended_by_drop and key not in source.all_tables and table.table_id in catalog.tables:
                state = SyncState(in_step=False, since_ms=table.proofs.proved_ms + 1, dropped=True)
                yield SYNC_STATES.put(catalog, str(table.table_id), state)

    def _change_catalog(self, make_effects: Callable[[Catalog, Callable[[], int]], list[Effect]]) -> None:
        def change(catalog: Catalog, next_id: Callable[[], int]) -> tuple[list[Any], None]:
            self._check_running()  # it may have ended while waiting for the lock
            if SOURCES.get(catalog, self.source.id) is None:
                raise RewindError("The source was removed.")
            return make_effects(catalog, next_id), None

        self.data.change_catalog(change, WritingQuery(*self._origin))
