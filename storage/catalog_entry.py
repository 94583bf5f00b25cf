"""Prepares the engine write for an entry with many catalog effects, such as the last one of a large restore.

Invariant: it works on a fork of the catalog, so it may take many time slices, during which nobody sees a change.

`Machine` applies such an entry in three phases. It runs `CatalogEntry.steps` over many time slices. In a single slice,
it then writes `changes` and updates its own catalog. Over further slices, it reports the effects to listeners.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from itertools import groupby
from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.log.effect import Effect, Kind
from rewinddb.model.log.effect_types import DropIndex, RawEffect, SystemEffect
from rewinddb.storage.catalog_documents import is_obsolete, save_changed, sindex_key, table_key
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, omitted_key, ready_key, sindex_prefix, table_prefix

MIN_RUN_IDS: Final = 8  # fewer tables and indexes with adjacent IDs are deleted one by one
# All key spaces that are ordered by the ID of a table or an index. Both kinds share one sequence of IDs.
_KEYS_BY_ID: Final[tuple[Callable[[int], bytes], ...]] = (
    table_prefix, sindex_prefix, count_key, ready_key, omitted_key, table_key, lambda table_id: sindex_key(table_id, 0),
)  # fmt: skip
_DROPS: Final = frozenset((Kind.DROP_TABLE, Kind.DROP_DATABASE, Kind.RELEASE_TABLE))


def dropped_tables(catalog: Catalog, effect: RawEffect) -> Sequence[Table]:
    """The tables whose rows an effect deletes. It must not be obsolete."""
    if effect[0] not in _DROPS:
        return ()
    if effect[0] == Kind.DROP_TABLE:
        return (catalog.tables[effect[1]],)
    if effect[0] == Kind.RELEASE_TABLE:
        return (catalog.kept[effect[1]].table,)
    return list(catalog.databases_by_uuid[effect[1]].tables.values())


def delete_table(changes: WriteSet, table_id: int) -> None:
    """Stages the deletion of a table, without its indexes. `changes` must have none of its rows."""
    changes.ranges.append((table_prefix(table_id), table_prefix(table_id + 1)))
    changes.delete(table_key(table_id))
    changes.delete(count_key(table_id))


def delete_index(changes: WriteSet, table_id: int, index_id: int) -> None:
    """Stages the deletion of an index. `changes` must have none of its entries."""
    changes.ranges.append((sindex_prefix(index_id), sindex_prefix(index_id + 1)))
    for key in (ready_key(index_id), omitted_key(index_id), sindex_key(table_id, index_id)):
        changes.delete(key)


class CatalogEntry:
    """One such entry. `before` is called with each effect before `catalog` has it.

    Attributes:
        steps: Exhausting it completes `changes` and the next three attributes.
        ddl_effects: The effects on databases, tables and indexes that are not obsolete.
        document_effect_count: The number of effects on system documents, whose results are copied from the fork.
        unreported: Both kinds, for listeners. The first change of each system collection leads, since services
            such as the protection of replicated tables must learn of it at once.
        retired: The state of dropped tables, which is freed in steps, since compiled indexes have many objects.
    """

    def __init__(
        self, log_index: int, effects: Sequence[RawEffect], catalog: Catalog, before: Callable[[Effect], object]
    ) -> None:
        self.log_index = log_index
        self.catalog = catalog.fork()
        self.changes = WriteSet()
        self.ddl_effects: list[RawEffect] = []
        self.document_effect_count = 0
        self.unreported: deque[Effect] = deque()
        self.retired: list[object] = []
        self.steps = self._prepare(effects, before)

    def _prepare(self, effects: Sequence[RawEffect], before: Callable[[Effect], object]) -> Iterator[None]:
        """Yields wherever the time slice may end, as do the methods below."""
        catalog = self.catalog
        dropped: list[Table] = []
        changed_collections: set[str] = set()
        for effect in effects:
            yield
            before(effect)
            if is_obsolete(catalog, effect):
                continue
            dropped += dropped_tables(catalog, effect)
            if index := DropIndex.of(effect):
                delete_index(self.changes, index.table_id, index.index_id)
            catalog.apply(effect)
            save_changed(self.changes, catalog, effect)
            if document := SystemEffect.of(effect):
                self.document_effect_count += 1
            else:
                self.ddl_effects.append(effect)
            if document and document.collection not in changed_collections:
                changed_collections.add(document.collection)
                self.unreported.appendleft(effect)
            else:
                self.unreported.append(effect)
        if dropped:
            deleted_ids = yield from self._delete_runs(dropped)
            yield from self._delete_rest(dropped, deleted_ids)

    def _delete_runs(self, tables: Sequence[Table]) -> Generator[None, None, set[int]]:
        """Deletes each run of dropped IDs that no remaining ID interrupts, and returns the IDs in these runs.

        A run takes one range per key space. A range tombstone for each table would slow down this write and all reads.
        """
        dropped_ids = {table.table_id for table in tables}
        dropped_ids |= {index.index_id for table in tables for index in table.indexes.values()}
        kept_ids = [index.index_id for kept in self.catalog.kept.values() for index in kept.table.indexes.values()]
        all_ids = sorted(dropped_ids.union(self.catalog.tables, self.catalog.index_tables, self.catalog.kept, kept_ids))
        deleted_ids: set[int] = set()
        for is_dropped, group in groupby(all_ids, dropped_ids.__contains__):
            if is_dropped and len(run := list(group)) >= MIN_RUN_IDS:
                self.changes.ranges += [(key_of(run[0]), key_of(run[-1] + 1)) for key_of in _KEYS_BY_ID]
                deleted_ids.update(run)
            yield
        return deleted_ids

    def _delete_rest(self, tables: Sequence[Table], deleted_ids: set[int]) -> Iterator[None]:
        """Deletes what lies outside the runs. Within them, withdraws the definitions that this entry has staged."""
        changes = self.changes
        for table in tables:
            yield
            table_id = table.table_id
            for index in table.indexes.values():
                if table_id in deleted_ids and index.index_id in deleted_ids:  # its definition's key has both
                    changes.rows.pop(sindex_key(table_id, index.index_id), None)
                else:
                    delete_index(changes, table_id, index.index_id)
            if table_id in deleted_ids:
                changes.rows.pop(table_key(table_id), None)
            else:
                delete_table(changes, table_id)
