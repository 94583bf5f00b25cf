"""The replicated state machine: applies log entries to the storage engine, in order and exactly once.

Invariant: the state after entry N depends only on the entries up to N. An entry's rows, counts, catalog documents,
secondary index entries and applied index become durable together. A crash reverts to an earlier entry, and replaying
the log from there reproduces the same state.

An entry is staged in memory, on top of the engine and any unwritten changes, and written in parts of about 1000 rows. A
part that ends inside an entry carries the previous entry's index. Replaying the entry over that part is idempotent,
because counts and index entries are derived from the stored rows. Checkpoints are blocked meanwhile.

If the engine stalls, `apply` raises Overloaded and keeps its staged work; call it again with the same entries,
optionally followed by later ones. While writing packed rows or a large entry, it raises Unfinished every `time_slice_s`
seconds, to be handled in the same way. A large entry of catalog effects is prepared in slices (`catalog_entry`),
written at once, and reported to listeners in slices.

Readers never see a part of an entry. An entry that may be divided, or that changes the catalog, begins after the
earlier ones are written. Until a divided one is complete, `store` is frozen. The system documents of an entry that also
has rows appear with its last part.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf
from operator import lt
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import Corrupt, Overloaded, RewindError, Unfinished
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.log.effect import (
    DELETE_ROW,
    PUT_ROW,
    PUT_ROWS,
    WITH_RECEIPTS,
    Effect,
    decode_stored,
    expand_packed,
    packed_contents,
    receipts_in,
)
from rewinddb.model.log.effect_types import (
    CreateTable,
    DropIndex,
    DropTable,
    Kind,
    PutSystem,
    RawEffect,
    RowEffect,
    SystemEffect,
)
from rewinddb.model.log.receipts import ReceiptChange
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.storage import catalog_documents
from rewinddb.storage.catalog_entry import CatalogEntry, delete_index, delete_table, dropped_tables
from rewinddb.storage.engine import Engine, WriteSet, may_have_keys
from rewinddb.storage.entry_batch import EntryBatch
from rewinddb.storage.index_builds import IndexBuilds
from rewinddb.storage.layout import PREFIX_BYTES, count_key, ready_key, sindex_prefix, table_prefix
from rewinddb.storage.receipts import stage_receipts, write_sets
from rewinddb.storage.replaced_rows import ReplacedRowHistory
from rewinddb.storage.rows import LiveStore
from rewinddb.storage.sindex import IndexedTable, Sindex
from rewinddb.storage.stored_state import StoredState

PART_ROWS: Final = 900  # engine keys per write; a write of more than 1000 would hold the GIL too long
PART_BYTES: Final = 4 << 20
UNDIVIDED_EFFECTS: Final = 32  # up to this many, an entry shares its part with earlier ones, and is never divided
PREFETCH_EFFECTS: Final = 8  # from this many effects, an entry's old rows are prefetched
LARGE_EFFECTS: Final = 1024  # an entry with more row effects, as of a large atomic query, is applied in time slices
LARGE_CATALOG_EFFECTS: Final = 64  # likewise for an entry without rows
STEP_EFFECTS: Final = 128  # effects of a large entry between two checks of the time
BARRIER_COLLECTION: Final = "storage_comparisons"
"""A change of these system documents is reported to listeners before any later entry is applied."""
_STORAGE_KINDS: Final = frozenset(
    (*CreateTable.kinds, *DropTable.kinds, Kind.RELEASE_TABLE, Kind.DROP_DATABASE, Kind.CREATE_INDEX, Kind.DROP_INDEX)
)


_DecodedBatch = tuple[int, list[Effect]]
"""What a payload encodes: (time_ms, effects), as in a `Batch`"""


class AppliedChange(NamedTuple):
    """A row effect on a watched table. None means that the row is absent.

    An effect that leaves the row as it was is reported too, because changefeed positions count effects.
    """

    table_id: int
    key: bytes
    old: bytes | None
    new: bytes | None


class MachineListeners(NamedTuple):
    """All callbacks run on the state machine's thread."""

    on_changes: Callable[[int, int, list[AppliedChange]], None] | None = None  # (log_index, time_ms, changes)
    on_catalog: Callable[[Effect], None] | None = None
    before_catalog: Callable[[int, int, Effect], None] | None = None  # (log_index, time_ms, effect)
    on_index_ready: Callable[[int], None] | None = None


class _Part(NamedTuple):
    """One engine write. `counts` has the row counts of the affected tables, with None for dropped tables."""

    changes: WriteSet
    applied_index: int
    counts: dict[int, int | None]
    has_packed_rows: bool  # holds packed rows, so `apply` may yield after it


@dataclass(slots=True)
class _LargeEntry:
    """An entry that is applied in time slices. The first `staged` effects are done, and have made `changes`."""

    log_index: int
    time_ms: int
    effects: list[RawEffect]
    staged: int = 0
    changes: list[AppliedChange] = field(default_factory=list)


class Machine:
    """Applies entries to one engine. Only `flush` and `checkpoint` may be called from another thread.

    An entry is staged in memory, sealed into parts, and then written. `apply` may stop between any two of these steps,
    so each field describes one of them:

    Staged: the state after `_staged_index`, and after what is done of a `_large` entry
        _counts, _tables            Always. They are ahead of the engine while anything is unwritten.
        _staged, _staged_bytes,     The changes since the last `_seal`, which empties them.
        _entry_batch, _touched
        _large                      Only between the first and the last time slice of one entry.
        catalog                     Changes as an effect is staged, except for `_documents` and a `CatalogEntry`.
    Sealed: waiting for the engine
        _parts                      Empty after `apply` has returned; kept if it raises Overloaded or Unfinished.
        _has_unpacked               From the unpacking of rows until `_write_parts` yields for it.
        _documents, _events         Each item stays until its entry is written completely.
        _checkpoint_block           While the engine may hold a part of an entry.
    Written: what readers see
        applied_index               Always.
        _visible_counts             After each written part. `store` shares it, and hides a partial entry.

    `_proposed` is only a cache. `switch` starts all of these over from the new engine.

    Args:
        watched: The tables whose row changes are reported to listeners.
        time_slice_s: The time slice for writing packed rows and large entries, or None for no limit.
    """

    def __init__(
        self,
        engine: Engine,
        index_function: Callable[[Table, Index], IndexFunction] | None = None,
        clock: MonotonicClock = monotonic_seconds,
        listeners: MachineListeners | None = None,
        watched: set[int] | None = None,
        time_slice_s: float | None = None,
    ) -> None:
        self.engine = engine
        self.on_changes, self.on_catalog, self.before_catalog, self.on_index_ready = listeners or MachineListeners()
        self.watched: set[int] = set() if watched is None else watched
        self.index_function = index_function
        self.between_steps: Callable[[], object] | None = None  # called about every half millisecond
        self.on_switch: Callable[[], object] = lambda: None  # called once `engine` is another one
        self.time_slice_s = time_slice_s
        self.checkpoint_refusal = ""  # if set, why the rows must not be copied
        self.catalog = Catalog()
        self.dropped: dict[bytes, int] = {}  # row counts by dropped key prefix; whoever frees their space clears it
        self._clock = clock
        self._proposed: deque[tuple[int, bytes, _DecodedBatch]] = deque()
        self._counts: dict[int, int] = {}
        self._visible_counts: dict[int, int] = {}
        self._tables: dict[int, IndexedTable] = {}
        self._sindexes: dict[int, Sindex] = {}
        self.replaced = ReplacedRowHistory(engine.applied_index + 1)
        self.store = LiveStore(engine, self.catalog, self._visible_counts, self._sindexes, self.replaced.since)
        self._states, self._written = self.store.states, self.store.written
        self._load(engine, StoredState(engine))

    def _load(self, engine: Engine, state: StoredState) -> None:
        """Replaces the in-memory state with that of `engine`. The shared dicts are updated in place."""
        self.catalog.take_over(state.catalog)
        self._counts, self._tables = state.counts, state.tables
        self._visible_counts.clear()
        self._visible_counts.update(self._counts)
        self._sindexes.clear()
        self._sindexes.update(state.sindexes)
        self.store.readiness_changed()
        self.builds = IndexBuilds(self, self._clock)
        for sindex in state.sindexes.values():
            if not sindex.is_ready:
                self.builds.add(sindex)
        for sindex in state.unlisted:
            self.builds.add_unlisted(sindex)
        self._staged = WriteSet()
        self._staged_bytes = 0
        self._entry_batch = EntryBatch()  # staged rows whose index entries are not staged yet
        self._touched: set[int] = set()  # tables whose count changed since the last part was sealed
        self._parts: list[_Part] = []  # to be written
        self._checkpoint_block: AbstractContextManager[object] | None = None  # open while an entry is written in parts
        self._large: _LargeEntry | CatalogEntry | None = None
        self._has_unpacked = False  # the last step unpacked rows, which uses up a time slice
        self._documents: deque[tuple[int, Effect]] = deque()  # (log index, effect) that `catalog` does not show yet
        self._events: deque[tuple[int, Callable[[], None]]] = deque()  # (log index, its report to listeners)
        self._staged_index = engine.applied_index
        self.unknown_index = engine.applied_index + 1  # the engine may already hold a part of that entry
        self._written_before_drop: dict[int, int] = {}  # the `written_index` of tables that are or were kept
        self.replaced.restart(engine.applied_index + 1)

    def switch(self, engine: Engine, state: StoredState | None = None, keeps_views: bool = False) -> Engine:
        """Switches to another engine, such as a snapshot's. Returns the old one, which the caller must close.

        `store` and `catalog` remain the same objects. Listeners are not notified of the differences. `state` is the
        engine's, if the caller has read it already. Queries that need the old engine fail, unless the caller
        `keeps_views` by closing it only after the last one.
        """
        if engine.applied_index != self.applied_index or self.has_partial_entry:
            self._states.pin()
            self._states.fail_future()
        if not keeps_views:
            self._states.fail_pinned()
        old, self.engine = self.engine, engine
        self._unblock_checkpoints()
        self.store.switch(engine)
        self._load(engine, state or StoredState(engine))
        self._proposed.clear()
        self.on_switch()
        return old

    @property
    def applied_index(self) -> int:
        """The last entry that was written completely. Readers see the state after it."""
        return self.engine.applied_index

    @property
    def has_partial_entry(self) -> bool:
        """Whether `apply` was interrupted within an entry."""
        return bool(self._parts) or self._large is not None

    @property
    def has_partial_write(self) -> bool:
        """Whether the engine may hold a part of an entry. A `CatalogEntry` is written at once."""
        return bool(self._parts) or isinstance(self._large, _LargeEntry)

    @property
    def staged_catalog(self) -> Catalog:
        """The catalog that `before_catalog` refers to. It is `catalog`, unless a large entry is being prepared."""
        entry = self._large
        if isinstance(entry, CatalogEntry) and entry.log_index > self._staged_index:
            return entry.catalog
        return self.catalog

    def progress(self) -> tuple[int, int]:
        """Returns `applied_index`, and the last entry that was begun. Changing `watched` affects only later ones."""
        return self.engine.applied_index, self._staged_index if self._large is None else self._large.log_index

    # --- applying

    def note_proposed(self, log_index: int, payload: bytes, batch: _DecodedBatch) -> None:
        """Caches the decoded form of a payload proposed by this server. Must be called in log order.

        The cached form is used only if the identical object is applied at that index. A payload from another leader or
        from disk is decoded.
        """
        proposed = self._proposed
        while proposed and proposed[-1][0] >= log_index:
            proposed.pop()  # superseded by another leader's entries
        proposed.append((log_index, payload, batch))

    def _decoded(self, log_index: int, payload: bytes) -> _DecodedBatch:
        proposed = self._proposed
        while proposed and proposed[0][0] <= log_index:
            index, known_payload, batch = proposed.popleft()
            if known_payload is payload and index == log_index:
                return batch
        return decode_stored(payload)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Applies (log_index, payload) pairs in order, skipping those already applied. An empty payload is a no-op.

        Raises Overloaded if the engine stalls; nothing is lost and the call can be repeated. Every entry must already
        be synced in the local log, because the engine may flush at any time and must not get ahead of the log.
        """
        if self._large is not None:
            self._continue_large(self._large)
        elif self._parts:
            self._write_parts()
        staged_index, stops = self._staged_index, self._states.stops
        for log_index, payload in entries:
            if log_index <= staged_index:
                continue
            if log_index != staged_index + 1:
                raise Corrupt(f"log entry {log_index} cannot be applied after entry {staged_index}")
            if payload:
                self._stage_entry(log_index, payload)
            self._staged_index = staged_index = log_index
            if (
                len(self._staged.rows) >= PART_ROWS
                or self._staged_bytes >= PART_BYTES
                or self._parts
                or log_index in stops
            ):
                self._seal(staged_index)
                self._write_parts()
        if staged_index > self.engine.applied_index:
            self._seal(staged_index)
            self._write_parts()

    def _stage_entry(self, log_index: int, payload: bytes) -> None:
        """Stages the changes of one entry, sealing parts along the way if it is large."""
        between_steps = self.between_steps
        if between_steps is not None:
            between_steps()
        time_ms, effects = self._decoded(log_index, payload) if self._proposed else decode_stored(payload)
        if effects and effects[0][0] >= PUT_ROWS:  # type: ignore[operator]  # one comparison for ordinary writes
            self._write_earlier_entries()
            if effects[0][0] == PUT_ROWS:
                if self._put_new_rows(log_index, effects[0]):
                    return
                effects = expand_packed(effects[0])
            elif len(effects) > LARGE_CATALOG_EFFECTS and not any(map(RowEffect.includes, effects)):
                self._begin_catalog_entry(log_index, time_ms, effects, receipts_in(payload))
                return
        if may_divide := len(effects) > UNDIVIDED_EFFECTS or len(payload) > PART_BYTES:
            self._write_earlier_entries()
        if payload[0] == WITH_RECEIPTS:  # only now, so that no state before this entry has them
            stage_receipts(self._staged.rows, receipts_in(payload))
        if may_divide and len(effects) > LARGE_EFFECTS and self.time_slice_s is not None:
            self._large = entry = _LargeEntry(log_index, time_ms, effects)
            self._freeze()
            self._continue_large(entry)
            return
        changes: list[AppliedChange] = []
        self._stage_effects(log_index, time_ms, effects, changes, may_divide)
        if changes:
            self._events.append((log_index, partial(self._report_changes, log_index, time_ms, changes)))

    def _write_earlier_entries(self) -> None:
        if self._staged_index > self.engine.applied_index or self._staged.rows:
            self._seal(self._staged_index)
            self._write_parts()

    def _freeze(self) -> None:
        """Keeps readers and checkpoints at the written state until the next entry is complete."""
        self._block_checkpoints()
        self.store.freeze()

    def _continue_large(self, entry: _LargeEntry | CatalogEntry) -> None:
        """Applies the entry for one time slice. Raises Unfinished if that does not complete it."""
        if isinstance(entry, CatalogEntry):
            # The slice that writes the entry cannot be divided, and takes about 0.1 s for 3,000 tables. Left to the
            # periodic collection, the objects of all earlier slices could add as much again, just before or after it.
            COLLECTOR.step()
            self._continue_catalog_entry(entry)
            return
        until = self._clock() + (self.time_slice_s or 0)
        while True:
            self._write_parts()
            step = entry.effects[entry.staged : entry.staged + STEP_EFFECTS]
            self._stage_effects(entry.log_index, entry.time_ms, step, entry.changes, may_divide=True)
            entry.staged += len(step)
            if entry.staged == len(entry.effects):
                break
            if self._clock() >= until:
                raise Unfinished("more effects are to be applied")
        if entry.changes:
            report = partial(self._report_changes, entry.log_index, entry.time_ms, entry.changes)
            self._events.append((entry.log_index, report))
        self._large, self._staged_index = None, entry.log_index
        self._seal(entry.log_index)
        self._write_parts()

    def _stage_effects(
        self, log_index: int, time_ms: int, effects: list[RawEffect], changes: list[AppliedChange], may_divide: bool
    ) -> None:
        """Stages effects of one entry, and adds those of watched tables to `changes`."""
        between_steps = self.between_steps
        rows, ranges = self._staged.rows, self._staged.ranges
        parts, get, stored, tables = self._parts, self.engine.get, self._stored, self._tables
        if between_steps is not None:
            between_steps()
        ahead = self._prefetch(effects) if len(effects) >= PREFETCH_EFFECTS and not (parts or ranges) else {}
        if between_steps is not None:
            between_steps()
        for effect in effects:
            kind = effect[0]
            if kind == PUT_ROW:
                new: bytes | None = effect[3]
            elif kind == DELETE_ROW:
                new = None
            else:
                has_rows = self._large is not None or any(map(RowEffect.includes, effects))
                self._change_catalog(log_index, time_ms, effect, has_rows)
                rows, ranges = self._staged.rows, self._staged.ranges
                ahead.clear()  # it may have dropped the rows
                continue
            table_id = effect[1]
            table = tables.get(table_id)
            if table is None:
                continue  # its table was dropped by an earlier entry
            primary_key = effect[2]
            key = table.prefix + primary_key
            if key in rows:
                old = rows[key]
            elif key in ahead:
                old = ahead.pop(key)  # use once: the entry may change the row again in a later part
            elif parts or ranges:
                old = stored(key)
            else:
                old = get(key)
            if table_id in self.watched:
                changes.append(AppliedChange(table_id, primary_key, old, new))
            if old == new:
                if old is not None:
                    self.replaced.note(log_index, table_id, primary_key, old)
                continue
            rows[key] = new
            table.written_index = log_index
            if old is None:
                self._counts[table_id] = self._counts.get(table_id, 0) + 1
                self._touched.add(table_id)
            else:
                self.replaced.note(log_index, table_id, primary_key, old)
                if new is None:
                    self._counts[table_id] -= 1
                    self._touched.add(table_id)
            if new is not None:
                self._staged_bytes += len(new)
            if table.sindexes and not (may_divide and self._entry_batch.add(rows, table, primary_key, old, new)):
                self._update_indexes(table, primary_key, old, new)
            if may_divide and (len(rows) >= PART_ROWS or self._staged_bytes >= PART_BYTES):
                self._freeze()
                self._seal(log_index - 1)
                rows, ranges = self._staged.rows, self._staged.ranges

    def _put_new_rows(self, log_index: int, effect: RawEffect) -> bool:
        """Fast path for packed rows that replace nothing and have no index or watcher. False if it does not apply."""
        table_id = effect[1]
        table = self._tables.get(table_id)
        if table is None:
            return True  # the table was dropped by an earlier entry
        if table.sindexes or table_id in self.watched:
            return False
        keys, rows = packed_contents(effect)
        if not keys:
            return True
        prefix = table.prefix
        is_ascending = all(map(lt, keys, islice(keys, 1, None), strict=False))
        if not is_ascending or not self._is_range_empty(prefix + keys[0], prefix + keys[-1]):
            return False
        self._freeze()
        table.appended_index = log_index
        step = max(1, min(PART_ROWS, PART_BYTES * len(rows) // max(1, sum(map(len, rows)))))
        for at in range(0, len(keys), step):
            names = [prefix + key for key in keys[at : at + step]]
            self._staged.rows = dict(zip(names, rows[at : at + step], strict=True))
            self._counts[table_id] = self._counts.get(table_id, 0) + len(names)
            self._touched.add(table_id)
            self._seal(log_index - 1, has_packed_rows=True)
        self._has_unpacked = self.time_slice_s is not None
        return True

    def has_only_packed_rows(self, table_id: int) -> bool:
        """Whether a table that a running restore has created exists, and no query has changed its rows."""
        return table_id in self._tables and not self._tables[table_id].written_index

    def written_index(self, table_id: int) -> int:
        """No later entry has changed a row of this live or kept table. It is exact if it exceeds `unknown_index`."""
        table = self._tables.get(table_id)
        indexes = (table.written_index, table.appended_index) if table else ()
        return max(self.unknown_index, self._written_before_drop.get(table_id, 0), *indexes)

    def _is_range_empty(self, first: bytes, last: bytes) -> bool:
        """Whether neither the engine nor the staged changes have a key in [first, last]."""
        for changes in (self._staged, *(part.changes for part in self._parts)):
            if any(first <= key <= last for key in changes.rows):
                return False
        return not may_have_keys(self.engine, first, last + b"\0")

    def _prefetch(self, effects: list[RawEffect]) -> dict[bytes, bytes | None]:
        """Prefetches the unstaged rows that a large entry replaces. Three times faster if they are absent."""
        tables, staged = self._tables, self._staged.rows
        found = (effect for effect in effects if effect[0] in (PUT_ROW, DELETE_ROW) and effect[1] in tables)
        keys = [key for _, table_id, row, *_ in found if (key := tables[table_id].prefix + row) not in staged]
        return dict(zip(keys, self.engine.get_many(keys), strict=True))

    def _stored(self, key: bytes) -> bytes | None:
        """A key's value, taking into account deleted ranges and parts that are sealed but not written."""
        for part in (self._staged, *(part.changes for part in reversed(self._parts))):
            if key in part.rows:
                return part.rows[key]
            if any(low <= key < high for low, high in part.ranges):
                return None
        return self.engine.get(key)

    def _update_indexes(self, table: IndexedTable, primary_key: bytes, old: bytes | None, new: bytes | None) -> None:
        if self._entry_batch.keys:
            self._entry_batch.stage(self._staged.rows)
        touched = table.touched(old, new)
        for sindex in touched:
            if sindex.function is None and not self.compile_index(sindex):
                self._rebuild_indexes(table)
                return
        table.update_entries(self._staged.rows, touched, primary_key, old, new)

    def _rebuild_indexes(self, table: IndexedTable) -> None:
        """Schedules a rebuild of a table's indexes, because its rows changed while no index functions were set."""
        for sindex in table.sindexes:
            if sindex.is_ready:
                sindex.is_ready = False
                sindex.restart()
                self.store.readiness_changed()
                self.builds.add(sindex)
                self._staged.delete(ready_key(sindex.index_id))

    def _seal(self, applied_index: int, has_packed_rows: bool = False) -> None:
        """Closes the staged part, to be written with `applied_index` and the current counts."""
        part = self._staged
        if self._entry_batch.keys:
            self._entry_batch.stage(part.rows)
        counts = {table_id: self._counts.get(table_id) for table_id in self._touched}
        for table_id, count in counts.items():
            part.rows[count_key(table_id)] = None if count is None else count.to_bytes(8, "big")
        self._parts.append(_Part(part, applied_index, counts, has_packed_rows))
        self._staged = WriteSet()
        self._staged_bytes = 0
        self._touched = set()

    def _write_parts(self) -> None:
        """Writes the sealed parts. On a stall, raises Overloaded and keeps the rest.

        In either case, listeners are then notified of exactly the entries that readers see.
        """
        parts = self._parts
        until: float | None = None
        if self._has_unpacked:
            self._has_unpacked = False
            raise Unfinished("rows were unpacked and are to be written")
        if len(parts) > 1:  # a single write is atomic anyway
            self._block_checkpoints()
        try:
            while parts:
                part = parts[0]
                if self.between_steps is not None:
                    self.between_steps()
                if self._states.unpinned:
                    self._states.pin()
                self.engine.write(part.changes, part.applied_index)
                if self._written.views:
                    self._written.add(part.changes)
                for table_id, count in part.counts.items():
                    if count is None:
                        self._visible_counts.pop(table_id, None)
                    else:
                        self._visible_counts[table_id] = count
                del parts[0]
                if part.has_packed_rows and parts and self.time_slice_s is not None:
                    if until is None:
                        until = self._clock() + self.time_slice_s
                    elif self._clock() >= until:
                        raise Unfinished("more rows are to be written")
        finally:
            if not parts and self._large is None:
                self._unblock_checkpoints()
            while self._documents and self._documents[0][0] <= self.engine.applied_index:
                self.catalog.apply(self._documents.popleft()[1])
            while self._events and self._events[0][0] <= self.engine.applied_index:
                self._events.popleft()[1]()

    def _block_checkpoints(self) -> None:
        if self._checkpoint_block is None:
            self._checkpoint_block = self.engine.block_checkpoints()
            self._checkpoint_block.__enter__()

    def _unblock_checkpoints(self) -> None:
        """Ends the writing of an entry in parts."""
        whole, self._checkpoint_block = self._checkpoint_block, None
        if whole is not None:
            self.store.thaw()
            whole.__exit__(None, None, None)

    def _report_changes(self, log_index: int, time_ms: int, changes: list[AppliedChange]) -> None:
        if self.on_changes is not None:
            self.on_changes(log_index, time_ms, changes)

    # --- replaying without readers or watchers; the next `apply` writes what these methods stage

    def stage_merged(self, table_id: int, keys: list[bytes], rows: list[bytes | None]) -> None:
        """Stages the last versions that some entries give to rows, by ascending key. None deletes a row."""
        assert not self._parts and not self.watched
        table = self._tables.get(table_id)
        if table is None:
            return  # it was dropped by an earlier entry
        if any(self.index_function or sindex.is_ready for sindex in table.sindexes):  # these need the old rows
            pairs = zip(keys, rows, strict=True)
            effects = [(DELETE_ROW if row is None else PUT_ROW, table_id, key, row) for key, row in pairs]
            self._stage_effects(self._staged_index + 1, 0, effects, [], may_divide=True)
        else:
            names = [table.prefix + key for key in keys]
            existing = self.engine.existing(names)
            self._staged.rows = {  # an absent row gets no tombstone, which would store an erased key
                name: row for name, row in zip(names, rows, strict=True) if row is not None or name in existing
            }
            self._counts[table_id] = self._counts.get(table_id, 0) + len(rows) - rows.count(None) - len(existing)
            self._touched.add(table_id)
        self._seal(self._staged_index)

    def stage_merged_receipts(self, changes: Iterable[ReceiptChange]) -> None:
        """Stages the changes that some entries make to receipts, in their order."""
        for part in write_sets(changes):
            self._staged.rows |= part.rows
            self._seal(self._staged_index)

    def skip_to(self, log_index: int) -> None:
        """Counts the entries up to this one as applied."""
        self._staged_index = max(self._staged_index, log_index)
        self.unknown_index = max(self.unknown_index, log_index)

    # --- the catalog

    def _change_catalog(self, log_index: int, time_ms: int, effect: Effect, has_rows: bool) -> None:
        """Changes the catalog in memory and stages the changed documents. Skips effects that are obsolete."""
        self._entry_batch.stage(self._staged.rows)
        self._announce_catalog(log_index, time_ms, effect)
        if (put := PutSystem.of(effect)) and put.collection == BARRIER_COLLECTION:
            self._seal(log_index - 1)  # an entry that has a sealed part is written at its end
        if has_rows and SystemEffect.includes(effect):
            # Otherwise a stall would show a job as finished, or a row as erased, while the rows are still the old ones.
            self._documents.append((log_index, effect))
        elif catalog_documents.is_obsolete(self.catalog, effect):
            return
        else:
            self._stage_drops(effect)
            self._apply_in_memory(effect)
        catalog_documents.save_changed(self._staged, self.catalog, effect)
        if self.on_catalog is not None:
            self._events.append((log_index, partial(self._report_catalog, effect)))

    def _stage_drops(self, effect: Effect) -> None:
        staged, first_range = self._staged, len(self._staged.ranges)
        for table in dropped_tables(self.catalog, effect):
            for index in table.indexes.values():
                delete_index(staged, table.table_id, index.index_id)
            delete_table(staged, table.table_id)
        if dropped := DropIndex.of(effect):
            delete_index(staged, dropped.table_id, dropped.index_id)
        if prefixes := {low for low, _ in staged.ranges[first_range:]}:
            staged.rows = {key: value for key, value in staged.rows.items() if key[:PREFIX_BYTES] not in prefixes}

    def _begin_catalog_entry(
        self, log_index: int, time_ms: int, effects: list[Effect], receipts: list[ReceiptChange]
    ) -> None:
        announce = partial(self._announce_catalog, log_index, time_ms)
        self._large = entry = CatalogEntry(log_index, effects, self.catalog, announce)
        stage_receipts(entry.changes.rows, receipts)
        self._continue_catalog_entry(entry)

    def _continue_catalog_entry(self, entry: CatalogEntry) -> None:
        """Works for one time slice. The catalog in memory and the engine change within the same one."""
        until = inf if self.time_slice_s is None else self._clock() + self.time_slice_s
        for _ in entry.steps:
            if self._clock() >= until:
                raise Unfinished("more effects are to be prepared")
        if self._staged_index < entry.log_index:
            self._states.pin()
            tables, copies = self.catalog.tables, self.catalog.snapshot().tables
            dropped = tables.keys() - entry.catalog.tables.keys()
            entry.retired = [(self._tables[one], tables[one], copies[one]) for one in dropped]
            for effect in entry.ddl_effects:
                self._apply_in_memory(effect)
            self.catalog.copy_documents(entry.catalog, entry.document_effect_count)
            self._parts.append(
                _Part(entry.changes, entry.log_index, dict.fromkeys(self._touched), has_packed_rows=False)
            )
            self._staged_index, self._touched = entry.log_index, set()
        self._write_parts()
        while entry.unreported:
            del entry.retired[-STEP_EFFECTS:]
            for _ in range(min(STEP_EFFECTS, len(entry.unreported))):
                self._report_catalog(entry.unreported.popleft())
            if entry.unreported and self._clock() >= until:
                raise Unfinished("more effects are to be reported")
        self._large = None

    def _apply_in_memory(self, effect: RawEffect) -> None:
        if self._states.unpinned:
            self._states.pin()
        kind = effect[0]
        if kind in _STORAGE_KINDS:
            for table in dropped_tables(self.catalog, effect):
                self._drop_table(table)
            if kind == Kind.CREATE_TABLE:
                self._tables[effect[1]] = IndexedTable(effect[1])
            elif kind == Kind.CREATE_INDEX:
                self._add_sindex(effect[1], effect[2])
            elif kind == Kind.DROP_INDEX:
                self.store.drop_index(*self.catalog.index(effect[2]))
                self._tables[effect[1]].remove(sindex := self._detach_sindex(effect[2]))
                self.dropped[sindex.prefix] = self._counts.get(sindex.table_id, 0)
            elif kind == Kind.KEEP_TABLE:
                self._written_before_drop[effect[1]] = self.written_index(effect[1])
                self._detach_table(self.catalog.tables[effect[1]])
            elif kind == Kind.REVIVE_TABLE:
                self._attach_table(self.catalog.kept[effect[1]].table)
        self.catalog.apply(effect)

    def _announce_catalog(self, log_index: int, time_ms: int, effect: Effect) -> None:
        if (put := PutSystem.of(effect)) and put.collection == ERASURE_LIST.name:
            self.engine.columns.clear()  # a block keeps the values of a deleted row until the next scan
        if self.before_catalog is not None:
            self.before_catalog(log_index, time_ms, effect)

    def _report_catalog(self, effect: Effect) -> None:
        if self.on_catalog is not None:
            self.on_catalog(effect)

    def _drop_table(self, table: Table) -> None:
        """Forgets a live or kept table, whose rows are being deleted."""
        if table.table_id in self._tables:
            self._detach_table(table)
        self._written_before_drop.pop(table.table_id, None)
        rows = self.dropped[table_prefix(table.table_id)] = self._counts.pop(table.table_id, 0)
        for index in table.indexes.values():
            self.dropped[sindex_prefix(index.index_id)] = rows
        self._touched.add(table.table_id)

    def _detach_table(self, table: Table) -> None:
        """Ends all reads, writes and index builds of a table. Its row count stays."""
        self.store.drop_table(table)
        for index in table.indexes.values():
            self._detach_sindex(index.index_id)
        del self._tables[table.table_id]

    def _attach_table(self, table: Table) -> None:
        """Takes a kept table into use again. As after a restart, the stored markers say which indexes are complete."""
        self._tables[table.table_id] = indexed = IndexedTable(table.table_id)
        for index in table.indexes.values():
            sindex = Sindex(table.table_id, index.index_id, self._stored(ready_key(index.index_id)))
            self._sindexes[index.index_id] = sindex
            indexed.sindexes.append(sindex)
            if sindex.is_ready:
                self.builds.require_omitted_rows(sindex, index)
            else:
                self.builds.add(sindex)
        self.store.readiness_changed()

    # --- secondary indexes

    def _add_sindex(self, table_id: int, index_id: int) -> None:
        sindex = Sindex(table_id, index_id)
        self._sindexes[index_id] = sindex
        self._tables[table_id].sindexes.append(sindex)
        self.builds.add(sindex)

    def _detach_sindex(self, index_id: int) -> Sindex:
        self.builds.forget(index_id)
        return self._sindexes.pop(index_id)

    def compile_index(self, sindex: Sindex) -> bool:
        """Compiles a secondary index's function. Returns False if no `index_function` factory is set."""
        if self.index_function is None:
            return False
        table, index = self.catalog.index(sindex.index_id)
        self._tables[sindex.table_id].set_function(sindex, self.index_function(table, index))
        return True

    @property
    def can_build(self) -> bool:
        return self.index_function is not None

    def build_step(self, budget_s: float = 0.002) -> bool:
        """Builds secondary indexes for about `budget_s` seconds, and at least one chunk. Returns whether work remains.

        Call between applies, on the same thread. Does nothing while no index functions are set.
        """
        return self.builds.step(budget_s)

    def index_is_ready(self, sindex: Sindex) -> None:
        self.store.readiness_changed()
        if self.on_index_ready is not None:
            self.on_index_ready(sindex.index_id)

    # --- durability

    def flush(self) -> int:
        """Makes the applied state durable and returns its log index. Blocks, so run it in a thread."""
        return self.engine.flush()

    def checkpoint(self, directory: Path) -> int:
        """Writes a checkpoint to a new directory and returns its log index. Blocks, so run it in a thread."""
        if self.checkpoint_refusal:
            raise RewindError(self.checkpoint_refusal)
        if self.has_partial_write:
            raise Overloaded("storage has entries to write before a checkpoint can be taken")
        return self.engine.checkpoint(directory)

    def close(self) -> None:
        """Flushes and closes the engine."""
        self._unblock_checkpoints()
        self.engine.close()
