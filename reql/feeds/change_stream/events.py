"""Turns log entries and views into the events of a change stream, as JSON texts.

Invariant: at each `commit`, the events so far give exactly the database at its log index. There is no commit within an
entry, while the rows of a table are still to be copied, or between an omitted row version and its erasure.

An event is built only when it is about to be sent, so it obeys the permissions and erasures of that time.

Rows come from two sources. `replay` reads them from the log. `copy` reads them from a view, for the tables that had
rows before the stream knew them: all tables after a `reset`, and those that were moved into the database.
"""

from collections.abc import Callable, Iterator
from typing import Final

import orjson

from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, expand_packed
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateTable,
    DatabaseEffect,
    DropTable,
    NamedEffect,
    RawEffect,
    RowEffect,
    TableEffect,
    named,
)
from rewinddb.model.provenance import TableRecord
from rewinddb.model.values.keys import key_json
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.reql.context.disk import ScanChunk
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.prefetch import wait_for_load
from rewinddb.reql.context.read_state import ReadState
from rewinddb.reql.feeds.change_stream.entries import EntryReader
from rewinddb.reql.feeds.change_stream.tables import (
    PLACE_FIELDS,
    StreamTable,
    TableSet,
    database_gone,
    table_records_in,
)
from rewinddb.reql.feeds.hub import hub_of
from rewinddb.reql.feeds.positions import refusal
from rewinddb.reql.feeds.resume import erasure_list

BREAK: Final = b""  # no event: other queries may run, and the stream must be checked before it continues
SCAN_ROWS: Final = 128
SCAN_BYTES: Final = 256 << 10

_PUT: Final = b'{"type":"put","table":%b,"key":%b,"new_val":%b}'
_DELETE: Final = b'{"type":"delete","table":%b,"key":%b}'


class EventSource:
    """The events after `log_index`, at which the database has `tables`. `require_table` raises for a forbidden table.

    Attributes:
        log_index: The last entry whose events have all been produced.
        committed_index: That of the last `commit`.
        uncopied: The tables whose rows have to come from a view. Their logged rows are skipped until then.
    """

    def __init__(
        self,
        env: Env,
        tables: TableSet,
        log_index: int,
        require_table: Callable[[StreamTable], None],
        check: Callable[[], None],
    ) -> None:
        self._env = env
        self._hub = hub_of(env)
        self._tables = tables
        self._require_table = require_table
        self.entries = EntryReader(env, self._hub.streams.large_entries, check)
        self.log_index = log_index
        self.committed_index = 0
        self.uncopied: set[int] = set()
        self._time_ms = 0  # of `log_index`, once it is known
        self._must_reread = False  # see `replay`
        self._has_uncommitted = True
        self._withheld_until = 0  # the first log index that may have a commit
        self._current_erasures = erasure_list(env)
        self._erasures = self._current_erasures()
        self._names: dict[int, bytes] = {}  # as JSON, of the tables that have passed `require_table`
        self._table_records: tuple[int, dict[int, TableRecord]] = 0, {}  # of the entry with this log index

    def catalog_changed(self) -> None:
        """Makes the next event obey the current permissions and erasures."""
        self._names.clear()
        self._erasures = self._current_erasures()

    def skip(self, log_index: int, time_ms: int, table_ids: set[int]) -> None:
        """Advances over entries that only write rows of these tables, unless one of them is in the database."""
        if not self._has_uncommitted and self._tables.by_id.keys().isdisjoint(table_ids):
            self.log_index, self._time_ms = log_index, time_ms or self._time_ms

    def reset(self) -> Iterator[bytes]:
        """Begins a snapshot, which `copy` completes."""
        yield self._event("reset")
        for table in sorted(self._tables.by_id.values(), key=lambda table: table.name):
            yield self._create(table, has_rows=True)

    def commit(self, may_be_empty: bool = False) -> Iterator[bytes]:
        """Yields a commit, if one is due and the events so far give a state of the database."""
        log_index = self.log_index
        is_due = self._has_uncommitted or (may_be_empty and log_index > self.committed_index)
        is_consistent = not self.uncopied and log_index >= self._withheld_until
        if is_due and is_consistent:
            self._time_ms = self._time_ms or self.entries.time_ms_at(log_index, self._hub.applied_index)
            position = self._tables.position(
                self._env.world.cluster_id, log_index, self._hub.stretches.name_for(log_index)
            )
            event = self._event("commit", position=position, log_index=log_index, time=make_time(self._time_ms / 1000))
            self.committed_index, self._has_uncommitted = log_index, False
            yield event

    def replay(self, until: int) -> Iterator[bytes]:
        """Yields the events of the entries up to `until`, with a commit after each batch of entries.

        A batch may lack the rows of tables that were unknown when it was read, so a new table ends it early.
        """
        tables, uncopied, row_kinds = self._tables.by_id, self.uncopied, RowEffect.kinds
        while self.log_index < until:
            self._must_reread = False
            for log_index, time_ms, effects in self.entries.read(self.log_index + 1, until, tables):
                for effect in effects:
                    if effect[0] not in row_kinds:
                        yield from self._catalog_events(log_index, named(effect))
                    elif effect[1] in tables and effect[1] not in uncopied:
                        if effect[0] == PUT_ROWS:
                            yield from (self._row_event(log_index, put) for put in expand_packed(effect))
                        else:
                            yield self._row_event(log_index, effect)
                self.log_index, self._time_ms = log_index, time_ms or self._time_ms
                if self._must_reread:
                    break
            self.entries.release()
            if self._must_reread and self.log_index < until:
                self._env.maybe_yield()
                continue
            yield from self.commit()
            if self.log_index < until:
                yield BREAK

    def copy(self, state: ReadState) -> Iterator[bytes]:
        """Yields the events up to a pinned state, and then its rows of the `uncopied` tables."""
        yield from self.replay(state.view().applied_index)
        for table_id in sorted(self.uncopied):
            yield from self._copy_table(state, table_id)
        self.uncopied.clear()

    def _copy_table(self, state: ReadState, table_id: int) -> Iterator[bytes]:
        disk, low, limit = self._env.world.disk, b"", 1
        while True:
            if disk.is_cold(table_id):
                wait_for_load(self._env, disk.plan_scan(table_id, ScanChunk(0, [(low, b"\xff")], limit)))
            yield BREAK
            keys, rows = state.view().scan_chunk(table_id, low, None, limit)
            for key, row in zip(keys, rows, strict=True):
                yield self._row_event(self.log_index, (PUT_ROW, table_id, key, row))
            if len(keys) < limit:
                return
            low = keys[-1] + b"\0"
            rows_that_fit = SCAN_BYTES // max(map(len, rows))
            limit = max(1, min(4 * limit, SCAN_ROWS, rows_that_fit))  # it starts small, since rows may be large

    def _row_event(self, log_index: int, effect: RawEffect) -> bytes:
        """Takes (PUT_ROW, table ID, key, row) or (DELETE_ROW, table ID, key), unnamed since it runs for every row."""
        table_id, key, erasures = effect[1], effect[2], self._erasures
        name = self._names.get(table_id) or self._authorize(table_id)
        self._has_uncommitted = True
        if effect[0] == PUT_ROW:
            if log_index >= erasures.last_index or not erasures.hides(table_id, key, log_index):
                return _PUT % (name, key_json(key), effect[3])
        elif key != HIDDEN_KEY:
            return _DELETE % (name, key_json(key))
        # The row was erased later. Without this event, the consumer has no state of the database until the erasure.
        self._withheld_until = erasures.last_index
        return BREAK

    def _authorize(self, table_id: int) -> bytes:
        """Raises unless the user may read a table. Returns its name as JSON, which is cached until the next check."""
        table = self._tables.by_id[table_id]
        self._require_table(table)
        name = self._names[table_id] = compact_copy(orjson.dumps(table.name))
        return name

    def _catalog_events(self, log_index: int, effect: NamedEffect) -> Iterator[bytes]:
        database = self._tables.database
        if isinstance(effect, DatabaseEffect) and effect.uuid == database.uuid:
            raise database_gone(database)
        if isinstance(effect, TableEffect) and effect.table_id in self._tables.by_id:
            yield from self._table_events(self._tables.by_id[effect.table_id], effect)
        elif isinstance(effect, CreateTable) and effect.database == database.uuid:
            yield self._create(StreamTable.of(effect), has_rows=False)
        elif isinstance(effect, AlterTable) and effect.changes.get("database") == database.uuid:
            yield self._create(self._moved_in(log_index, effect.table_id, effect.changes.get("name")), has_rows=True)

    def _table_events(self, table: StreamTable, effect: TableEffect) -> Iterator[bytes]:
        """Yields the events for a change of one of the database's tables."""
        changes = effect.changes if isinstance(effect, AlterTable) else {}
        is_moved_out = "database" in changes and changes["database"] != self._tables.database.uuid
        if isinstance(effect, DropTable) or is_moved_out:
            self._tables.discard(table.table_id)
            self.uncopied.discard(table.table_id)
            yield self._event("drop_table", table=table.name)
            return
        name = changes.get("name", table.name)
        self._tables.put(table._replace(name=name))
        self._authorize(table.table_id)
        if name != table.name:
            yield self._event("rename_table", table=table.name, to=name)
        is_only_renamed = changes and not changes.keys() - PLACE_FIELDS
        if not is_only_renamed:
            yield self._event("alter_table", table=name)

    def _moved_in(self, log_index: int, table_id: int, name: str | None) -> StreamTable:
        """The catalog cannot identify the table, which may have been renamed or dropped since."""
        if self._table_records[0] != log_index:
            self._table_records = log_index, table_records_in(self.entries.effects_of(log_index))
        record = self._table_records[1].get(table_id)
        if record is None:
            raise refusal(f"an earlier version of RewindDB moved a table into database `{self._tables.database.name}`")
        return StreamTable.of(record, name or record.name.partition(".")[2])

    def _create(self, table: StreamTable, has_rows: bool) -> bytes:
        self._tables.put(table)
        self._authorize(table.table_id)
        if has_rows:
            self.uncopied.add(table.table_id)
        else:
            self._must_reread = True
        return self._event("create_table", table=table.name, primary_key=table.primary_key)

    def _event(self, kind: str, **fields: object) -> bytes:
        """`type` comes first, so that `rewinddb changes` finds the commits without decoding rows."""
        self._has_uncommitted = True
        return compact_copy(orjson.dumps({"type": kind, **fields}))
