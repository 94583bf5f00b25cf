"""Tracks which tables in the log are, for a user, the same table: a restore in place changes its table ID."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from rewinddb.backup.recovery.reading.query_scan import ScannedEntry
from rewinddb.backup.recovery.reading.row_versions import TableFamily
from rewinddb.backup.recovery.reading.row_writes import InPlaceRestore
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect_types import AlterTable, CreateTable, PutSystem, ReviveTable, named
from rewinddb.model.scratch_databases import is_scratch

RESTORES: Final = "restores"


class TableReplacements:
    """Collects the tables and in-place restores seen while reading the log.

    `rewrites` has the restores of whole tables that wrote only rows, and left each table its ID.
    """

    def __init__(self) -> None:
        self.rewrites: list[InPlaceRestore] = []
        self._tables: dict[int, tuple[str, str]] = {}  # table ID -> (UUID, primary key)
        self._restores: list[InPlaceRestore] = []
        self._unfinished = 0  # position of the first restore whose job has not ended

    def add_tables(self, catalog: Catalog) -> None:
        """Records the tables of a catalog, except those that are still being restored."""
        for table_id in catalog.tables:
            self._add_table(table_id, catalog)

    def add_entry(self, entry: ScannedEntry, catalog: Catalog) -> None:
        """Processes an entry. `catalog` is the catalog after it."""
        for effect in entry.catalog_effects:
            change = named(effect)
            if isinstance(change, ReviveTable):
                self._tables.pop(change.table_id, None)  # so that its move into place counts, as that of a copy does
            elif isinstance(change, CreateTable | AlterTable):
                if self._add_table(change.table_id, catalog) and isinstance(change, AlterTable):
                    self._restores.append(InPlaceRestore(entry.log_index, change.table_id))
            elif isinstance(change, PutSystem) and change.collection == RESTORES and change.document.get("finished"):
                source_index = change.document.get("log_index") or 0  # restores run one at a time
                unfinished = self._restores[self._unfinished :]
                self._restores[self._unfinished :] = [one._replace(source_index=source_index) for one in unfinished]
                self._unfinished = len(self._restores)
                self._add_rewrite(change.document, entry.log_index, catalog)

    def families(self, table_ids: Iterable[int], successors: Mapping[str, int]) -> dict[int, TableFamily]:
        """Returns each table's family under its lowest ID in `table_ids`. `successors` maps UUIDs to current IDs."""
        members: dict[tuple[int, str], set[int]] = {}
        for table_id, (uuid, primary_key) in self._tables.items():
            if uuid in successors:
                members.setdefault((successors[uuid], primary_key), set()).add(table_id)
        family_of = {table_id: family for family in members.values() for table_id in family}
        found: dict[int, TableFamily] = {}
        assigned: set[int] = set()
        restores: dict[int, list[tuple[int, InPlaceRestore]]] = {}
        for at, restore in enumerate(self._restores):
            restores.setdefault(restore.table_id, []).append((at, restore))
        for table_id in sorted(table_ids):
            if table_id not in assigned:
                family = frozenset(family_of.get(table_id, (table_id,)))
                of_family = sorted(one for member in family for one in restores.get(member, ()))
                found[table_id] = TableFamily(family, tuple(restore for _, restore in of_family))
                assigned |= family
        return found

    def undisturbed(self, table_ids: Collection[int], successors: Mapping[str, int], first_index: int) -> set[int]:
        """Returns those of the tables whose history from an entry on is only their own row writes."""
        rewritten = {one.table_id for one in self.rewrites if one.log_index >= first_index}
        return {
            table_id
            for table_id, family in self.families(table_ids, successors).items()
            if family.table_ids.intersection(table_ids) == {table_id}
            and rewritten.isdisjoint(family.table_ids)
            and all(one.log_index < first_index for one in family.restores)
        }

    def _add_rewrite(self, job: Mapping[str, Any], log_index: int, catalog: Catalog) -> None:
        if job.get("rewritten") and not job.get("dry_run") and not job.get("where"):
            tables = (one for one in catalog.tables.values() if catalog.name_of(one) in job["restored"])
            self.rewrites += [InPlaceRestore(log_index, one.table_id, job["log_index"]) for one in tables]

    def _add_table(self, table_id: int, catalog: Catalog) -> bool:
        """Returns whether the table is visible for the first time."""
        table = catalog.tables.get(table_id)
        if table is None or table_id in self._tables or is_scratch(catalog.databases_by_uuid[table.database]):
            return False
        self._tables[table_id] = (table.uuid, table.primary_key)
        return True
