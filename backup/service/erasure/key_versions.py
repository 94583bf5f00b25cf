"""Counts the versions that some keys have in the history, in a worker, so that a mistyped key shows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain

from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.image_rows import ImageRows
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.query_scan import PROGRESS_EVERY
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.effect import payload_row_changes
from rewinddb.server.jobs.pipe import SimplePipe

Version = tuple[int, bytes, bytes | None]
"""(table ID, key, a hash of the row or None for a deletion)"""


class CountVersions(
    SimpleHistoryRequest[list[tuple[int, bytes, int]]], tag="count_versions", frozen=True, kw_only=True
):
    """Returns (table ID, key, versions) where there are any. A deletion is no version, and erased ones are not seen."""

    table_ids: frozenset[int]
    keys: frozenset[bytes]


def count_versions(request: CountVersions, pipe: SimplePipe) -> list[tuple[int, bytes, int]]:
    history = request.source.open()
    counts: Counter[tuple[int, bytes]] = Counter()
    last: dict[tuple[int, bytes], bytes | None] = {}
    for span in history.spans():
        for table_id, key, row in chain(_in_base(request, span.base, span.rows), _in_log(request, span, pipe)):
            counts[table_id, key] += row not in (None, last.get((table_id, key)))
            last[table_id, key] = row
    for image in (image for image in history.backups if not image.is_whole_server):
        for table_id, key, _ in _in_base(request, image, history.open_rows(image)):
            counts[table_id, key] = counts[table_id, key] or 1
    return [(table_id, key, count) for (table_id, key), count in counts.items() if count]


def _in_base(request: CountVersions, image: BaseState, rows: ImageRows) -> Iterator[Version]:
    for table in image.tables:
        if table.table_id in request.table_ids:
            yield from ((table.table_id, key, row) for key, row in rows.find(table, request.keys, _hash).items())


def _in_log(request: CountVersions, span: HistorySpan, pipe: SimplePipe) -> Iterator[Version]:
    table_ids, keys, first = request.table_ids, request.keys, span.base.log_index
    with rejecting_malformed_effects():
        for log_index, _, _, payload in span.entries(rows_of(table_ids, keys)):
            if log_index % PROGRESS_EVERY == 0:
                pipe.step("log", log_index - first, span.last_index - first)
            for table_id, key, row in payload_row_changes(payload, table_ids):
                if key in keys:
                    yield table_id, key, None if row is None else _hash(row)


def _hash(row: bytes) -> bytes:
    return blake2b(row, digest_size=16).digest()
