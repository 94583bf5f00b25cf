"""Joins the log with the rows of a base state: for each key, the row before a range of the log, and the writes in it.

Undo, diff, erasure and the restore of single rows all read the past this way. The cost follows the selected keys, and
not the size of their tables. Memory is bounded: writes are sorted on disk, and base rows are looked up in batches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from heapq import merge
from itertools import chain, groupby
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import RowReducer
from rewinddb.backup.recovery.reading.key_sorter import ITEM_BYTES, KeySorter
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_writes import (
    InPlaceRestore,
    Keys,
    TouchedKeys,
    Write,
    exact_keys,
    row_writes,
    write_position,
)
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges

BATCH_ROWS: Final = 20_000  # that are looked up in the base state together
FIRST_BATCH_ROWS: Final = 1000  # while their size is unknown
BATCH_BYTES: Final = 16 << 20  # of the writes, and about as much again of the base rows
REPORTED_BYTES: Final = 64 << 10  # of log between two reports; each part that is skipped is reported too
REPORTED_ROWS: Final = 1000


class TableFamily(NamedTuple):
    """Tables that are one table for a user, and the restores at which one of them took over."""

    table_ids: frozenset[int]
    restores: tuple[InPlaceRestore, ...] = ()

    @classmethod
    def of(cls, table_id: int, successor: int | None = None, log_index: int = 0) -> TableFamily:
        """Returns a table that has been replaced by `successor` by the entry `log_index`. A negative ID is no table."""
        if successor is None or successor == table_id:
            return cls(frozenset([table_id]))
        return cls(
            frozenset(one for one in (table_id, successor) if one > 0), (InPlaceRestore(log_index + 1, successor),)
        )


class RowVersions(NamedTuple):
    """The versions of one row. `writes` can be read once, and only until the next row is taken."""

    family: int
    key: bytes
    before: bytes | None
    writes: Iterable[Write]
    notes: list[Write]

    def last(self) -> bytes | None:
        """Reads the writes, and returns the row at the end of the range."""
        row = self.before
        for write in self.writes:
            row = write.row
        return row


class _Pending(NamedTuple):
    """A row in a batch. `earlier` has by table what is known of it before the range; `rest` continues `head`."""

    key: bytes
    earlier: dict[int, bytes | None]
    notes: list[Write]
    head: list[Write]
    rest: Iterable[Write]


@dataclass
class VersionReader:
    """Iterates over the rows that were written from `first_index` to the end of `span`, by table and key.

    A restore in place writes every row of both tables. Raises NoScratchSpace, and the errors of reading.

    Attributes:
        tables: table IDs, or families under the ID of the table that was visible before the range.
        keys: only these rows. Those of a collection are yielded even if they were not written.
        unwritten: selects further rows among those that were not written. It takes a scan of the tables.
        is_target: selects writes of the range, in log order. Rows without any may be omitted.
        notes: is called with each entry of the range that is read. What it returns for a row is in that row's `notes`.
        keep: reduces each row as it is read.
        within: the tables were not written outside these entries.
        progress: receives the phases "writes" and "rows".
    """

    span: HistorySpan
    tables: Collection[int] | Mapping[int, TableFamily]
    first_index: int
    keys: Keys = None
    unwritten: Callable[[bytes], object] | None = None
    is_target: Callable[[Write], bool] | None = None
    notes: Callable[[LogEntry], Iterable[Write]] | None = None
    keep: RowReducer = bytes
    within: IndexRanges | None = None
    scratch: Path | None = None
    progress: Progress = lambda phase, done, total: None

    def __post_init__(self) -> None:
        tables = self.tables
        self._families = tables if isinstance(tables, Mapping) else {one: TableFamily.of(one) for one in tables}
        self._family_of = {one: number for number, family in self._families.items() for one in family.table_ids}
        self._images = {image.table_id: image for image in self.span.base.tables}
        self._begin = write_position(self.first_index, 0)
        self._sorter = KeySorter(self.scratch)
        self._read_entries = self._scanned_rows = 0
        self._whole = {one for one, number in self._family_of.items() if self._needs_all(self._families[number])}

    def _needs_all(self, family: TableFamily) -> bool:
        return self.keys is None and bool(self.unwritten or family.restores)

    def __iter__(self) -> Iterator[RowVersions]:
        with rejecting_malformed_effects():
            self._sort_writes()
            scans = [self._scan(table_id) for table_id in self._whole & self._images.keys()]
            writes = self._sorter.sorted(self._report_rows)
            for number, of_family in groupby(merge(writes, *scans) if scans else writes, attrgetter("family")):
                yield from self._rows_of(number, groupby(of_family, attrgetter("key")))

    # -- the log

    def _sort_writes(self) -> None:
        """Reads the range first, because it determines which of the earlier writes are needed."""
        add, keys, touched = self._sorter.add, self.keys, TouchedKeys()
        for write in self._writes(self.first_index, self.span.last_index, self._family_of, keys):
            write.is_target = self.is_target is not None and self.is_target(write)
            add(write)
            if keys is None:
                touched.add(write.key)
        first, others = self.span.base.log_index + 1, self._family_of.keys() - self._whole
        for table_ids, needed in ((self._whole, None), (others, touched if keys is None else keys)):
            for write in self._writes(first, self.first_index - 1, table_ids, needed):
                add(write)
        for key in keys if isinstance(keys, Collection) else ():
            for number in self._families:
                add(Write(number, key, 0))

    def _writes(self, first: int, last: int, table_ids: Collection[int], keys: Keys) -> Iterator[Write]:
        exact, family_of, keep = exact_keys(keys), self._family_of, self.keep
        if first > last or not table_ids or (exact is not None and not exact):
            return
        entries = self.span.log.read(first, last, only=rows_of(table_ids, exact, self.within))
        for write in row_writes(self._observe(entries, first), table_ids, keys):
            write.family, write.row = family_of[write.table_id], write.row and keep(write.row)
            yield write

    def _observe(self, entries: Iterable[LogEntry], first: int) -> Iterator[LogEntry]:
        """Reports the progress, and sorts the notes before the writes of their rows."""
        notes, unreported = self.notes if first >= self.first_index else None, 0
        total = self.span.last_index - self.span.base.log_index
        done = 0 if first >= self.first_index else self.span.last_index + 1 - self.first_index
        for entry in entries:
            if (unreported := unreported + len(entry.payload)) >= REPORTED_BYTES or not entry.payload:
                unreported, self._read_entries = 0, max(self._read_entries, done + entry.log_index + 1 - first)
                self.progress("writes", self._read_entries, total)
            for note in notes(entry) if notes else ():
                if note.table_id in self._family_of:
                    self._sorter.add(Write(self._family_of[note.table_id], note.key, -note.position, 0, note.row))
            yield entry

    # -- the base state

    def _scan(self, table_id: int) -> Iterator[Write]:
        """Yields the base rows that are needed even if they were not written, as writes before all others."""
        number = self._family_of[table_id]
        selects = None if self._families[number].restores else self.unwritten
        for key, stored in self.span.rows.scan(self._images[table_id]):
            self._scanned_rows += 1
            if not self._scanned_rows % REPORTED_ROWS:
                self._report_rows()
            row = self.keep(stored)
            if selects is None or selects(row):
                yield Write(number, key, 0, table_id, row)

    def _report_rows(self) -> None:
        listed = sum(self._images[table_id].rows for table_id in self._whole & self._images.keys())
        self.progress("rows", self._sorter.taken + self._scanned_rows, self._sorter.count + listed)

    def _rows_of(self, number: int, rows: Iterator[tuple[bytes, Iterator[Write]]]) -> Iterator[RowVersions]:
        family, max_rows = self._families[number], min(FIRST_BATCH_ROWS, BATCH_ROWS)
        is_scanned = self.keys is None and bool(family.restores)
        images = [] if is_scanned else [self._images[one] for one in sorted(family.table_ids & self._images.keys())]
        while batch := self._next_batch(number, rows, max_rows):
            self._report_rows()
            spilled = SpilledBytes(self.scratch, 2 * BATCH_BYTES)
            found: dict[int, dict[bytes, bytes]] = {}
            for image in images:
                if keys := [row.key for row in batch if image.table_id not in row.earlier]:
                    found[image.table_id] = self.span.rows.find(image, keys, lambda row: spilled.put(self.keep(row)))  # noqa: B023
            # The base rows may be far larger than the writes: 20,000 deletions fit in a batch, but their rows of 20 KB
            # would take 400 MB of scratch space. By then an undo's own writes may have used that space, and it would
            # stop halfway. So the next batch gets only as many rows as should fit in memory.
            max_rows = min(BATCH_ROWS, 1 + len(batch) * BATCH_BYTES // max(spilled.size, 1))
            while batch:  # so that it does not keep the base rows
                key, earlier, notes, head, rest = batch.popleft()
                for table_id, handles in found.items():
                    if key in handles:
                        earlier[table_id] = spilled.get(handles[key])
                writes: Iterable[Write] = chain(head, rest)
                if len(family.table_ids) > 1 or family.restores:
                    writes = _visible_writes(number, key, writes, earlier, family)
                yield RowVersions(number, key, earlier.get(number), writes, notes)

    def _next_batch(self, number: int, rows: Iterator[tuple[bytes, Iterator[Write]]], max_rows: int) -> deque[_Pending]:
        """Takes the next selected rows. One with more writes than fit ends its batch, and the rest is streamed."""
        batch: deque[_Pending] = deque()
        size, begin = 0, self._begin
        takes_all = isinstance(self.keys, Collection) or (self.keys is None and bool(self._families[number].restores))
        for key, writes in rows:
            row = _Pending(key, {}, [], [], ())
            for write in writes:
                if write.position >= begin:
                    row.head.append(write)
                    if (size := size + ITEM_BYTES + len(write.row or b"")) >= BATCH_BYTES:
                        return deque([*batch, row._replace(rest=writes)])
                elif write.position >= 0:
                    row.earlier[write.table_id] = write.row
                else:
                    write.position = -write.position
                    row.notes.insert(0, write)
            if takes_all or self._is_selected(number, row):
                batch.append(row)
                size += sum(map(len, filter(None, row.earlier.values()))) if row.earlier else 0
            if len(batch) >= max_rows or (batch and size >= BATCH_BYTES):
                break
            size = size if batch else 0
        return batch

    def _is_selected(self, number: int, row: _Pending) -> bool:
        """Other rows get this far because `TouchedKeys` is inexact, or by a version that was overwritten."""
        if row.head:
            return self.is_target is None or any(write.is_target for write in row.head)
        before = row.earlier.get(number)
        return self.unwritten is not None and before is not None and bool(self.unwritten(before))


def _visible_writes(
    current: int, key: bytes, writes: Iterable[Write], rows: dict[int, bytes | None], family: TableFamily
) -> Iterator[Write]:
    """Follows a row through restores. `rows` has its version in each table before the writes.

    A restore fills a hidden table, and then puts it in place of the old one:

        table 4    bad write ── other writes ──┤ replaced
        table 9          rows are loaded ──────┼── later writes
                                            restore

    Nobody saw the rows while they were loaded. The restore counts as one write, of the row that table 9 had then.
    """
    number, restores = current, list(reversed(family.restores))

    def take_over(restore: InPlaceRestore, position: int) -> Write:
        return Write(number, key, position, restore.table_id, rows.get(restore.table_id), restore=restore)

    for write in writes:
        while restores and (position := write_position(restores[-1].log_index, 0)) < write.position:
            current = restores[-1].table_id
            yield take_over(restores.pop(), position)
        if write.is_target and write.table_id != current:  # a query wrote to it, so it was not hidden
            current = write.table_id
            yield take_over(InPlaceRestore(write.log_index, current, write.log_index), write.position - 1)
        if write.table_id == current:
            yield write
        rows[write.table_id] = write.row
    yield from (take_over(restore, write_position(restore.log_index, 0)) for restore in reversed(restores))
