"""Reads for a restore in place only the rows that were written since its target, as they were there.

In its chunks, a row is its text at the target, or ABSENT, or MOVED.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_versions import RowVersions, TableFamily, VersionReader
from rewinddb.backup.recovery.reading.row_writes import row_writes
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.rebuild import check_rows
from rewinddb.backup.recovery.restore.row_chunks import RowChunk, pack_chunks
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.row_conditions import Owners, Ownership, RowMatcher

ABSENT: Final = b"-"
MOVED: Final = b"?"  # it has belonged to another customer since
CHUNK_ROWS: Final = 500
CHUNK_BYTES: Final = 1 << 20
WRITES_PER_ROW: Final = 10  # of the limit; with more, as to a few counters, a copy is cheaper than reading them


def has_few_changes(span: HistorySpan, table_ids: Collection[int], first_index: int, max_rows: int) -> bool:
    """Whether the span has all writes from an entry on, and they affect at most `max_rows` rows of these tables."""
    if first_index > span.last_index or not table_ids:
        return True
    if span.log.ranges.gaps(first_index, span.last_index):
        return False
    rows: set[tuple[int, bytes]] = set()
    entries = span.log.read(first_index, span.last_index, only=rows_of(table_ids))
    with rejecting_malformed_effects(), closing(entries):
        for count, write in enumerate(row_writes(entries, frozenset(table_ids))):
            rows.add((write.table_id, write.key))
            if len(rows) > max_rows or count > WRITES_PER_ROW * max_rows:
                return False
    return True


def changed_chunks(
    span: HistorySpan,
    tables: Mapping[int, PastTable],
    present_ids: Mapping[int, int],
    entries: range,
    matchers: Mapping[int, RowMatcher] | None,
    scratch: Path,
    progress: Progress,
) -> Iterator[RowChunk]:
    """Yields the rows that differ before and after the `entries`, or those of them that `matchers` select.

    The mappings are by the tables' IDs at the target, which the chunks have too. For a restore that resumes, the span
    goes on after the `entries`.
    """
    last_index = entries.stop - 1
    # A table that has replaced another takes over within the entries, so that it does not count as a later write.
    families = {one: TableFamily.of(one, present_ids[one], last_index - 1) for one in tables}

    def rows() -> Iterator[tuple[int, bytes, bytes]]:
        for row in VersionReader(span, families, entries.start, scratch=scratch, progress=progress):
            if (stored := _restored(row, None if matchers is None else matchers[row.family], last_index)) is not None:
                if stored not in (ABSENT, MOVED):
                    table = tables[row.family]
                    check_rows(table.name, table.definition.primary_key, (row.key,), (stored,))
                yield row.family, row.key, stored

    for table_id, of_table in groupby(rows(), itemgetter(0)):
        yield from pack_chunks(table_id, (row[1:] for row in of_table), CHUNK_BYTES, CHUNK_ROWS, compresses=False)


def _restored(row: RowVersions, matcher: RowMatcher | None, last_index: int) -> bytes | None:
    """Returns None for a row that is not selected, does not differ, or has been restored after `last_index`."""
    if matcher is None:
        return None if row.last() == row.before else row.before or ABSENT
    owners, last = Owners(matcher), row.before
    owners.add(last)
    for write in row.writes:
        if write.log_index <= last_index:
            owners.add(last := write.row)
        elif write.row == row.before:  # an earlier attempt has written it, so what follows is the application's
            return None
    if last == row.before or not (ownership := owners.ownership):
        return None
    return MOVED if ownership is Ownership.MOVED else row.before or ABSENT
