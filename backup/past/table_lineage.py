"""Tracks which tables in the log are, for a user, the same table: a restore in place gives it a new table ID."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rewinddb.backup.vaults.timeline import Step
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.scratch import is_scratch


class Family(NamedTuple):
    """Tables that became the same present table. restores: (log index, table ID) at which one of them took over."""

    table_ids: frozenset[int]
    restores: tuple[tuple[int, int], ...] = ()


class TableLineage:
    """The tables that a walk through the log has seen."""

    def __init__(self) -> None:
        self._tables: dict[int, tuple[str, str]] = {}  # table ID -> (UUID, primary key)
        self._restores: list[tuple[int, int]] = []

    def note_tables(self, catalog: Catalog) -> None:
        """Notes the tables of a catalog, except those that are still being restored."""
        for table_id in catalog.tables:
            self._note(table_id, catalog)

    def note_entry(self, step: Step, catalog: Catalog) -> None:
        """catalog: as it is after the entry."""
        for effect in step.catalog_effects:
            is_new = effect[0] in (Kind.CREATE_TABLE, Kind.ALTER_TABLE) and self._note(effect[1], catalog)
            if is_new and effect[0] == Kind.ALTER_TABLE:
                self._restores.append((step.log_index, effect[1]))

    def families(self, table_ids: Iterable[int], successors: Mapping[str, int]) -> dict[int, Family]:
        """The families of these tables, each under the lowest of their IDs. successors: UUID -> present table ID."""
        members: dict[tuple[int, str], set[int]] = {}
        for table_id, (uuid, primary_key) in self._tables.items():
            if uuid in successors:
                members.setdefault((successors[uuid], primary_key), set()).add(table_id)
        family_of = {table_id: family for family in members.values() for table_id in family}
        found: dict[int, Family] = {}
        assigned: set[int] = set()
        for table_id in sorted(table_ids):
            if table_id not in assigned:
                family = frozenset(family_of.get(table_id, (table_id,)))
                found[table_id] = Family(family, tuple(one for one in self._restores if one[1] in family))
                assigned |= family
        return found

    def _note(self, table_id: int, catalog: Catalog) -> bool:
        """Returns whether the table is visible for the first time."""
        table = catalog.tables.get(table_id)
        if table is None or table_id in self._tables or is_scratch(catalog.databases_by_uuid[table.database]):
            return False
        self._tables[table_id] = (table.uuid, table.primary_key)
        return True
