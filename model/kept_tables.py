"""Kept tables: dropped tables whose rows and index entries stay in storage, so that an undrop copies nothing.

    CreateTable ──► live ──KeepTable──► kept ──ReleaseTable──► gone
                     ▲                   │
                     └───ReviveTable─────┘

A kept table is not in `Catalog.tables`, so no query sees it. Code that copies or checks a whole state must use
`Catalog.stored_tables`: a later entry may revive the table, and no entry repeats its rows. For the same reason, a table
ID can be live, dropped and live again. `backup/service/kept_tables` decides what is kept, and for how long.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from rewinddb.model.catalog import Catalog, KeptTable, Table
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase, DropDatabase, ReleaseTable, ReviveTable
from rewinddb.model.scratch_databases import SCRATCH_UUID


def release_effects(catalog: Catalog, table_ids: Iterable[int] | None = None) -> list[Effect]:
    """Releases the kept tables among `table_ids`, or all of them."""
    return list(map(ReleaseTable, sorted(catalog.kept if table_ids is None else catalog.kept.keys() & table_ids)))


def in_scratch_database(kept: KeptTable, database: str, options: dict[str, Any]) -> Table:
    """Returns a kept table as it is revived: with its indexes, without its write hook, and named by its UUID."""
    return replace(kept.table, database=database, name=kept.table.uuid, options=options, write_hook=None)


def revive_effect(table: Table) -> Effect:
    return ReviveTable(table.table_id, table.uuid, table.database, table.name, table.primary_key, table.options)


def reaching_kept_tables(catalog: Catalog, effects: list[Effect]) -> list[Effect]:
    """Extends row effects so that they also apply to kept tables, which the state machine otherwise skips.

    This is only for a copy of the rows, such as a loaded backup from which erased rows must be removed.
    """
    kept = catalog.kept.values()
    if not kept:
        return effects
    revivals = [revive_effect(in_scratch_database(one, SCRATCH_UUID, {})) for one in kept]
    drops = [one.keep_effect() for one in kept]
    return [CreateDatabase(SCRATCH_UUID, SCRATCH_UUID), *revivals, *effects, *drops, DropDatabase(SCRATCH_UUID)]
