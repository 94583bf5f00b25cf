"""Follows one source: what the child process tells becomes entries of the log, and what it asks for is decided here.

    child ── catalog, changes, rows ──► events, one after the other ──► TableMerge ──► log
          ◄── questions, one at a time ──────────────────────────────────────┘

One rule: whatever goes wrong ends the follower with its reason; the next one compares everything anew.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from rewinddb.backup.service.restore.writing import PipelinedData
from rewinddb.migration.replication.local_copy import BATCH_ROWS, LocalCopy, RowWriter, Scan
from rewinddb.migration.replication.replicated_table import ComparisonResult, ReplicatedTable
from rewinddb.migration.replication.schema import REPLICATED_USERS, SchemaSync, replicated_tables
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.migration.replication.sync_states import FAILURE_DETECTION_MS
from rewinddb.migration.replication.users import user_effects
from rewinddb.migration.replication.worker.address import replication_origin
from rewinddb.migration.replication.worker.comparison import TableComparison
from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd, ReadRange, ReadRequest, TableMerge
from rewinddb.migration.replication.worker.outbox import unpack_block, unpack_changes, unpack_read_items
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.origin import WritingQuery
from rewinddb.model.row_digests import row_digest
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.responses import Interrupted
from rewinddb.server.data.replica import WriteRestrictions
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

log = logging.getLogger("rewinddb.server")

STOPPED: Final = "It was stopped."
TABLE_UNAVAILABLE: Final = "The source cannot tell about this table at the moment: not all of its servers may be there."
LAGGING: Final = "Changes come faster than they are written here."
WORKER_TIMEOUT_S: Final = 30.0
MAX_LAG_MS: Final = 10_000  # a change that waits for longer is missing here
ACK_BYTES: Final = 256 << 10
MAX_READS_IN_FLIGHT: Final = 3  # that the child has, so that it need not wait for the next one

Row = dict[str, Any]


class ReplicaData(PipelinedData, Protocol):
    """The data, and who may write to followed tables."""

    @property
    def read_only(self) -> WriteRestrictions: ...


class Replicator:
    """To be started once. server_ids: of this cluster's servers. now_ms: the wall clock."""

    def __init__(
        self,
        source: Row,
        data: ReplicaData,
        scan: Scan,
        fibers: FiberPool,
        launcher: WorkerLauncher,
        server_ids: Sequence[str],
        now_ms: Callable[[], int],
    ) -> None:
        self.source = source
        self.tables: dict[str, ReplicatedTable] = {}  # by their ids at the source
        self.is_connected = False
        self.is_throttled = False  # reading is slowed down, since others use the source
        self.failure: str | None = None  # why it ended
        self.users_error: str | None = None  # why users are not copied
        self._data = data
        self._scan = scan
        self._fibers = fibers
        self._launcher = launcher
        self._now_ms = now_ms
        self._origin = replication_origin(source["url"])
        self._writer = RowWriter(data, fibers, self._origin)
        self._events: deque[Row] = deque()
        self._is_busy = False
        self._barriers = 0
        self._refreshes = self._refreshed = 0
        self._expire_missing_s = 0.0  # when to forget which rows were missing
        self.told: Row | None = None  # what the source said last of its tables and users
        job = {name: source[name] for name in ("url", "password_file", "tls_ca_file", "only", "max_bytes_per_second")}
        job["full_speed"] = source.get("full_speed", False)  # sources of older versions do not say
        followed = {key: row.get("chosen") for key, row in replicated_tables(data.catalog, source["id"]).items()}
        users = [
            name for name, row in data.catalog.documents(REPLICATED_USERS).items() if row["source"] == source["id"]
        ]
        job |= {"job": "follow", "servers": list(server_ids), "followed": followed}
        job |= {"databases": source["databases"], "users": users}
        self._worker: Worker = launcher.start(job, self._on_event)
        self.requests = SourceRequests(self._worker.send)
        self._worker.done.addCallbacks(lambda result: self._end(STOPPED), lambda failure: self._end(str(failure.value)))

    def stop(self, why: str = STOPPED) -> None:
        """Ends it."""
        self._end(why)
        self._worker.kill(why)

    def _end(self, why: str) -> None:
        if self.failure is None:
            self.failure = self._writer.ended = why
            self.requests.fail(why)
            self._events.clear()
            for table in self.tables.values():
                table.merge = table.comparison = None
                table.mark_out_of_sync(self._now_ms() - FAILURE_DETECTION_MS)

    def check_alive(self) -> None:
        """Ends it if the child process has said nothing for long: whoever is silent may have missed changes."""
        if self._launcher.seconds() - self._worker.last_output_s > WORKER_TIMEOUT_S:
            self.stop(f"The child process that reads from the source was silent for {WORKER_TIMEOUT_S:.0f} seconds.")
        if self._launcher.seconds() >= self._expire_missing_s:
            self._expire_missing_s = self._launcher.seconds() + MAX_LAG_MS / 1000
            for table in self.tables.values():
                if table.merge is not None:
                    table.merge.expire_missing()

    def retry_schema(self, is_asked: bool) -> None:
        """Now and then, and if somebody asks for it: tries anew what was in the way of tables."""
        is_in_vain = any(table.table_id is None and table.exists_at_source for table in self.tables.values())
        if self.told is not None and (is_asked or is_in_vain):
            self._on_event({"event": "retry", "size": 0})

    def compare(self, keys: Sequence[str]) -> None:
        """Each second while tables are to be compared: begins with those that are in step, goes on, and ends others."""
        self._on_event({"event": "compare", "tables": keys, "size": 0})

    def refresh(self) -> Callable[[], bool]:
        """Reads the source's catalog now and applies it. The function says whether that is done, or raises
        RewindError."""
        self._refreshes = number = self._refreshes + 1
        self._worker.send({"refresh": number})

        def is_done() -> bool:
            if self.failure is not None:
                raise RewindError(self.failure)
            return self._refreshed >= number

        return is_done

    def request_barrier(self) -> int:
        """Has each table prove that all is here that was written at the source before this. For `has_passed_barrier`."""
        self._barriers += 1
        self._worker.send({"prove": self._barriers})
        return self._barriers

    def has_passed_barrier(self, barrier: int) -> bool:
        """Whether all tables have. Raises RewindError once nothing is followed any more."""
        if self.failure is not None:
            raise RewindError(self.failure)
        copies = [table for table in self.tables.values() if table.table_id is not None]
        return all(table.barrier >= barrier and table.since_ms is not None for table in copies)

    # -- events, one after the other

    def _on_event(self, event: Row) -> None:
        if event["event"] == "answer":
            self.requests.answered(event)
            return
        if event["event"] == "alive" and not any(table.lagged_ms for table in self.tables.values()):
            return
        if self.failure is None:
            self._events.append(event)
            self._schedule()

    def _schedule(self) -> None:
        if self._events and not self._is_busy and self.failure is None:
            self._is_busy = True
            self._fibers.run_task(self._drain_events).addCallbacks(self._on_drained, self._on_failure)

    def _on_drained(self, result: None) -> None:
        self._is_busy = False
        self._schedule()

    def _on_failure(self, failure: Any) -> None:
        self._is_busy = False
        error = failure.value
        is_known = isinstance(error, ReqlError | RewindError | Interrupted)
        if not is_known:
            log.error("following another server failed: %s", failure.getTraceback())
        self.stop(str(error) if is_known else f"{type(error).__name__}: {error}")

    def _drain_events(self) -> None:
        """In a fiber: deals with all that was heard."""
        self._data.read_only.exempt_fiber = self._fibers.current
        taken = 0
        try:
            while self._events:
                event = self._next_event()
                self._handle(event)
                taken += event["size"]
                if taken >= ACK_BYTES or (taken and not self._events):  # each time wakes the child
                    self._worker.send({"taken": taken})
                    taken = 0
                self._fibers.maybe_yield()
                while not self._events and self._writer.wait_oldest():
                    """What comes meanwhile need not wait for the disk."""
        finally:
            self._data.read_only.exempt_fiber = None

    def _next_event(self) -> Row:
        """The oldest one. Changes of one feed that have come one after the other are one event."""
        event = self._events.popleft()
        if event["event"] != "changes":
            return event
        changes = unpack_changes(event["data"])
        size = event["size"]
        while self._events and len(changes) < BATCH_ROWS:
            later = self._events[0]
            if later["event"] != "changes" or later["feed"] != event["feed"]:
                break
            self._events.popleft()
            changes += unpack_changes(later["data"])
            size += later["size"]
        return {**event, "changes": changes, "size": size}

    def _handle(self, event: Row) -> None:
        kind = event["event"]
        if kind == "catalog":
            self._apply_catalog(event)
            self._refreshed = event.get("refresh", 0)
            return
        if kind == "retry":  # of the newest catalog, which may have arrived since this was queued
            assert self.told is not None
            self._apply_catalog(self.told)
            return
        if kind == "compare":
            self._set_comparisons(event["tables"])
            return
        if kind == "alive":
            self._clear_lag()
            return
        if kind == "pace":
            self.is_throttled = event["is_held_back"]
            return
        table = self.tables.get(event["table"])
        if table is None or table.table_id is None:
            return
        if kind == "opened":
            copy = LocalCopy(table.table_id, self._data, self._scan, self._writer, self._fibers)
            table.merge, table.feed, table.rows = TableMerge(copy, self._digest), event["feed"], event["rows"]
        elif kind == "closed":
            self._on_feed_closed(event, table)
        elif table.merge is None or event["feed"] != table.feed:
            return  # of a feed that has ended
        elif kind == "unread":
            table.feed_error = event["why"]
        elif kind == "arrived":
            self._writer.drain()
            table.barrier = event["round"]
        elif event.get("is_comparison"):
            self._on_comparison_response(event, table)
        else:
            self._merge(event, table, table.merge, table.table_id)
        self._request_reads()

    def _on_feed_closed(self, event: Row, table: ReplicatedTable) -> None:
        table.merge = table.comparison = None
        table.mark_out_of_sync(self._now_ms() - FAILURE_DETECTION_MS)
        table.feed_error = table.feed_error or event["why"]

    def _merge(self, event: Row, table: ReplicatedTable, merge: TableMerge, table_id: int) -> None:
        kind = event["event"]
        if kind == "changes":
            changes = event["changes"]
            if table.comparison is not None:
                table.comparison.on_changes(changes)
            self._writer.write(table_id, merge.on_changes(changes))
            self._finish_comparison(table, merge)
            table.changes += len(changes)
            self._record_delay(table, self._launcher.seconds() - event["at_s"])
        elif kind == "measured":
            last = None if event["last"] is None else bytes.fromhex(event["last"])
            for question in merge.on_range_end(event["rows"], last):
                self._send(event["table"], table, question)
        elif kind == "told":
            self._writer.write(table_id, merge.on_rows(unpack_read_items(event["data"])))
        elif kind == "rows":
            packed, keys, rows = unpack_block(event["data"])
            if merge.on_new_rows(keys):
                self._writer.write_packed(table_id, packed, keys, rows)
            else:
                self._writer.write(table_id, merge.on_rows(zip(keys, rows, strict=True)))
        elif kind == "answered":
            self._writer.write(table_id, merge.on_read_complete())
        self._update_sync_state(table, merge)

    def _record_delay(self, table: ReplicatedTable, delay_s: float) -> None:
        """A change that came so many seconds ago was written just now."""
        now_ms = self._now_ms()
        table.delay_ms = max(round(delay_s * 1000), 0)
        table.last_change_ms = now_ms - table.delay_ms
        if table.delay_ms > MAX_LAG_MS:
            table.lagged_ms, table.feed_error = now_ms, LAGGING
            table.mark_out_of_sync(table.last_change_ms)
        elif table.delay_ms <= MAX_LAG_MS // 2:
            table.lagged_ms = 0

    def _clear_lag(self) -> None:
        """All that the child had told a moment ago is written."""
        for table in self.tables.values():
            if table.lagged_ms and self._now_ms() - table.lagged_ms > MAX_LAG_MS // 2:
                table.lagged_ms = 0
                if table.merge is not None:
                    self._update_sync_state(table, table.merge)

    def _update_sync_state(self, table: ReplicatedTable, merge: TableMerge) -> None:
        """Since when the copy is in step: only once all of it is on disk."""
        if not merge.is_in_sync or table.lagged_ms:
            table.mark_out_of_sync(self._now_ms())
        elif table.since_ms is None:
            self._writer.drain()
            if table.merge is merge:  # else following ended meanwhile
                table.since_ms, table.feed_error = self._now_ms(), ""

    def _digest(self, row: bytes) -> bytes:
        """Of a row here, as the source computes it. Others get their turn: large rows take a third of a millisecond."""
        self._fibers.maybe_yield()
        return row_digest(row)

    # -- questions

    def _request_reads(self) -> None:
        """Asks of one table after the other: first of those that are nearly in step, then of the small ones."""
        waiting = [
            (not merge.has_read_all, table.rows, key, table, merge)
            for key, table in self.tables.items()
            if (merge := table.merge) is not None and not merge.is_in_sync
        ]
        if not waiting:
            self._request_comparison_read()
            return
        under_way = sum(merge.reads_in_flight for *_, merge in waiting)
        if under_way >= MAX_READS_IN_FLIGHT:
            return
        for _, _, key, table, merge in sorted(waiting, key=lambda item: item[:3]):
            while under_way < MAX_READS_IN_FLIGHT and (question := merge.next_request()) is not None:
                self._send(key, table, question)
                under_way += 1

    def _send(self, key: str, table: ReplicatedTable, question: ReadRequest, is_comparison: bool = False) -> None:
        order: Row = {"table": key, "feed": table.feed, "is_comparison": is_comparison}
        if isinstance(question, FetchRows):
            order |= {"ask": "rows", "keys": [key_from_bytes(each) for each in question.keys]}
        else:
            order["after"] = None if question.after is None else key_from_bytes(question.after)
            if isinstance(question, FindRangeEnd):
                order |= {"ask": "measure", "rows": question.rows}
            elif isinstance(question, ReadRange):
                upto = None if question.upto is None else key_from_bytes(question.upto)
                order |= {"ask": "range" if question.is_whole else "digests", "upto": upto}
        self._worker.send(order)

    # -- comparisons on request, while nothing else is to be read

    def _set_comparisons(self, keys: Sequence[str]) -> None:
        for key, old in self.tables.items():
            if old.comparison is not None and key not in keys:
                old.comparison.stop()
                if not old.comparison.has_pending_read:
                    old.comparison = None
        for key in keys:
            table = self.tables.get(key)
            if table is None or table.table_id is None or table.since_ms is None or table.comparison is not None:
                continue
            copy = LocalCopy(table.table_id, self._data, self._scan, self._writer, self._fibers)
            table.comparison, table.comparison_started_ms = (
                TableComparison(copy, self._digest, self._launcher.seconds),
                self._now_ms(),
            )
        self._request_reads()

    def _request_comparison_read(self) -> None:
        """One question at a time, of the first table that has one."""
        comparing = [
            (key, table, table.comparison)
            for key, table in self.tables.items()
            if table.comparison is not None and not table.lagged_ms
        ]
        if any(comparison.has_pending_read for _, _, comparison in comparing):
            return
        for key, table, comparison in comparing:
            question = comparison.next_request()
            if question is not None:
                self._send(key, table, question, is_comparison=True)
                return

    def _on_comparison_response(self, event: Row, table: ReplicatedTable) -> None:
        """An answer to a question of a comparison."""
        comparison, merge = table.comparison, table.merge
        assert comparison is not None, "it ends with its feed"
        assert merge is not None
        if comparison.is_stopped:
            if event["event"] != "told":
                table.comparison = None
            return
        if event["event"] == "measured":
            last = None if event["last"] is None else bytes.fromhex(event["last"])
            self._send(event["table"], table, comparison.on_range_end(event["rows"], last), is_comparison=True)
        elif event["event"] == "told":
            comparison.on_rows(unpack_read_items(event["data"]))
        else:
            comparison.on_read_complete()
        if table.comparison is comparison:  # else following ended meanwhile
            self._finish_comparison(table, merge)

    def _finish_comparison(self, table: ReplicatedTable, merge: TableMerge) -> None:
        """Keeps the result of a comparison that is over: by an answer, or as a change told what was still in doubt."""
        comparison = table.comparison
        if comparison is None or not comparison.is_finished:
            return
        different = comparison.different
        table.compared = ComparisonResult(
            table.comparison_started_ms, comparison.rows, different, not comparison.is_truncated
        )
        table.comparison = None
        if different and table.since_ms is not None:  # nobody knows for how long
            table.last_in_sync_ms, table.since_ms = table.since_ms, None
        merge.recheck(different)  # so that the copy becomes right
        self._update_sync_state(table, merge)

    # -- databases and tables

    def _apply_catalog(self, told: Row) -> None:
        """The source's tables have changed, or are told for the first time."""
        self._writer.drain()
        self.told = told
        source_id = self.source["id"]
        problems: dict[str, str] = {}

        def change(catalog: Any, unused: Callable[[], int]) -> list[Any]:
            made = SchemaSync(catalog, unused, source_id, told)
            made.make()
            problems.update(made.problems)
            return made.effects

        self._change_catalog(change)
        self.is_connected, self.users_error = True, told["users_error"]
        catalog = self._data.catalog
        followed = replicated_tables(catalog, source_id)
        tables: dict[str, ReplicatedTable] = {}
        for row in told["tables"]:
            key = row["id"]
            tables[key] = table = self.tables.get(key) or ReplicatedTable("")
            here = catalog.tables_by_uuid.get(followed[key]["table"]) if key in followed else None
            table.name = f"{row['db']}.{row['name']}"
            table.table_id = None if here is None else here.table_id
            table.problem = problems.get(key, "")
        for row in told["unavailable"]:
            key = row["id"]
            tables[key] = table = self.tables.get(key) or ReplicatedTable("")
            here = catalog.tables_by_uuid.get(followed[key]["table"]) if key in followed else None
            table.name = f"{row['db']}.{row['name']}"
            table.table_id = None if here is None else here.table_id
            table.problem = TABLE_UNAVAILABLE
        for row in told["missing"]:
            problem = f"The source has nothing of this name. {row['hint']}".rstrip()
            tables[row["name"]] = ReplicatedTable(row["name"], problem=problem, exists_at_source=False)
        self.tables = tables
        wanted = [row for row in told["tables"] if tables[row["id"]].table_id is not None]
        self._worker.send({"follow": wanted, "unavailable": [row["id"] for row in told["unavailable"]]})
        if told["users"] is not None:
            self._change_catalog(lambda catalog, unused: user_effects(catalog, source_id, told))

    def _change_catalog(self, make: Callable[[Any, Callable[[], int]], list[Any]]) -> None:
        def change(catalog: Any, unused: Callable[[], int]) -> tuple[list[Any], None]:
            if self.failure is not None:  # while it waited for its turn
                raise RewindError(self.failure)
            return make(catalog, unused), None

        self._data.change_catalog(change, WritingQuery(*self._origin))
