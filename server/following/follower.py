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

from rewinddb.backup.following.address import origin_of_copy
from rewinddb.backup.following.comparison import Comparison
from rewinddb.backup.following.merge import Fetch, Measure, Question, ReadRange, TableMerge
from rewinddb.backup.following.packing import unpack_block, unpack_changes, unpack_told
from rewinddb.backup.row_versions import row_digest
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.origin import WritingQuery
from rewinddb.proxy.answers import Interrupted
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.backups.children import Child, Children
from rewinddb.server.backups.restores.writing import Store
from rewinddb.server.data.read_only import ReadOnly
from rewinddb.server.following.followed_table import Compared, FollowedTable
from rewinddb.server.following.local_copy import BATCH_ROWS, LocalCopy, Scan, Writer
from rewinddb.server.following.questions import Questions
from rewinddb.server.following.schema import FOLLOWED_USERS, SchemaChange, followed_by
from rewinddb.server.following.states import UNNOTICED_MS
from rewinddb.server.following.users import user_effects

log = logging.getLogger("rewinddb.server")

STOPPED: Final = "It was stopped."
AWAY: Final = "The source cannot tell about this table at the moment: not all of its servers may be there."
LATE: Final = "Changes come faster than they are written here."
SILENT_S: Final = 30.0
LATE_MS: Final = 10_000  # a change that waits for longer is missing here
TOLD_TAKEN_BYTES: Final = 256 << 10
QUESTIONS_AHEAD: Final = 3  # that the child has, so that it need not wait for the next one

Row = dict[str, Any]


class Data(Store, Protocol):
    """The data, and who may write to followed tables."""

    @property
    def read_only(self) -> ReadOnly: ...


class Follower:
    """To be started once. server_ids: of this cluster's servers. now_ms: the wall clock."""

    def __init__(
        self,
        source: Row,
        data: Data,
        scan: Scan,
        fibers: FiberPool,
        children: Children,
        server_ids: Sequence[str],
        now_ms: Callable[[], int],
    ) -> None:
        self.source = source
        self.tables: dict[str, FollowedTable] = {}  # by their ids at the source
        self.is_connected = False
        self.is_held_back = False  # reading is slowed down, since others use the source
        self.failure: str | None = None  # why it ended
        self.users_error: str | None = None  # why users are not copied
        self._data = data
        self._scan = scan
        self._fibers = fibers
        self._children = children
        self._now_ms = now_ms
        self._origin = origin_of_copy(source["url"])
        self._writer = Writer(data, fibers, self._origin)
        self._events: deque[Row] = deque()
        self._is_busy = False
        self._proofs = 0
        self._refreshes = self._refreshed = 0
        self._forget_s = 0.0  # when to forget which rows were missing
        self.told: Row | None = None  # what the source said last of its tables and users
        job = {name: source[name] for name in ("url", "password_file", "tls_ca_file", "only", "max_bytes_per_second")}
        job["full_speed"] = source.get("full_speed", False)  # sources of older versions do not say
        followed = {key: row.get("chosen") for key, row in followed_by(data.catalog, source["id"]).items()}
        users = [name for name, row in data.catalog.documents(FOLLOWED_USERS).items() if row["source"] == source["id"]]
        job |= {"job": "follow", "servers": list(server_ids), "followed": followed}
        job |= {"databases": source["databases"], "users": users}
        self._child: Child = children.start(job, self._heard)
        self.questions = Questions(self._child.send)
        self._child.done.addCallbacks(lambda result: self._end(STOPPED), lambda failure: self._end(str(failure.value)))

    def stop(self, why: str = STOPPED) -> None:
        """Ends it."""
        self._end(why)
        self._child.kill(why)

    def _end(self, why: str) -> None:
        if self.failure is None:
            self.failure = self._writer.ended = why
            self.questions.fail(why)
            self._events.clear()
            for table in self.tables.values():
                table.merge = table.comparison = None
                table.lose(self._now_ms() - UNNOTICED_MS)

    def check_alive(self) -> None:
        """Ends it if the child process has said nothing for long: whoever is silent may have missed changes."""
        if self._children.seconds() - self._child.heard_s > SILENT_S:
            self.stop(f"The child process that reads from the source was silent for {SILENT_S:.0f} seconds.")
        if self._children.seconds() >= self._forget_s:
            self._forget_s = self._children.seconds() + LATE_MS / 1000
            for table in self.tables.values():
                if table.merge is not None:
                    table.merge.forget_missing()

    def look_again(self, is_asked: bool) -> None:
        """Now and then, and if somebody asks for it: tries anew what was in the way of tables."""
        is_in_vain = any(table.table_id is None and table.is_there for table in self.tables.values())
        if self.told is not None and (is_asked or is_in_vain):
            self._heard({"event": "retry", "size": 0})

    def compare(self, keys: Sequence[str]) -> None:
        """Each second while tables are to be compared: begins with those that are in step, goes on, and ends others."""
        self._heard({"event": "compare", "tables": keys, "size": 0})

    def refresh(self) -> Callable[[], bool]:
        """Reads the source's catalog now and applies it. The function says whether that is done, or raises
        RewindError."""
        self._refreshes = number = self._refreshes + 1
        self._child.send({"refresh": number})

        def is_done() -> bool:
            if self.failure is not None:
                raise RewindError(self.failure)
            return self._refreshed >= number

        return is_done

    def prove(self) -> int:
        """Has each table prove that all is here that was written at the source before this. For `has_proved`."""
        self._proofs += 1
        self._child.send({"prove": self._proofs})
        return self._proofs

    def has_proved(self, proof: int) -> bool:
        """Whether all tables have. Raises RewindError once nothing is followed any more."""
        if self.failure is not None:
            raise RewindError(self.failure)
        copies = [table for table in self.tables.values() if table.table_id is not None]
        return all(table.proof >= proof and table.since_ms is not None for table in copies)

    # -- events, one after the other

    def _heard(self, event: Row) -> None:
        if event["event"] == "answer":
            self.questions.answered(event)
            return
        if event["event"] == "alive" and not any(table.late_ms for table in self.tables.values()):
            return
        if self.failure is None:
            self._events.append(event)
            self._go_on()

    def _go_on(self) -> None:
        if self._events and not self._is_busy and self.failure is None:
            self._is_busy = True
            self._fibers.run_task(self._work).addCallbacks(self._worked, self._failed)

    def _worked(self, result: None) -> None:
        self._is_busy = False
        self._go_on()

    def _failed(self, failure: Any) -> None:
        self._is_busy = False
        error = failure.value
        is_known = isinstance(error, ReqlError | RewindError | Interrupted)
        if not is_known:
            log.error("following another server failed: %s", failure.getTraceback())
        self.stop(str(error) if is_known else f"{type(error).__name__}: {error}")

    def _work(self) -> None:
        """In a fiber: deals with all that was heard."""
        self._data.read_only.keeper = self._fibers.current
        taken = 0
        try:
            while self._events:
                event = self._next_event()
                self._deal_with(event)
                taken += event["size"]
                if taken >= TOLD_TAKEN_BYTES or (taken and not self._events):  # each time wakes the child
                    self._child.send({"taken": taken})
                    taken = 0
                self._fibers.maybe_yield()
                while not self._events and self._writer.settle():
                    """What comes meanwhile need not wait for the disk."""
        finally:
            self._data.read_only.keeper = None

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

    def _deal_with(self, event: Row) -> None:
        kind = event["event"]
        if kind == "catalog":
            self._learn(event)
            self._refreshed = event.get("refresh", 0)
            return
        if kind == "retry":  # of the newest catalog, which may have arrived since this was queued
            assert self.told is not None
            self._learn(self.told)
            return
        if kind == "compare":
            self._begin_to_compare(event["tables"])
            return
        if kind == "alive":
            self._end_lateness()
            return
        if kind == "pace":
            self.is_held_back = event["is_held_back"]
            return
        table = self.tables.get(event["table"])
        if table is None or table.table_id is None:
            return
        if kind == "opened":
            copy = LocalCopy(table.table_id, self._data, self._scan, self._writer, self._fibers)
            table.merge, table.feed, table.rows = TableMerge(copy, self._digest), event["feed"], event["rows"]
        elif kind == "closed":
            self._closed(event, table)
        elif table.merge is None or event["feed"] != table.feed:
            return  # of a feed that has ended
        elif kind == "unread":
            table.trouble = event["why"]
        elif kind == "arrived":
            self._writer.drain()
            table.proof = event["round"]
        elif event.get("is_comparison"):
            self._compare(event, table)
        else:
            self._merge(event, table, table.merge, table.table_id)
        self._ask()

    def _closed(self, event: Row, table: FollowedTable) -> None:
        table.merge = table.comparison = None
        table.lose(self._now_ms() - UNNOTICED_MS)
        table.trouble = table.trouble or event["why"]

    def _merge(self, event: Row, table: FollowedTable, merge: TableMerge, table_id: int) -> None:
        kind = event["event"]
        if kind == "changes":
            changes = event["changes"]
            if table.comparison is not None:
                table.comparison.changed(changes)
            self._writer.write(table_id, merge.changed(changes))
            self._end_comparison(table, merge)
            table.changes += len(changes)
            self._note_delay(table, self._children.seconds() - event["at_s"])
        elif kind == "measured":
            last = None if event["last"] is None else bytes.fromhex(event["last"])
            for question in merge.measured(event["rows"], last):
                self._send(event["table"], table, question)
        elif kind == "told":
            self._writer.write(table_id, merge.told(unpack_told(event["data"])))
        elif kind == "rows":
            packed, keys, rows = unpack_block(event["data"])
            if merge.told_new(keys):
                self._writer.write_packed(table_id, packed, keys, rows)
            else:
                self._writer.write(table_id, merge.told(zip(keys, rows, strict=True)))
        elif kind == "answered":
            self._writer.write(table_id, merge.answered())
        self._note(table, merge)

    def _note_delay(self, table: FollowedTable, delay_s: float) -> None:
        """A change that came so many seconds ago was written just now."""
        now_ms = self._now_ms()
        table.delay_ms = max(round(delay_s * 1000), 0)
        table.heard_ms = now_ms - table.delay_ms
        if table.delay_ms > LATE_MS:
            table.late_ms, table.trouble = now_ms, LATE
            table.lose(table.heard_ms)
        elif table.delay_ms <= LATE_MS // 2:
            table.late_ms = 0

    def _end_lateness(self) -> None:
        """All that the child had told a moment ago is written."""
        for table in self.tables.values():
            if table.late_ms and self._now_ms() - table.late_ms > LATE_MS // 2:
                table.late_ms = 0
                if table.merge is not None:
                    self._note(table, table.merge)

    def _note(self, table: FollowedTable, merge: TableMerge) -> None:
        """Since when the copy is in step: only once all of it is on disk."""
        if not merge.is_in_step or table.late_ms:
            table.lose(self._now_ms())
        elif table.since_ms is None:
            self._writer.drain()
            if table.merge is merge:  # else following ended meanwhile
                table.since_ms, table.trouble = self._now_ms(), ""

    def _digest(self, row: bytes) -> bytes:
        """Of a row here, as the source computes it. Others get their turn: large rows take a third of a millisecond."""
        self._fibers.maybe_yield()
        return row_digest(row)

    # -- questions

    def _ask(self) -> None:
        """Asks of one table after the other: first of those that are nearly in step, then of the small ones."""
        waiting = [
            (not merge.has_read_all, table.rows, key, table, merge)
            for key, table in self.tables.items()
            if (merge := table.merge) is not None and not merge.is_in_step
        ]
        if not waiting:
            self._ask_to_compare()
            return
        under_way = sum(merge.under_way for *_, merge in waiting)
        if under_way >= QUESTIONS_AHEAD:
            return
        for _, _, key, table, merge in sorted(waiting, key=lambda item: item[:3]):
            while under_way < QUESTIONS_AHEAD and (question := merge.next_question()) is not None:
                self._send(key, table, question)
                under_way += 1

    def _send(self, key: str, table: FollowedTable, question: Question, is_comparison: bool = False) -> None:
        order: Row = {"table": key, "feed": table.feed, "is_comparison": is_comparison}
        if isinstance(question, Fetch):
            order |= {"ask": "rows", "keys": [key_from_bytes(each) for each in question.keys]}
        else:
            order["after"] = None if question.after is None else key_from_bytes(question.after)
            if isinstance(question, Measure):
                order |= {"ask": "measure", "rows": question.rows}
            elif isinstance(question, ReadRange):
                upto = None if question.upto is None else key_from_bytes(question.upto)
                order |= {"ask": "range" if question.is_whole else "digests", "upto": upto}
        self._child.send(order)

    # -- comparisons on request, while nothing else is to be read

    def _begin_to_compare(self, keys: Sequence[str]) -> None:
        for key, old in self.tables.items():
            if old.comparison is not None and key not in keys:
                old.comparison.stop()
                if not old.comparison.is_asking:
                    old.comparison = None
        for key in keys:
            table = self.tables.get(key)
            if table is None or table.table_id is None or table.since_ms is None or table.comparison is not None:
                continue
            copy = LocalCopy(table.table_id, self._data, self._scan, self._writer, self._fibers)
            table.comparison, table.compared_ms = Comparison(copy, self._digest, self._children.seconds), self._now_ms()
        self._ask()

    def _ask_to_compare(self) -> None:
        """One question at a time, of the first table that has one."""
        comparing = [
            (key, table, table.comparison)
            for key, table in self.tables.items()
            if table.comparison is not None and not table.late_ms
        ]
        if any(comparison.is_asking for _, _, comparison in comparing):
            return
        for key, table, comparison in comparing:
            question = comparison.next_question()
            if question is not None:
                self._send(key, table, question, is_comparison=True)
                return

    def _compare(self, event: Row, table: FollowedTable) -> None:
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
            self._send(event["table"], table, comparison.measured(event["rows"], last), is_comparison=True)
        elif event["event"] == "told":
            comparison.told(unpack_told(event["data"]))
        else:
            comparison.answered()
        if table.comparison is comparison:  # else following ended meanwhile
            self._end_comparison(table, merge)

    def _end_comparison(self, table: FollowedTable, merge: TableMerge) -> None:
        """Keeps the result of a comparison that is over: by an answer, or as a change told what was still in doubt."""
        comparison = table.comparison
        if comparison is None or not comparison.is_over:
            return
        different = comparison.different
        table.compared = Compared(table.compared_ms, comparison.rows, different, not comparison.is_cut)
        table.comparison = None
        if different and table.since_ms is not None:  # nobody knows for how long
            table.lost_ms, table.since_ms = table.since_ms, None
        merge.doubt(different)  # so that the copy becomes right
        self._note(table, merge)

    # -- databases and tables

    def _learn(self, told: Row) -> None:
        """The source's tables have changed, or are told for the first time."""
        self._writer.drain()
        self.told = told
        source_id = self.source["id"]
        problems: dict[str, str] = {}

        def change(catalog: Any, unused: Callable[[], int]) -> list[Any]:
            made = SchemaChange(catalog, unused, source_id, told)
            made.make()
            problems.update(made.problems)
            return made.effects

        self._change_catalog(change)
        self.is_connected, self.users_error = True, told["users_error"]
        catalog = self._data.catalog
        followed = followed_by(catalog, source_id)
        tables: dict[str, FollowedTable] = {}
        for row in told["tables"]:
            key = row["id"]
            tables[key] = table = self.tables.get(key) or FollowedTable("")
            here = catalog.tables_by_uuid.get(followed[key]["table"]) if key in followed else None
            table.name = f"{row['db']}.{row['name']}"
            table.table_id = None if here is None else here.table_id
            table.problem = problems.get(key, "")
        for row in told["unavailable"]:
            key = row["id"]
            tables[key] = table = self.tables.get(key) or FollowedTable("")
            here = catalog.tables_by_uuid.get(followed[key]["table"]) if key in followed else None
            table.name = f"{row['db']}.{row['name']}"
            table.table_id = None if here is None else here.table_id
            table.problem = AWAY
        for row in told["missing"]:
            problem = f"The source has nothing of this name. {row['hint']}".rstrip()
            tables[row["name"]] = FollowedTable(row["name"], problem=problem, is_there=False)
        self.tables = tables
        wanted = [row for row in told["tables"] if tables[row["id"]].table_id is not None]
        self._child.send({"follow": wanted, "unavailable": [row["id"] for row in told["unavailable"]]})
        if told["users"] is not None:
            self._change_catalog(lambda catalog, unused: user_effects(catalog, source_id, told))

    def _change_catalog(self, make: Callable[[Any, Callable[[], int]], list[Any]]) -> None:
        def change(catalog: Any, unused: Callable[[], int]) -> tuple[list[Any], None]:
            if self.failure is not None:  # while it waited for its turn
                raise RewindError(self.failure)
            return make(catalog, unused), None

        self._data.change_catalog(change, WritingQuery(*self._origin))
