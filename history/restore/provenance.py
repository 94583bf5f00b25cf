"""Records where restored rows come from (`model/provenance`), for the entry that makes them visible."""

from collections.abc import Iterable

from rewinddb.history.restore.request import RestoreJob, TableToRestore, find_table
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.log.effect import Effect
from rewinddb.model.provenance import Source, copy_effect
from rewinddb.reql.context.historical_permissions import latest_successor


def restored_table_effect(
    catalog: Catalog, job: RestoreJob, target: TableToRestore, table: Table, applied_index: int
) -> Effect:
    """`table` is the restored one, in its scratch database."""
    source = Source.of(target.source.table_id, target.source.uuid, job.log_index or 0, applied_index)
    successor = latest_successor(catalog, table.uuid)
    is_fork = successor != table.uuid and successor in catalog.tables_by_uuid
    return copy_effect(catalog, table, [source], find_table(catalog, target.name), is_fork)


def restored_rows_effects(
    catalog: Catalog, job: RestoreJob, target: TableToRestore, table: Table, applied_index: int, keys: Iterable[bytes]
) -> list[Effect]:
    """The caller must hold the catalog lock until the entry is applied."""
    if (target.source.table_id, target.source.uuid) == (table.table_id, table.uuid):
        return []
    source = Source.of(target.source.table_id, target.source.uuid, job.log_index or 0, applied_index, keys)
    return [copy_effect(catalog, table, [source])]
