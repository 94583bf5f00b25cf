"""Schedules the row-by-row comparisons that the field `compare` of a source requests, and stores their results.

Requests and results are in the log, so a new leader continues with the remaining tables.
"""

from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Final

from rewinddb.migration.replication.documents import (
    COMPARISONS,
    SOURCES,
    ComparisonDocument,
    ComparisonRequest,
    DifferingKey,
    SourceDocument,
    replicas,
)
from rewinddb.migration.replication.replicated_table import ComparisonResult, ReplicatedTable
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.migration.replication.status import LastComparison
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.selection import Selection
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp

ALL: Final = "*"
MAX_STORED_KEYS: Final = 100


def comparison_request(names: Collection[str], now_ms: int) -> ComparisonRequest | None:
    """Validates the field `compare`. Raises BadSetting."""
    _selection(names)
    return ComparisonRequest(names=list(names), asked_ms=now_ms) if names else None


def _selection(names: Collection[str]) -> Selection:
    return Selection.parse(() if ALL in names else names)


class ComparisonScheduler:
    def __init__(self, documents: SystemDocuments) -> None:
        self._documents = documents
        self._writing = document_update_task("recording a comparison")

    def tick(self, source: SourceDocument, replicator: Replicator) -> None:
        """Call once per second while the source is replicated."""
        if self._writing.is_running:
            return
        results: dict[int | None, ComparisonResult] = {}
        for table in replicator.tables.values():
            if table.compared is not None:
                results[table.table_id], table.compared = table.compared, None
        request = source.compare
        if results:
            self._writing.start(self._documents.change, partial(_store_results, results))
        elif request is None or not replicator.is_connected:
            if any(table.comparison is not None for table in replicator.tables.values()):
                replicator.compare([])
        elif pending := [key for key, table in replicator.tables.items() if self._is_pending(request, table)]:
            replicator.compare(pending)
        else:
            self._writing.start(
                self._documents.update,
                SOURCES,
                source.id,
                lambda stored: replace(stored, compare=None) if stored.compare == request else stored,
            )

    def _is_pending(self, request: ComparisonRequest, table: ReplicatedTable) -> bool:
        database, _, name = table.name.partition(".")
        if table.table_id is None or not _selection(request.names).holds(database, name):
            return False
        last = self._documents.get(COMPARISONS, str(table.table_id))
        return last is None or last.at_ms < request.asked_ms

    def last(self, table: ReplicatedTable) -> LastComparison | None:
        last = self._documents.get(COMPARISONS, str(table.table_id))
        if last is None:
            return None
        time = Timestamp.at(last.at_ms)
        return LastComparison(
            time=time, rows=last.rows, different=last.different, keys=last.keys, is_whole=last.is_whole
        )


def _store_results(results: Mapping[int | None, ComparisonResult], catalog: Catalog) -> Iterator[Effect]:
    for table in replicas(catalog).values():
        if (result := results.get(table.table_id)) is not None:
            keys = [
                DifferingKey(
                    key=key_from_bytes(key),
                    difference="only here" if source is None else "missing here" if local is None else "changed",
                )
                for key, (source, local) in sorted(result.different.items())[:MAX_STORED_KEYS]
            ]
            document = ComparisonDocument(
                at_ms=result.at_ms,
                rows=result.rows,
                different=len(result.different),
                keys=keys,
                is_whole=result.is_whole,
            )
            yield COMPARISONS.put(catalog, str(table.table_id), document)
