"""Reads a log for its queries, and takes from their summaries whatever a reader does not need as an entry.

Invariant: a summary only saves work. Each row write arrives once, either in its entry or as a record, and the entry is
read if there is no valid summary or if the row may be erased.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import starmap
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Struct, msgpack

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import MALFORMED, KeyFilter, tag_hash
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.query_summaries import NO_ROWS_PATTERN, UNSUMMARIZED, QuerySummary
from rewinddb.backup.vaults.format.row_filter import RowFilter, hashed_rows_of, payload_test, rows_of
from rewinddb.model.log.clock_steps import SkewedRange
from rewinddb.model.log.effect import decode_stored, has_row_effects
from rewinddb.model.log.effect_types import AlterTable, CreateTable, DeleteSystem, PutSystem, RenameDatabase, named
from rewinddb.model.log.origin import is_catalog_mark, origin_of
from rewinddb.model.tags import Tags

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.query_columns import Column, QueryColumns

logger = logging.getLogger("rewinddb.backup")

BATCH_RECORDS: Final = 500_000  # decoded at a time, in about 150 bytes each
MAX_RUN_RECORDS: Final = 2_000_000  # more than the largest segment has
MIN_LOG_BYTES: Final = 512 << 10  # less is read faster than NumPy is imported
MIN_RECORDS: Final = 32  # between two entries that are read; fewer are cheaper as entries too
PROGRESS_ENTRIES: Final = 1000


class _Run(NamedTuple):
    filter: KeyFilter
    summary: QuerySummary
    file: Sequence[QuerySummary]


class SummaryReader(Struct, frozen=True, kw_only=True):
    """Yields the entries that are needed, and passes the records between them to `on_records`.

    All comes in log order, except that an entry of system documents may precede earlier records of other shapes.

    Attributes:
        only: the runs whose row writes matter at all.
        needs: marks the records whose entries are needed.
        keys: the entries that write these keys are needed too, in the tables that `has_table` accepts.
        users: if given, the records of other users may be left out.
        needs_all_times: those records may only lack their texts.
        tags: if given, only the entries that may have all of these are needed, and there are no records.
        progress: receives the log index that has been reached.
    """

    log: Log
    corrections: Sequence[SkewedRange]
    only: Callable[[KeyFilter], bool]
    progress: Callable[[int], None]
    on_records: Callable[[QueryColumns], None] | None = None
    needs: Callable[[QueryColumns], Column] | None = None
    keys: Collection[bytes] = ()
    has_table: Callable[[int], bool] = lambda table_id: True
    users: Collection[str] | None = None
    needs_all_times: bool = False
    tags: Tags | None = None

    def read(self, first: int, last: int) -> Iterator[LogEntry]:
        """Raises the errors of `Log.read`."""
        if self.tags:
            yield from self._tagged_entries(first, last, self.tags)
            return
        for runs in self._batches(first, last):
            low, high = max(first, runs[0].filter.first_index), min(last, runs[-1].filter.last_index)
            if low <= high and (columns := self._decode(runs)) is not None:
                yield from self._entries(first, low - 1, self.only)
                yield from self._read_batch([run.filter for run in runs], columns.between(low, high), low, high)
                self.progress(high)
                first = high + 1
        yield from self._entries(first, last, self.only)

    def _tagged_entries(self, first: int, last: int, tags: Tags) -> Iterator[LogEntry]:
        hashes = list(starmap(tag_hash, tags.items()))
        words = [msgpack.encode(name) + msgpack.encode(value) for name, value in tags.items()]

        def needs(run: KeyFilter) -> bool:
            return self.only(run) and (run.has_tags is None or all(map(run.count, hashes)))

        for entry in self._entries(first, last, needs):
            is_needed = entry.log_index == last or all(map(entry.payload.__contains__, words))
            if is_needed or not (entry.payload and has_row_effects(entry.payload)):
                yield entry

    def _entries(self, first: int, last: int, needs: Callable[[KeyFilter], bool]) -> Iterator[LogEntry]:
        for entry in self.log.read(first, last, only=RowFilter(needs, with_origins=True)) if first <= last else ():
            if entry.log_index >= first + PROGRESS_ENTRIES:
                self.progress(first := entry.log_index)
            yield entry

    def _batches(self, first: int, last: int) -> Iterator[list[_Run]]:
        """Yields consecutive runs that have summaries. One that extends beyond `last` is left to be read."""
        batch: list[_Run] = []
        size = 0
        for filters in self.log.summaries(first, last):
            file = [one.queries for one in filters if one.queries]
            for one, summary in zip(filters, file, strict=True):
                if batch and (size >= BATCH_RECORDS or one.first_index != batch[-1].filter.last_index + 1):
                    yield batch
                    batch, size = [], 0
                is_usable = 0 < summary.count <= MAX_RUN_RECORDS and not one.origin_entries()
                if is_usable and first <= one.last_index <= last and (batch or self.only(one)):
                    batch.append(_Run(one, summary, file))
                    size += summary.count + len(one.hashes) // 100 + len(summary.packed_texts or b"") // 10
        if batch:
            yield batch

    def _decode(self, runs: Sequence[_Run]) -> QueryColumns | None:
        if sum(run.filter.size for run in runs if self.only(run.filter)) < MIN_LOG_BYTES:
            return None
        from rewinddb.backup.recovery.reading.query_columns import decode_summaries

        files = {id(run.file): run.file for run in runs}.values()
        users = {user for file in files for summary in file for user, _ in summary.clients}
        with_queries = self.users is None or self.needs_all_times or not users.isdisjoint(self.users)
        parts = [(run.filter.first_index, run.summary, run.file) for run in runs]
        try:
            return decode_summaries(parts, self.corrections, with_queries=with_queries, users=self.users)
        except MALFORMED as error:
            logger.warning("the query summaries from entry %d are invalid: %r", runs[0].filter.first_index, error)
            return None

    def _read_batch(
        self, runs: Sequence[KeyFilter], columns: QueryColumns, first: int, last: int
    ) -> Iterator[LogEntry]:
        is_needed = columns.pattern == UNSUMMARIZED
        if self.needs is not None:
            is_needed |= self.needs(columns)
        needed = set(columns.log_index[is_needed].tolist())
        outline = [entry for run in runs for entry in run.outline if entry.payload and entry.log_index >= first]
        entries = self._needed_entries(runs, outline, columns, is_needed, first)
        without_rows = set(columns.log_index[columns.pattern == NO_ROWS_PATTERN].tolist()) - needed
        queries = columns[columns.is_query]
        texts, reached = columns.names.text_numbers, 0
        for entry in entries:
            reached = entry.log_index
            if reached not in without_rows or not _is_independent(entry, texts):
                self._pass_on(queries, first, reached - 1)
                first = reached + 1
            yield entry
        self._pass_on(queries, first, last)
        low = int(columns.log_index[0]) if len(columns) else last
        yield from (end for end in runs[-1].outline if end.log_index >= max(reached + 1, low))  # its index and time

    def _pass_on(self, queries: QueryColumns, first: int, last: int) -> None:
        if self.on_records is not None and first <= last and len(some := queries.between(first, last)):
            self.on_records(some)

    def _needed_entries(
        self, runs: Sequence[KeyFilter], outline: list[LogEntry], columns: QueryColumns, is_needed: Column, first: int
    ) -> Iterator[LogEntry]:
        """Yields the outline, and the entries that are marked or may write a requested or erased key."""
        tables = {table_id for run in runs for table_id in run.tables}
        erased = {table_id: self.log.erased_hashes(table_id, first) for table_id in tables}
        if unknown := {table_id for table_id, hashes in erased.items() if hashes is None}:
            is_needed = is_needed | (columns.by_pattern(lambda pattern: pattern.rows(unknown.__contains__)) > 0)
        by_key = [hashed_rows_of([table_id], hashes) for table_id, hashes in erased.items() if hashes]
        has_key = payload_test(self.keys, with_erased=bool(by_key))
        if self.keys:
            by_key.append(rows_of({*filter(self.has_table, tables), *_renamed(outline, tables)}, self.keys))
        marked: list[int] = columns.log_index[is_needed & (columns.pattern != NO_ROWS_PATTERN)].tolist()
        if not marked and not by_key:
            yield from outline
            return

        def has_needed(run: KeyFilter) -> bool:
            is_marked = bisect_left(marked, run.first_index) < bisect_left(marked, run.last_index + 1)
            return (is_marked or any(one.needs(run) for one in by_key)) and self.only(run)

        low, high = (first, runs[-1].last_index) if by_key else (marked[0], marked[-1])
        kept, kept_until = {*marked, *(entry.log_index for entry in outline)}, 0
        yield from (entry for entry in outline if entry.log_index < low)
        for entry in self._entries(low, high, has_needed):
            if entry.log_index in kept or has_key(entry.payload):
                kept_until = entry.log_index + (MIN_RECORDS if self.on_records else 0)
            if entry.payload and entry.log_index <= kept_until:
                yield entry
        yield from (entry for entry in outline if entry.log_index > high)


def _is_independent(entry: LogEntry, texts: Collection[str]) -> bool:
    """Whether an entry changes only system documents, and in a query with none of these texts."""
    return all(
        origin_of(effect).text not in texts
        if is_catalog_mark(effect)
        else isinstance(named(effect), PutSystem | DeleteSystem)
        for effect in decode_stored(entry.payload).effects
    )


def _renamed(entries: Iterable[LogEntry], table_ids: Collection[int]) -> Iterator[int]:
    """Yields the tables to which the entries may give a name."""
    for effect in (named(one) for entry in entries for one in decode_stored(entry.payload).effects):
        if isinstance(effect, CreateTable | AlterTable):
            yield effect.table_id
        elif isinstance(effect, RenameDatabase):
            yield from table_ids
