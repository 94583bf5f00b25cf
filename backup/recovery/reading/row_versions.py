"""Joins the log with the rows of a base state: for each key, the row before a range of the log, and the writes in it.

Undo, diff, erasure and the restore of single rows all read the past this way. The cost follows the selected keys, and
not the size of their tables. Memory is bounded: writes are sorted on disk, and base rows are looked up in batches.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import chain, groupby, islice, product
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import RowReducer
from rewinddb.backup.recovery.reading.key_sorter import ORDER, KeySorter, batches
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
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.backup.vaults.format.row_filter import RowFilter, rows_of
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges

BATCH_WRITES: Final = 20_000  # whose rows are looked up in the base state together
FIRST_BATCH_WRITES: Final = 1000  # while the size of those rows is unknown
BATCH_BYTES: Final = 16 << 20  # of the writes, and about as much again of the base rows
REPORTED_BYTES: Final = 64 << 10  # of log between two reports; each part that is skipped is reported too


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

    def since(self, log_index: int) -> RowVersions:
        """Skips the writes before an entry."""
        return self.from_first(lambda write: write.log_index >= log_index)

    def from_first(self, is_first: Callable[[Write], bool]) -> RowVersions:
        """Skips the writes before the first that passes a test. If none does, `writes` is an empty tuple."""
        before, writes = self.before, iter(self.writes)
        for write in writes:
            if is_first(write):
                return self._replace(before=before, writes=chain((write,), writes))
            before = write.row
        return self._replace(before=before, writes=())


@dataclass
class VersionReader:
    """Iterates over the rows that were written from `first_index` to the end of `span`, by table and key.

    A restore in place writes every row of both tables. Raises NoScratchSpace, and the errors of reading.

    Attributes:
        tables: table IDs, or families under the ID of the table that was visible before the range.
        keys: only these rows. Those of a collection are yielded even if they were not written.
        unwritten: selects further rows among those that were not written. It takes a scan of the tables.
        is_target: sets that field of the writes in the range. It is called in log order.
        notes: is called with each entry of the range that is read. What it returns for a row is in that row's `notes`.
        keep: reduces each row to a few bytes as it is read. It cannot be combined with `unwritten`.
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
    _found: list[tuple[int, dict[bytes, bytes]]] = field(default_factory=list, init=False)
    _load: RowReducer = field(default=bytes, init=False)

    def __iter__(self) -> Iterator[RowVersions]:
        tables = self.tables
        families = tables if isinstance(tables, Mapping) else {one: TableFamily.of(one) for one in tables}
        with rejecting_malformed_effects():
            for number, writes in groupby(self._sorted_writes(families), attrgetter("family")):
                yield from self._versions(number, families[number], writes)

    def _sorted_writes(self, families: Mapping[int, TableFamily]) -> Iterator[Write]:
        keys = self.keys
        self._family_of = {one: number for number, family in families.items() for one in family.table_ids}
        self._sorter, self._taken = KeySorter(self.scratch), 0
        whole = {
            one for one, at in self._family_of.items() if keys is None and (self.unwritten or families[at].restores)
        }
        scanned = [image for image in self.span.base.tables if image.table_id in whole]
        # The range is read first, because it determines which of the earlier writes are needed.
        touched = self._sort(self.first_index, self.span.last_index, self._family_of, keys)
        self._sort(self.span.base.log_index + 1, self.first_index - 1, whole, None)
        self._sort(self.span.base.log_index + 1, self.first_index - 1, self._family_of.keys() - whole, touched)
        for number, key in product(families, keys if isinstance(keys, Collection) else ()):
            self._sorter.add(Write(number, key, 0))
        self._total = self._sorter.count + sum(image.rows for image in scanned)
        scans = (self._scan(image, families[self._family_of[image.table_id]]) for image in scanned)
        return merge(self._sorter.sorted(self._report), *scans, key=ORDER)

    def _read_log(self, first: int, last: int, only: RowFilter) -> Iterable[LogEntry]:
        return self.span.log.read(first, last, only=only)

    def _sort(self, first: int, last: int, table_ids: Collection[int], keys: Keys) -> Keys:
        """Sorts the writes of some entries. Returns the keys that may have earlier versions of interest."""
        touched, exact, is_range = TouchedKeys(), exact_keys(keys), first == self.first_index
        if first <= last and table_ids and (exact is None or exact):
            entries = self._observe(self._read_log(first, last, rows_of(table_ids, exact, self.within)), first)
            for write in row_writes(entries, table_ids, keys):
                write.family, write.row = self._family_of[write.table_id], write.row and self.keep(write.row)
                write.is_target = is_range and self.is_target is not None and self.is_target(write)
                self._sorter.add(write)
                if keys is None and first > self.span.base.log_index + 1:
                    touched.add(write.key)
        return touched if keys is None else keys

    def _observe(self, entries: Iterable[LogEntry], first: int) -> Iterator[LogEntry]:
        """Reports the progress, and sorts the notes before the writes of their rows."""
        notes, unreported = self.notes if first == self.first_index else None, 0
        total = self.span.last_index - self.span.base.log_index
        for entry in entries:
            if (unreported := unreported + len(entry.payload)) >= REPORTED_BYTES or not entry.payload:
                unreported = 0
                self.progress("writes", (entry.log_index - self.first_index) % total + 1, total)
            for note in notes(entry) if notes else ():
                if note.table_id in self._family_of:
                    self._sorter.add(Write(self._family_of[note.table_id], note.key, -note.position, 0, note.row))
            yield entry

    def _scan(self, image: TableImage, family: TableFamily) -> Iterator[Write]:
        """Yields the base rows that are needed even if they were not written, as writes before all others."""
        for count, (key, row) in enumerate(self.span.rows.scan(image), 1):
            if not count % FIRST_BATCH_WRITES:
                self._report(FIRST_BATCH_WRITES)
            if family.restores or (self.unwritten and self.unwritten(row)):
                yield Write(self._family_of[image.table_id], key, 0, image.table_id, self.keep(row))

    def _report(self, taken: int = 0) -> None:
        self._taken = min(self._taken + taken, self._total)
        self.progress("rows", self._taken, self._total)

    def _versions(self, number: int, family: TableFamily, writes: Iterator[Write]) -> Iterator[RowVersions]:
        begin, is_scanned = write_position(self.first_index, 0), self.keys is None and bool(family.restores)
        images = [one for one in self.span.base.tables if one.table_id in family.table_ids and not is_scanned]
        takes_all = is_scanned or isinstance(self.keys, Collection)
        for key, of_row in groupby(self._with_base_rows(images, writes, begin), attrgetter("key")):
            rows: dict[int, bytes | None] = {one: self._load(found[key]) for one, found in self._found if key in found}
            notes: list[Write] = []
            later: Iterable[Write] = ()
            for write in of_row:
                if write.position >= begin:
                    later = chain((write,), of_row)  # noqa: B031
                    break
                if write.position >= 0:
                    rows[write.table_id] = write.row
                else:
                    notes.insert(0, replace(write, position=-write.position))
            before = rows.get(number)
            if later or takes_all or (before and self.unwritten and self.unwritten(before)):
                if len(family.table_ids) > 1 or family.restores:
                    later = _visible_writes(number, key, later, rows, family)
                yield RowVersions(number, key, before, later, notes)

    def _with_base_rows(self, images: Sequence[TableImage], writes: Iterator[Write], begin: int) -> Iterator[Write]:
        """Passes the writes on in batches. Meanwhile `_found` has by table the base rows that the log lacks."""
        count = min(FIRST_BATCH_WRITES, BATCH_WRITES)
        while batch := next(batches(islice(writes, count), BATCH_BYTES), None):
            self._report(len(batch))
            spilled, self._found = SpilledBytes(self.scratch, 2 * BATCH_BYTES), []
            put, self._load = (spilled.put, spilled.get) if self.keep is bytes else (self.keep, bytes)
            for image in images:
                known = {one.key for one in batch if 0 <= one.position < begin and one.table_id == image.table_id}
                if keys := {write.key for write in batch} - known:
                    self._found.append((image.table_id, self.span.rows.find(image, keys, put)))
            # The base rows may be far larger than the writes: 20,000 deletions fit in a batch, but their rows of 20 KB
            # would take 400 MB of scratch space. By then an undo's own writes may have used that space, and it would
            # stop halfway. So the next batch gets only as many rows as should fit in memory.
            count = min(BATCH_WRITES, 1 + len(batch) * BATCH_BYTES // max(spilled.size, 1))
            yield from batch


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
