"""Secondary indexes on this replica: entry keys, maintenance on row changes, and incremental builds.

An entry is `i` index_id | index key | primary key | tag -> primary key; for long keys see `long_keys`. The tag
distinguishes equal index keys of one row, so that a multi index has an entry for each. It is empty for the first and a
two-byte counter from 1 for the others. As in RethinkDB, rows with equal index keys are ordered by primary key, with all
entries of a row adjacent.

    created ──step──► swept ──step…──► ready          drop: forgotten, entries deleted as one range
       ▲                                 │
       └── restart, or rows written while there were no index functions ◄──┘ (only if not ready at the restart)

Invariant: until an index is ready, it has entries for exactly the rows with keys up to `cursor`. Row changes maintain
this immediately, and the builder advances the cursor, for several indexes together if their cursors are equal. Both run
on the same thread. Builds are not logged, so an unfinished one starts over after a restart.

A row without a key has an entry under an OMITTED key (`model/index_function`), for the planner. A restored index
may lack them, so they count only while the index `has_omitted_rows`; see `OmittedRows`.

Restored tables are indexed faster by `sindex_bulk`. Their entry changes are *deferred* meanwhile.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import Overloaded
from rewinddb.model.index_function import (
    OMITTED,
    Decode,
    Fields,
    IndexFunction,
    Rows,
    component_terms,
    omitted_primary_key,
)
from rewinddb.model.scan_pause import LongScan
from rewinddb.model.values.lazy_row import differing_fields
from rewinddb.storage.engine import Engine, WriteSet, may_have_keys
from rewinddb.storage.layout import PREFIX_BYTES, omitted_key, prefix_end, ready_key, sindex_prefix, table_prefix
from rewinddb.storage.long_keys import MAX_KEY_BYTES, TAGS, long_entries, primary_key_in

SLICE_ROWS: Final = 256  # maximum rows per read during a build
SLICE_BYTES: Final = 1 << 20  # and their target size
CLOCK_CHECK_ROWS: Final = 16  # rows between clock checks
SLICE_S: Final = 0.002  # the least time that the rows of one read may take to index before the rest are dropped
TARGET_USE: Final = 0.5  # a chunk is sized for this share of its limits, so that it rarely exceeds them
WRITE_ENTRIES: Final = 1000  # maximum entries per write, so that it does not hold the GIL too long
UNLIMITED_KEYS, SHORT_KEYS, LONG_KEYS = b"\1", b"\2", b"\3"
"""Markers of a ready index: built without a key size limit; all keys within the limit; has long keys (`long_keys`)."""
LISTED: Final = b"\2"
"""The value of an `omitted_key`. Version 0.4.0 wrote another, and listed the rows of a compound index without keys."""
PRESENT: Final = b"\1"
"""The value of an omitted row's entry."""
ENTRY_OVERHEAD_BYTES: Final = 120  # of an entry in a dict
CATCH_UP_ROWS: Final = 20_000  # an index built up to at most this many rows waits for newer ones to catch up


class DeferredEntries:
    """The last value of each entry that changed during a bulk build, or None. Beyond `max_bytes` all are discarded."""

    def __init__(self, max_bytes: int) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        self.has_overflowed = False
        self._free_bytes = max_bytes

    def record(self, changes: dict[bytes, bytes | None]) -> None:
        known = self.changes
        self._free_bytes += _memory_bytes({key: known[key] for key in changes if key in known}) - _memory_bytes(changes)
        known.update(changes)
        self.has_overflowed |= self._free_bytes < 0
        if self.has_overflowed:
            known.clear()

    def take(self, count: int) -> dict[bytes, bytes | None]:
        """Removes and returns up to `count` changes."""
        taken = dict(self.changes.popitem() for _ in range(min(count, len(self.changes))))
        self._free_bytes += _memory_bytes(taken)
        return taken


def _memory_bytes(changes: dict[bytes, bytes | None]) -> int:
    return sum(ENTRY_OVERHEAD_BYTES + len(key) + len(value or b"") for key, value in changes.items())


class Sindex:
    """The state of one secondary index on this replica."""

    __slots__ = (
        "chunk_rows", "cursor", "deferred", "fields", "function", "has_long_keys", "has_unlimited_keys", "index_id",
        "is_ready", "is_swept", "prefix", "rows_done", "table_id",
    )  # fmt: skip

    def __init__(self, table_id: int, index_id: int, mark: bytes | None = None) -> None:
        """`mark` is the stored marker of a ready index, or None if the index must be built."""
        self.table_id = table_id
        self.index_id = index_id
        self.prefix = sindex_prefix(index_id)
        self.is_ready = mark is not None
        self.has_unlimited_keys = mark == UNLIMITED_KEYS
        self.has_long_keys = mark == LONG_KEYS
        self.function: IndexFunction | None = None
        self.fields: Fields | None = None  # the fields that decide a row's keys, if known
        self.restart()

    def restart(self) -> None:
        """Restarts the build. The caller updates `is_ready` and the stored marker."""
        if not self.is_ready:
            self.has_unlimited_keys = False
        self.cursor = b""  # the primary key of the last row that was indexed
        self.is_swept = False  # whether the entries of an earlier build have been deleted
        self.deferred: DeferredEntries | None = None  # set during a bulk build
        self.rows_done = 0
        self.chunk_rows = CLOCK_CHECK_ROWS  # how many rows the builder reads next

    @property
    def mark(self) -> bytes:
        """The marker to store once the index is ready."""
        return LONG_KEYS if self.has_long_keys else SHORT_KEYS

    @property
    def markers(self) -> dict[bytes, bytes | None]:
        """What a build writes when it is complete."""
        return {ready_key(self.index_id): self.mark, omitted_key(self.index_id): LISTED}

    @property
    def built_range(self) -> tuple[bytes, bytes]:
        """The engine keys that a build replaces."""
        return self.prefix, prefix_end(self.prefix)

    def built_keys(self, rows: Rows) -> list[list[bytes]]:
        """The keys that a build stores for each row. The function must be set."""
        assert self.function is not None
        return self.function.stored_keys_of(rows)

    def entries(self, index_keys: list[bytes], primary_key: bytes) -> dict[bytes, bytes]:
        """The engine keys and values for a row with these index keys."""
        prefix = self.prefix
        if len(index_keys) == 1 and len(key := index_keys[0]) <= MAX_KEY_BYTES:
            return {prefix + key + primary_key: primary_key if key < OMITTED else PRESENT}
        if len(index_keys) == 1 and key > OMITTED:  # readers of these lists always expect long keys
            return {prefix + stored: value for stored, value in long_entries([key + primary_key], primary_key)}
        if self.has_unlimited_keys or not index_keys or max(map(len, index_keys)) <= MAX_KEY_BYTES:
            return dict.fromkeys(entry_keys(prefix, index_keys, primary_key), primary_key)
        self.has_long_keys = True
        short = [key for key in index_keys if len(key) <= MAX_KEY_BYTES]
        long = [key for key in index_keys if len(key) > MAX_KEY_BYTES]
        found = dict.fromkeys(entry_keys(prefix, short, primary_key), primary_key) if short else {}
        for key, value in long_entries(entry_keys(b"", long, primary_key), primary_key):
            found[prefix + key] = value
        return found

    def entries_of_rows(self, primary_keys: list[bytes], rows: Rows) -> dict[bytes, bytes]:
        """The engine keys and values for decoded rows. The function must be set."""
        prefix, found = self.prefix, {}
        for primary_key, index_keys in zip(primary_keys, self.built_keys(rows), strict=True):
            if len(index_keys) == 1 and len(index_keys[0]) <= MAX_KEY_BYTES:
                found[prefix + index_keys[0] + primary_key] = primary_key if index_keys[0] < OMITTED else PRESENT
            else:
                found.update(self.entries(index_keys, primary_key))
        return found


class OmittedRows(Sindex):
    """A build of only the omitted rows of a ready index, as after a restore or an upgrade.

    The index stays usable, and row changes maintain its entries on both sides of the cursor.
    """

    __slots__ = ()

    @property
    def markers(self) -> dict[bytes, bytes | None]:
        return {omitted_key(self.index_id): LISTED}

    @property
    def built_range(self) -> tuple[bytes, bytes]:
        return self.prefix + OMITTED, prefix_end(self.prefix)

    def built_keys(self, rows: Rows) -> list[list[bytes]]:
        return [keys if keys and keys[0] > OMITTED else [] for keys in super().built_keys(rows)]


def primary_key_of(engine_key: bytes, value: bytes) -> bytes:
    """The primary key of the row that a stored entry belongs to."""
    return omitted_primary_key(engine_key[PREFIX_BYTES:]) if value == PRESENT else primary_key_in(value)


def has_omitted_rows(index: Index, marker: bytes | None) -> bool:
    """Whether the value of an index's `omitted_key` vouches for the entries that this version writes."""
    return marker == LISTED or (marker is not None and not component_terms(index.definition))


class IndexedTable:
    """A table and its secondary indexes, as needed on the write path."""

    __slots__ = ("_decode", "_fields", "appended_index", "prefix", "sindexes", "written_index")

    def __init__(self, table_id: int) -> None:
        self.prefix = table_prefix(table_id)
        self.sindexes: list[Sindex] = []
        self.written_index = 0  # the last entry that changed a row since it was loaded,
        self.appended_index = 0  # and the last one that only appended packed rows
        self._fields: Fields = frozenset()  # those of all indexes whose fields are known
        self._decode: Decode | None = None  # reads the fields of all indexes

    def remove(self, sindex: Sindex) -> None:
        self.sindexes.remove(sindex)
        self._update_fields()

    def set_function(self, sindex: Sindex, function: IndexFunction) -> None:
        """Sets the function that computes an index's keys."""
        sindex.function = function
        sindex.fields = function.fields
        self._update_fields()

    def touched(self, old: bytes | None, new: bytes | None) -> list[Sindex]:
        """The indexes that a row change may affect.

        Computing the keys takes 3 µs plus 2.5 µs per index; comparing the indexed fields decodes no value.
        """
        if not self._fields or old is None or new is None:
            return self.sindexes
        changed = differing_fields(self._fields, old, new)
        return [sindex for sindex in self.sindexes if sindex.fields is None or not sindex.fields.isdisjoint(changed)]

    def update_entries(
        self,
        changes: dict[bytes, bytes | None],
        sindexes: list[Sindex],
        primary_key: bytes,
        old: bytes | None,
        new: bytes | None,
    ) -> None:
        """Stages the entry changes for a row change in `sindexes`, whose functions must be set.

        `old` and `new` are None for an absent row.
        """
        # rows beyond the cursor are left to the builder
        covering = [sindex for sindex in sindexes if sindex.is_ready or primary_key <= sindex.cursor or sindex.deferred]
        if not covering:
            return
        if self._decode is None:
            self._decode = joint_decoder(self.sindexes)
        old_rows = self._decode((old,)) if old is not None else None
        new_rows = self._decode((new,)) if new is not None else None
        for sindex in covering:
            assert sindex.function is not None
            keys_of = sindex.function.stored_keys_of
            old_keys = keys_of(old_rows)[0] if old_rows is not None else []
            new_keys = keys_of(new_rows)[0] if new_rows is not None else []
            if old_keys == new_keys:
                continue
            if sindex.deferred is not None:
                removed = dict.fromkeys(sindex.entries(old_keys, primary_key))
                sindex.deferred.record({**removed, **sindex.entries(new_keys, primary_key)})
                continue
            had_long_keys = sindex.has_long_keys
            for entry in sindex.entries(old_keys, primary_key):
                changes[entry] = None
            changes.update(sindex.entries(new_keys, primary_key))
            if sindex.has_long_keys and not had_long_keys and sindex.is_ready:
                changes[ready_key(sindex.index_id)] = LONG_KEYS

    def decoded(self, texts: list[bytes]) -> Rows:
        """Decodes the fields that the indexes read."""
        self._decode = self._decode or joint_decoder(self.sindexes)
        return self._decode(texts)

    def _update_fields(self) -> None:
        self._fields = _union(sindex.fields for sindex in self.sindexes)
        self._decode = None


def _union(sets: Iterable[Fields | None]) -> Fields:
    """The union of the sets that are not None."""
    return frozenset().union(*(fields for fields in sets if fields is not None))


def joint_decoder(sindexes: Iterable[Sindex]) -> Decode:
    """A decoder for the fields that these indexes read. At least one index must have its function set."""
    functions = [sindex.function for sindex in sindexes if sindex.function is not None]
    reads_all = any(function.fields is None for function in functions)
    return functions[0].decoder(None if reads_all else _union(function.fields for function in functions))


def entry_keys(prefix: bytes, index_keys: list[bytes], primary_key: bytes) -> list[bytes]:
    """The engine keys of a row's entries in a secondary index, one per index key.

    Duplicate index keys get a tag: empty for the first, a two-byte counter from 1 for the others.
    """
    if len(index_keys) == 1:
        return [prefix + index_keys[0] + primary_key]
    seen: dict[bytes, int] = {}
    entries = []
    for index_key in index_keys:
        tag = seen.get(index_key, 0)
        if tag < TAGS:
            seen[index_key] = tag + 1
            entries.append(prefix + index_key + primary_key + (tag.to_bytes(2, "big") if tag else b""))
    return entries


def _chunk_of(sindex: Sindex, until: bytes) -> tuple[bytes, bytes, int]:
    rows = table_prefix(sindex.table_id)
    return rows + sindex.cursor + b"\0", rows + until + b"\0" if until else prefix_end(rows), sindex.chunk_rows


class SindexBuilder:
    """Builds secondary indexes in time slices, oldest first. `clock` returns seconds."""

    def __init__(self, engine: Engine, clock: MonotonicClock, on_ready: Callable[[Sindex], None]) -> None:
        self._engine = engine
        self._clock = clock
        self._on_ready = on_ready
        self.waiting: OrderedDict[int, Sindex] = OrderedDict()
        self._by_table: dict[int, dict[int, Sindex]] = {}  # the same indexes
        self.deferred: dict[int, Sindex] = {}  # left to a bulk build

    def add(self, sindex: Sindex) -> None:
        self.waiting[sindex.index_id] = sindex
        self._by_table.setdefault(sindex.table_id, {})[sindex.index_id] = sindex

    def _remove(self, index_id: int) -> Sindex:
        sindex = self.waiting.pop(index_id)
        del self._by_table[sindex.table_id][index_id]
        if not self._by_table[sindex.table_id]:
            del self._by_table[sindex.table_id]
        return sindex

    def forget(self, index_id: int) -> None:
        if index_id in self.waiting:
            self._remove(index_id)
        self.deferred.pop(index_id, None)

    def defer(self, index_id: int, changes: DeferredEntries) -> Sindex:
        """Leaves a waiting index to a bulk build, until `complete` or `resume`."""
        sindex = self.deferred[index_id] = self._remove(index_id)
        sindex.restart()
        sindex.deferred = changes
        return sindex

    def complete(self, sindex: Sindex) -> None:
        """Declares a deferred index ready. Its entries and its marker must have been written."""
        del self.deferred[sindex.index_id]
        sindex.deferred, sindex.is_ready = None, True
        self._on_ready(sindex)

    def resume(self, sindex: Sindex) -> None:
        """Takes an index back and starts it over, unless it is ready or was dropped."""
        if self.deferred.pop(sindex.index_id, None) is not None:
            sindex.restart()
            self.add(sindex)

    def step(self, budget_s: float, set_function: Callable[[Sindex], object]) -> bool:
        """Builds for about `budget_s` seconds, or until the engine stalls. Returns whether work remains."""
        deadline = self._clock() + budget_s
        while self.waiting:
            sindexes, until = self._next()
            for sindex in sindexes:
                if sindex.function is None:
                    set_function(sindex)
            try:
                self._slice(sindexes, until, max(budget_s, SLICE_S))
            except LongScan:
                raise
            except Overloaded:
                return True
            for sindex in sindexes:
                if sindex.is_ready:
                    self._remove(sindex.index_id)
                    self._on_ready(sindex)
            if self._clock() >= deadline:
                break
        return bool(self.waiting)

    def _next(self) -> tuple[list[Sindex], bytes]:
        """Picks the next indexes to build (same table and cursor) and the key to stop at (empty for the table's end).

        The oldest index goes first. If several were created together, the earlier ones wait for the last to catch up,
        so that each row is read once for all of them.
        """
        oldest = next(iter(self.waiting.values()))
        of_table = self._by_table[oldest.table_id].values()
        ahead = b""
        cursor = oldest.cursor
        if oldest.rows_done <= CATCH_UP_ROWS:
            cursor = min(sindex.cursor for sindex in of_table)
            ahead = min((sindex.cursor for sindex in of_table if sindex.cursor > cursor), default=b"")
        return [sindex for sindex in of_table if sindex.cursor == cursor], ahead

    def next_chunk(self) -> tuple[bytes, bytes, int]:
        """The (low, high, row limit) of the next read. An index must be waiting."""
        sindexes, until = self._next()
        return _chunk_of(sindexes[0], until)

    def _slice(self, sindexes: list[Sindex], until: bytes, budget_s: float) -> None:
        """Reads a chunk of rows after the cursor and indexes them: for at most `budget_s`, but at least one.

        Rows left over are read again, so each chunk is sized by what the last one achieved. The time of the read does
        not count, since a slow disk is no reason to drop what it has delivered.
        """
        cursor = sindexes[0].cursor
        changes = WriteSet()
        for sindex in sindexes:
            # A needless range tombstone would empty the caches, and make the next read sort all earlier ones.
            if not sindex.is_swept and may_have_keys(self._engine, *sindex.built_range):
                changes.delete_range(*sindex.built_range)
        low, high, limit = _chunk_of(sindexes[0], until)
        try:
            keys, values = self._engine.scan_chunk(low, high, limit, skip=PREFIX_BYTES)
        except LongScan:  # the next chunk must have fewer gaps than the engine remembers
            sindexes[0].chunk_rows = min(limit, CLOCK_CHECK_ROWS)
            raise
        began_s = self._clock()
        decode = joint_decoder(sindexes)
        done, used = 0, 0.0  # `used` is the share of the time or of the write, whichever is larger
        while done < len(keys):
            end = done + CLOCK_CHECK_ROWS
            done += self._index_rows(changes.rows, sindexes, keys[done:end], decode(values[done:end]))
            used = max((self._clock() - began_s) / budget_s, len(changes.rows) / WRITE_ENTRIES)
            if used >= 1:
                break
        is_end = done == len(keys) < limit
        if is_end and not until:
            for sindex in sindexes:
                changes.rows.update(sindex.markers)
        self._write(changes)
        if done:
            cursor = keys[done - 1]
            by_size = SLICE_BYTES * len(values) // sum(map(len, values))
            by_cost = done * TARGET_USE / used if used else SLICE_ROWS
            limit = max(1, min(SLICE_ROWS, by_size, max(int(by_cost), min(done, CLOCK_CHECK_ROWS))))
        if is_end and until:
            cursor = until  # the last row may have been deleted
        for sindex in sindexes:
            sindex.is_swept = True
            sindex.cursor = cursor
            sindex.rows_done += done
            sindex.chunk_rows = limit
            sindex.is_ready = is_end and not until

    def _index_rows(
        self, changes: dict[bytes, bytes | None], sindexes: list[Sindex], primary_keys: list[bytes], rows: Rows
    ) -> int:
        """Stages the entries of rows until the write is full. Returns the number of rows processed."""
        keys_by_index = [sindex.built_keys(rows) for sindex in sindexes]
        done = 0
        for primary_key, *keys_of_row in zip(primary_keys, *keys_by_index, strict=True):
            for sindex, index_keys in zip(sindexes, keys_of_row, strict=True):
                if len(index_keys) == 1 and len(index_keys[0]) <= MAX_KEY_BYTES and index_keys[0] < OMITTED:
                    changes[sindex.prefix + index_keys[0] + primary_key] = primary_key
                elif index_keys:
                    changes.update(sindex.entries(index_keys, primary_key))
            done += 1
            if len(changes) >= WRITE_ENTRIES:
                break
        return done

    def _write(self, changes: WriteSet) -> None:
        self._engine.write(changes, self._engine.applied_index)
