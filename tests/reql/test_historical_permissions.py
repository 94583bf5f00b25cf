"""Who may read the past: after each change of rights, for tables that are there, gone, renamed, replaced or back."""

from __future__ import annotations

from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.reql.historical_permissions import (
    DROPPED_GRANTS,
    MAX_EVICTABLE_RECORDS,
    HistoricalPermissions,
    HistoricalTable,
    is_denied,
    is_known,
    latest_successor,
    restored_scope,
    successor_record,
)
from rewinddb.reql.permissions import SYSTEM_DB_UUID
from rewinddb.server.data.views import ViewData
from rewinddb.server.system_tables.table import system_table_uuid
from tests.reql.conftest import SmallWorld

DB = r.db("test")
T = DB.table("t")
USERS = r.db("rethinkdb").table("users")
READ, DENY = {"read": True}, {"read": False}


class Town(SmallWorld):
    """A world with a table `t`, a user `ann`, and one moment of the past."""

    def __init__(self) -> None:
        super().__init__()
        self.make_table("t", [{"id": "old"}])
        self.run(USERS.insert({"id": "ann", "password": False}))
        self.moment: ViewData | None = None

    def past_data(self, env: Any, at: Any) -> ViewData:
        assert self.moment is not None
        return self.moment

    def ann_reads(self, query: Any = T, **optargs: Any) -> bool:
        self.user = "ann"
        try:
            self.run(query, **optargs)
        except ReqlPermissionError:
            return False
        finally:
            self.user = "admin"
        return True

    def replace(self) -> None:
        """As a restore does it: another table gets the name, and `ann`'s rights."""
        old = self.machine.catalog.databases["test"].tables["t"]
        self.make_table("restored", [{"id": "old"}])
        new = self.machine.catalog.databases["test"].tables["restored"]

        def change(catalog: Any, unused: Any) -> Any:
            document = catalog.documents("users")["ann"]
            granted = document.get("permissions", {}).get("tables", {})
            moved = {**document, "permissions": {"tables": {**granted, new.uuid: granted.get(old.uuid, {})}}}
            effects = [
                (int(Kind.DROP_TABLE), old.table_id),
                (int(Kind.ALTER_TABLE), new.table_id, {"name": "t"}),
                (int(Kind.PUT_SYSTEM), "users", "ann", moved),
                (int(Kind.PUT_SYSTEM), DROPPED_GRANTS, old.uuid, successor_record(catalog, new.uuid)),
            ]
            return effects, None

        self.data.change_catalog(change)


@pytest.fixture
def town() -> Town:
    return Town()


NOTHING: tuple[Any, ...] = ()
DROP, CREATE = DB.table_drop("t"), DB.table_create("t")
RENAME = T.config().update({"name": "u"})
ON_DB = DB.grant("ann", READ)
ANEW = [USERS.get("ann").delete(), USERS.insert({"id": "ann", "password": False})]


def on_table(scope: dict[str, Any], name: str = "t") -> Any:
    return DB.table(name).grant("ann", scope)


@pytest.mark.parametrize(
    ("before", "after", "may"),
    [
        (NOTHING, NOTHING, False),
        (NOTHING, [on_table(READ)], True),
        ([on_table(READ)], NOTHING, True),
        ([on_table(READ)], [on_table(DENY)], False),
        ([on_table(READ)], [on_table({"read": None})], False),
        ([ON_DB], [on_table(DENY)], False),
        # replaced in a restore: the rights on the new table are those on the old one
        ([on_table(READ)], ["replace"], True),
        ([on_table(READ)], ["replace", on_table(DENY)], False),
        ([on_table(READ)], ["replace", "replace", on_table(DENY)], False),
        ([on_table(READ)], ["replace", on_table(DENY), DROP], False),
        ([on_table(READ)], ["replace", on_table(DENY), DROP, CREATE, on_table(READ)], False),
        (NOTHING, ["replace", on_table(READ)], True),
        # dropped: nobody could see or take back what was granted on the table, so it does not count
        ([on_table(READ)], [DROP], False),
        ([ON_DB], [DROP], True),
        ([ON_DB], [DROP, DB.grant("ann", DENY)], False),
        ([ON_DB, on_table(DENY)], [DROP], False),
        ([r.grant("ann", READ)], [DROP, r.grant("ann", DENY)], False),
        # another table has the name
        ([on_table(READ)], [DROP, CREATE], False),
        ([on_table(READ)], [DROP, CREATE, on_table(READ)], True),
        ([ON_DB, on_table(DENY)], [DROP, CREATE, on_table(READ)], False),
        (NOTHING, [DROP, CREATE, on_table(READ)], False),
        ([ON_DB], [DROP, CREATE, on_table(DENY)], False),
        # the table has another name
        ([on_table(READ)], [RENAME], True),
        ([on_table(READ)], [RENAME, on_table(DENY, "u")], False),
        ([ON_DB], [RENAME, CREATE, on_table(DENY)], False),
        # the database is gone, or is another one
        ([ON_DB], [r.db_drop("test")], False),
        ([r.grant("ann", READ)], [r.db_drop("test")], True),
        ([r.grant("ann", READ), DB.grant("ann", DENY)], [r.db_drop("test")], False),
        ([r.grant("ann", READ), DB.grant("ann", DENY)], [r.db_drop("test"), r.db_create("test"), ON_DB], False),
        ([ON_DB], [r.db_drop("test"), r.db_create("test")], False),
        ([ON_DB], [r.db_drop("test"), r.db_create("test"), ON_DB], True),
        # another user of the same name
        ([ON_DB], ANEW, False),
        ([on_table(READ)], [DROP, *ANEW, CREATE, on_table(READ)], False),
        ([on_table(DENY)], [DROP, *ANEW, r.grant("ann", READ)], True),
    ],
)
def test_the_past_is_open_to_who_may_read_the_table_now(town: Town, before: Any, after: Any, may: bool) -> None:
    for query in before:
        town.run(query)
    town.moment = ViewData(town.machine.store.view())
    for query in after:
        town.replace() if isinstance(query, str) else town.run(query)
    assert town.ann_reads(at="then") is may
    assert town.ann_reads(T.get("old"), at="then") is may
    assert town.ann_reads(T.count(), at="then") is may


def test_what_is_not_of_the_past_needs_the_rights_of_now(town: Town) -> None:
    """A query of the past may ask the web, and read system tables, which are of now."""
    town.moment = ViewData(town.machine.store.view())
    rights = HistoricalPermissions(town, "ann", town.moment.catalog)
    for wanted, grant in (
        (("connect",), r.grant("ann", {"connect": True})),
        (("read", SYSTEM_DB_UUID, system_table_uuid("users")), USERS.grant("ann", READ)),
    ):
        with pytest.raises(ReqlPermissionError):
            rights.require(*wanted)
        town.run(grant)
        rights.require(*wanted)


def test_a_denial_ends_a_stream_from_the_past(town: Town) -> None:
    town.run(on_table(READ))
    town.moment = ViewData(town.machine.store.view())
    town.user = "ann"
    answer = town.start(T, at="then", max_batch_rows=1, min_batch_rows=1)
    town.user = "admin"
    town.replace()
    town.run(on_table(DENY))
    if answer.cursor is not None:
        with pytest.raises(ReqlPermissionError):
            answer.cursor.next_batch()
    assert not town.ann_reads(at="then")


def test_rights_on_a_database_come_back_with_it(town: Town) -> None:
    """As a restore makes it again: with its UUID."""
    uuid = town.machine.catalog.databases["test"].uuid
    town.run(ON_DB)
    town.run(DB.grant("ann", {"config": True}))
    town.run(r.db_drop("test"))
    town.run(r.grant("ann", {"config": False}))
    assert uuid in town.machine.catalog.documents(DROPPED_GRANTS)
    town.data.change_catalog(lambda catalog, unused: ([(int(Kind.CREATE_DATABASE), uuid, "test")], None))
    assert uuid not in town.machine.catalog.documents(DROPPED_GRANTS)
    town.run(CREATE)
    assert town.ann_reads()
    assert not town.ann_reads(DB.table_drop("t")), "what was denied everywhere since stays denied"


def test_rights_on_what_is_made_in_the_same_entry_stay(town: Town) -> None:
    """As a restore brings tables back: with the rights on them."""
    database, uuid = "0de00000-0000-4000-8000-000000000000", "7ab1e000-0000-4000-8000-000000000099"

    def change(catalog: Any, unused: Any) -> Any:
        granted = {"databases": {database: {"config": True}}, "tables": {uuid: READ}}
        return [
            (int(Kind.CREATE_DATABASE), database, "back"),
            (int(Kind.CREATE_TABLE), 99, uuid, database, "t", "id", {}),
            (int(Kind.PUT_SYSTEM), "users", "ann", {**catalog.documents("users")["ann"], "permissions": granted}),
        ], None

    town.data.change_catalog(change)
    assert town.ann_reads(r.db("back").table("t"))
    assert town.ann_reads(r.db("back").table_create("u"))
    assert not town.machine.catalog.documents(DROPPED_GRANTS)


def test_a_table_that_is_made_and_dropped_in_the_same_entry_leaves_no_rights(town: Town) -> None:
    job = (int(Kind.PUT_SYSTEM), "restores", "one", {"state": "done"})  # what else is in an entry is no matter
    made = (int(Kind.CREATE_TABLE), 99, "7ab1e000-0000-4000-8000-000000000099", "d1000000", "u", "id", {})
    town.data.change_catalog(lambda catalog, unused: ([job, made, (int(Kind.DROP_TABLE), 99)], None))
    assert not town.machine.catalog.documents(DROPPED_GRANTS)
    assert town.machine.catalog.documents("restores") == {"one": {"state": "done"}}


def test_system_tables_have_no_past(town: Town) -> None:
    town.moment = ViewData(town.machine.store.view())
    with pytest.raises(ReqlOpFailedError, match="run this query without `at`"):
        town.run(USERS, at="then")


def test_a_table_that_is_there_again_is_its_own_heir(town: Town) -> None:
    was = town.machine.catalog.databases["test"].tables["t"]
    town.replace()
    catalog = town.machine.catalog
    assert latest_successor(catalog, was.uuid) == catalog.databases["test"].tables["t"].uuid != was.uuid
    town.apply((Kind.CREATE_TABLE, 99, was.uuid, was.database, "old", "id", {}))
    assert latest_successor(catalog, was.uuid) == was.uuid


def users_text(town: Town) -> str:
    return str(town.machine.catalog.documents("users")["ann"])


def test_a_users_document_does_not_grow_with_what_was_dropped(town: Town) -> None:
    before = len(users_text(town))
    for at in range(30):
        town.run(DB.table_create(f"t{at}"))
        town.run(on_table(READ, f"t{at}"))
        town.run(DB.table_drop(f"t{at}"))
        town.run(r.db_create(f"d{at}"))
        town.run(r.db(f"d{at}").grant("ann", READ))
        town.run(r.db_drop(f"d{at}"))
    assert len(users_text(town)) < before + 100
    assert [row["user"] for row in town.run(r.db("rethinkdb").table("permissions"))] == ["admin", "admin"]


def test_what_earlier_versions_left_in_a_users_document_still_denies_and_is_moved(town: Town) -> None:
    town.run(ON_DB)
    town.run(on_table(DENY))
    town.moment = ViewData(town.machine.store.view())
    town.apply((Kind.DROP_TABLE, town.moment.catalog.databases["test"].tables["t"].table_id))  # as they dropped it
    assert "'tables': {'7ab" in users_text(town)
    assert not town.ann_reads(at="then")
    town.run(r.grant("ann", {"connect": True}))
    assert "'tables': {}" in users_text(town)
    assert not town.ann_reads(at="then")


def test_only_what_denies_nothing_is_forgotten(town: Town, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.reql.historical_permissions.MAX_EVICTABLE_RECORDS", 5)
    assert MAX_EVICTABLE_RECORDS > 100
    town.run(on_table(DENY))
    town.run(DROP)
    [denied] = town.machine.catalog.documents(DROPPED_GRANTS)
    town.make_table("t", [])
    replaced = town.machine.catalog.databases["test"].tables["t"].uuid
    town.replace()
    dropped = []
    for at in range(12):
        town.run(DB.table_create(f"t{at}"))
        dropped.append(town.machine.catalog.databases["test"].tables[f"t{at}"].uuid)
        town.run(on_table(READ, f"t{at}"))
        town.run(DB.table_drop(f"t{at}"))
    records = town.machine.catalog.documents(DROPPED_GRANTS)
    assert set(records) == {denied, replaced, *dropped[-5:]}
    ages = [records[uuid]["at"] for uuid in (denied, replaced, *dropped[-5:])]
    assert ages == sorted(set(ages)), "their order is known after a restart, too"


def test_rights_on_system_tables_stay(town: Town) -> None:
    town.run(r.db("rethinkdb").table("logs").grant("ann", READ)) if town.system.has("logs") else None
    town.run(USERS.grant("ann", READ))
    town.run(DROP)
    town.run(r.grant("ann", {"connect": True}))
    assert town.ann_reads(USERS)


DENY_DB, DROP_DB = DB.grant("ann", DENY), r.db_drop("test")


@pytest.mark.parametrize(
    ("steps", "table", "database"),
    [
        ([], False, False),
        ([r.grant("ann", DENY)], False, False),
        ([on_table(DENY)], True, False),
        ([DENY_DB], True, True),
        ([DENY_DB, on_table(READ)], False, True),
        ([DENY_DB, DROP], True, True),
        ([DENY_DB, on_table(READ), DROP], False, True),
        ([on_table(DENY), DROP], True, False),
        ([on_table(DENY), DROP_DB], True, False),
        ([DENY_DB, DROP_DB], True, True),
        ([ON_DB, DROP_DB], False, False),
        ([DROP_DB], False, False),
        ([on_table(DENY), "replace"], True, False),
        ([on_table(DENY), "replace", on_table(READ)], False, False),
        (["replace", "replace", on_table(DENY), DROP], True, False),
    ],
)
def test_a_denial_is_of_the_table_or_its_database_as_it_is_or_was_at_its_end(
    town: Town, steps: list[Any], table: bool, database: bool
) -> None:
    was = town.machine.catalog.databases["test"].tables["t"]
    for step in steps:
        town.replace() if isinstance(step, str) else town.run(step)
    for uuid, name, expected in ((was.uuid, "t", table), (None, None, database)):
        place = HistoricalTable(was.database, "test", uuid, name)
        assert is_denied(town.machine.catalog, "ann", "read", place) is expected
        assert not is_denied(town.machine.catalog, "ann", "write", place)
        assert is_known(town.machine.catalog, place)


def test_of_another_servers_tables_nothing_is_known(town: Town) -> None:
    catalog = town.machine.catalog
    was = catalog.databases["test"].tables["t"]
    town.run(on_table(READ))
    town.run(DROP)
    assert is_known(catalog, HistoricalTable("another", "test", was.uuid, "t"))
    assert is_known(catalog, HistoricalTable(was.database, "test", "another", "t"))
    assert not is_known(catalog, HistoricalTable("another", "test", "another", "t"))
    assert not is_known(catalog, HistoricalTable("another", "test", None, None))


@pytest.mark.parametrize(
    ("steps", "returned"),
    [
        ([on_table({"read": True, "write": False})], {"read": True, "write": False}),
        ([on_table({"read": True, "write": False}), "denied since"], {"write": False}),
        ([DENY_DB, on_table(READ), "denied since"], READ),
        ([r.grant("ann", DENY), on_table(READ), "denied since"], READ),
        ([r.grant("ann", DENY), ON_DB, on_table(READ), "denied since"], {}),
        ([ON_DB, "denied since"], {}),
    ],
)
def test_a_grant_comes_back_with_its_table_unless_a_newer_denial_ends_it(
    town: Town, steps: list[Any], returned: dict[str, bool]
) -> None:
    uuid = town.machine.catalog.databases["test"].tables["t"].uuid
    for step in steps:
        if not isinstance(step, str):
            town.run(step)
    town.run(DROP)
    assert restored_scope(town.machine.catalog, "ann", uuid, lambda right: isinstance(steps[-1], str)) == returned
