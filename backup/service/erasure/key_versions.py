"""Counts the versions that some keys have in the history, in a worker, so that a mistyped key shows."""

from __future__ import annotations

from collections import Counter
from hashlib import blake2b
from itertools import chain

from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.server.jobs.pipe import SimplePipe


class CountVersions(
    SimpleHistoryRequest[list[tuple[int, bytes, int]]], tag="count_versions", frozen=True, kw_only=True
):
    """Returns (table ID, key, versions) where there are any. A deletion is no version, and erased ones are not seen."""

    table_ids: frozenset[int]
    keys: frozenset[bytes]


def count_versions(request: CountVersions, pipe: SimplePipe) -> list[tuple[int, bytes, int]]:
    history, scratch = request.source.open(), request.source.make_scratch()
    counts: Counter[tuple[int, bytes]] = Counter()
    last: dict[tuple[int, bytes], bytes | None] = {}
    partial = (one for one in history.backups if not one.is_whole_server)
    for span in (*history.spans(), *map(history.span_of, partial)):
        first = span.base.log_index + 1
        for row in VersionReader(
            span, request.table_ids, first, request.keys, keep=_hash, scratch=scratch, progress=pipe.step
        ):
            if span.base.is_whole_server or not counts[row[:2]]:
                for version in chain([row.before] if row.before else (), (write.row for write in row.writes)):
                    counts[row[:2]] += version not in (None, last.get(row[:2]))
                    last[row[:2]] = version
    return [(table_id, key, count) for (table_id, key), count in counts.items() if count]


def _hash(row: bytes) -> bytes:
    return blake2b(row, digest_size=16).digest()
