"""Which tables an erasure applies to."""

from __future__ import annotations

import pytest

from rewinddb.backup.service.erasure.related_tables import (
    Copy,
    TableGraph,
    replaced_uuids,
    tables_named,
    tables_with_uuids,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import TableName
from rewinddb.reql.historical_permissions import successor_effect


class Tables:
    """A catalog with one database, and the graph of its history."""

    def __init__(self) -> None:
        self.catalog, self.graph, self.log_index = Catalog(), TableGraph(), 0
        self.apply((Kind.CREATE_DATABASE, "d", "db"))

    def apply(self, *effects: Effect) -> None:
        self.log_index += 1
        for effect in effects:
            self.catalog.apply(effect)
        self.graph.add_catalog(self.catalog, self.log_index)

    def create(self, table_id: int, name: str, uuid: str = "", primary_key: str = "id") -> None:
        self.apply((Kind.CREATE_TABLE, table_id, uuid or f"u{table_id}", "d", name, primary_key, {}))

    def drop(self, table_id: int) -> None:
        self.apply((Kind.DROP_TABLE, table_id))

    def rename(self, table_id: int, name: str) -> None:
        self.apply((Kind.ALTER_TABLE, table_id, {"name": name}))

    def replace(self, old_id: int, new_id: int) -> None:
        name = self.catalog.tables[old_id].name
        self.drop(old_id)
        self.create(new_id, name)
        self.apply(successor_effect(self.catalog, f"u{old_id}", f"u{new_id}"))

    def related(self, name: str) -> list[list[int]]:
        """The IDs of the own tables, the copies and the namesakes."""
        found = tables_named(self.graph, self.catalog, TableName("db", name), {b"erased"}.__contains__)
        return [sorted(table.table_id for table in tables) for tables in found]

    def in_branch(self, name: str, *uuids: str) -> list[int]:
        found = tables_with_uuids(self.graph, self.catalog, TableName("db", name), uuids, bool)
        return [table.table_id for table in found.own + found.copies]


@pytest.fixture
def tables() -> Tables:
    tables = Tables()
    tables.create(1, "t")
    return tables


def test_table_is_followed_through_restores_and_renames(tables: Tables) -> None:
    tables.replace(1, 2)
    tables.drop(2)
    tables.create(3, "t", uuid="u2")  # undrop
    tables.rename(3, "u")
    assert tables.related("u") == [[1, 2, 3], [], []]
    with pytest.raises(BadSetting, match=r"renamed to db\.u"):
        tables.related("t")
    tables.create(4, "t")
    assert tables.related("t") == [[4], [], [3]]
    tables.drop(3)
    assert tables.related("t") == [[4], [], [3]]


def test_dropped_tables_of_the_name_count_if_primary_key_is_the_same(tables: Tables) -> None:
    tables.drop(1)
    assert tables.related("t") == [[1], [], []]
    tables.create(2, "t", primary_key="mail")
    tables.drop(2)
    tables.create(3, "t")
    assert tables.related("t") == [[1, 3], [], [2]]


def test_copies_count_forwards_only(tables: Tables) -> None:
    tables.create(2, "copy")
    tables.replace(2, 3)  # with the rows of `t`
    tables.replace(3, 4)
    for table_id in (5, 6, 7):
        tables.create(table_id, f"t{table_id}")
    tables.graph.copies |= {Copy(1, 3), Copy(4, 5), Copy(1, 6, (b"erased",)), Copy(1, 7, (b"other",))}
    assert tables.related("t") == [[1], [3, 4, 5, 6], []]
    assert tables.related("t5") == [[5], [], []]


def test_branch_matches_tables_by_uuid(tables: Tables) -> None:
    tables.replace(1, 2)
    tables.create(3, "other")
    assert tables.in_branch("t", "u1", "the server's table 3") == [1, 2]


def test_branch_matches_by_name_only_tables_that_it_gave_the_name(tables: Tables) -> None:
    assert tables.in_branch("t", "a later table of the server") == []
    tables.drop(1)
    tables.create(2, "t", primary_key="mail")
    assert tables.in_branch("t", "u1") == [1]
    tables.drop(2)
    tables.create(3, "new")
    tables.rename(3, "t")
    assert tables.in_branch("t", "u1") == [1, 3]


def test_replaced_tables_are_known_without_their_history(tables: Tables) -> None:
    tables.create(2, "other")
    for old_id, new_id in ((1, 3), (3, 4), (2, 5)):
        tables.replace(old_id, new_id)
    assert replaced_uuids(tables.catalog, [tables.graph.tables[4]]) == ("u1", "u3")
