"""The document in which the log keeps the state of reverse replication.

It is written after the changes that it covers, so the next leader may repeat some changes but never skips one.
"""

from __future__ import annotations

from collections.abc import Mapping

from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.replication.ownership import OWNERSHIP, REVERSE_STATE, Row
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.server.jobs.documents import put_effect


def begin_reverse_replication(
    catalog: Catalog, source_ids: Mapping[int, str], source: Inventory, salts: Mapping[str, str], index: int
) -> Effect:
    """The effect that starts it after a log entry; `backup.cut_over.replay` describes the fields.

    source_ids: the tables' IDs at the source, by their numbers here. salts: of the users' passwords here.
    """
    here = catalog.databases
    document: Row = {
        "index": index,
        "databases": {here[name].uuid: key for name, key in source.databases.items() if name in here},
        "tables": {str(number): key for number, key in source_ids.items()},
        "indexes": {
            str(index.index_id): name for number in source_ids for name, index in catalog.tables[number].indexes.items()
        },
        "hooks": {table.id: table.write_hook for table in source.tables.values()},
        "shapes": {table.id: [table.shards, table.replicas] for table in source.tables.values()},
        "passwords": dict(salts),
        "servers": dict.fromkeys(source.servers, True),
        "problems": {},
    }
    return put_effect(OWNERSHIP, REVERSE_STATE, document)
