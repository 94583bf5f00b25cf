"""Keeps erased rows hidden when a history is read across a failover.

An erasure hides the versions of a row before its own log index, in tables that it names by ID. After a fork, indexes
and table IDs mean different things in a cluster and its successor. These functions translate the erasures of one
cluster for the history of the other.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Final

from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.row_filter import NO_ROWS
from rewinddb.backup.vaults.format.vault_contents import InheritedLog
from rewinddb.model.documents import replace
from rewinddb.model.erasure import Erasure
from rewinddb.model.errors import Corrupt, UnfitArchive
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import CreateTable

AFTER_ALL_ENTRIES: Final = 1 << 62


def inherited_erasures(parts: Iterable[InheritedLog]) -> Iterator[Erasure]:
    """Yields the predecessors' erasures. One after the fork hides all versions up to it, as it does on a standby."""
    for part in parts:
        for erasure in read_erasures(part.vault):
            yield replace(erasure, log_index=min(erasure.log_index, part.last_index + 1))


def hiding_all_versions(erasures: Collection[Erasure], states: Iterable[BaseState], log: Log) -> Iterator[Erasure]:
    """Converts a successor's erasures for the history of these base states and this log.

    After the fork, the two clusters give the same IDs to different tables, which must be left alone.
    """
    uuids = {table.table_id: table.uuid for state in states for table in state.tables}
    if any(table_id not in uuids for erasure in erasures for table_id, _ in erasure.tables):
        for first, last in log.ranges:
            with suppress(UnfitArchive, Corrupt):  # a table that stays unknown is treated as the erased one
                for entry in (entry for entry in log.read(first, last, only=NO_ROWS) if entry.payload):
                    created = CreateTable.among(decode_stored(entry.payload).effects)
                    uuids.update((table.table_id, table.uuid) for table in created)
    for erasure in erasures:
        tables = tuple((table_id, uuid) for table_id, uuid in erasure.tables if uuids.get(table_id, uuid) == uuid)
        yield replace(erasure, log_index=AFTER_ALL_ENTRIES, tables=tables)
