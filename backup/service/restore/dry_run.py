"""Counts what a restore would insert, change and delete in the live data, for a dry run.

A row that is the same now as at the recovery target is not counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rewinddb.backup.service.restore.request import TableToRestore
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import TableName
from rewinddb.reql.env import RowReader

Row = dict[str, Any]


def preview_tables(data: RowReader, target: TableToRestore, differences: Sequence[Row]) -> Row:
    """Previews the restore of one table. `differences` is the diff from the recovery target to now, by table."""
    source = TableName(target.source["db"], target.source["table"])
    found = next((table for table in differences if table["before"] == str(source)), None)
    counts = found or {"inserted": 0, "changed": 0, "deleted": 0}
    current = data.catalog.tables_by_uuid.get(target.source["uuid"])
    then = (
        counts["deleted"] if current is None else data.count(current.table_id) - counts["inserted"] + counts["deleted"]
    )
    existing = _table(data.catalog, target.name)
    row = {"table": str(target.name), "from": str(source), "rows": then}
    if existing is None:
        return {**row, "inserted": then, "changed": 0, "deleted": 0}
    if existing is current:
        return {**row, "inserted": counts["deleted"], "changed": counts["changed"], "deleted": counts["inserted"]}
    return {**row, "inserted": then, "changed": 0, "deleted": data.count(existing.table_id)}


def preview_documents(data: RowReader, target: TableToRestore, documents: Sequence[Row]) -> Row:
    """Previews the restore of single documents. Those that did not exist at the recovery target are left alone."""
    table = _table(data.catalog, target.name)
    counts = {"inserted": 0, "changed": 0, "deleted": 0}
    known = [document for document in documents if document["row"] is not None]
    for document in known:
        now = None if table is None else data.get(table.table_id, primary_key_bytes(document["key"]))
        if now is None:
            counts["inserted"] += 1
        elif now != document["row"].encode():
            counts["changed"] += 1
    source = TableName(target.source["db"], target.source["table"])
    return {"table": str(target.name), "from": str(source), "rows": len(known), **counts}


def _table(catalog: Catalog, name: TableName) -> Table | None:
    database = catalog.databases.get(name.database)
    return None if database is None else database.tables.get(str(name.table))
