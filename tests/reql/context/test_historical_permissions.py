"""Permissions on historical data, for tables that exist or were dropped, renamed, replaced or restored."""

from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.log.effect import Kind
from rewinddb.model.users import SYSTEM_DB_UUID, current_grants
from rewinddb.reql.context.env import PastData
from rewinddb.reql.context.historical_permissions import (
    DROPPED_GRANTS,
    MAX_EVICTABLE_RECORDS,
    HistoricalPermissions,
    HistoricalTable,
    is_denied,
    is_known,
    latest_successor,
    restored_scope,
    successor_effect,
)
from rewinddb.server.data.views import ViewData
from rewinddb.server.system_tables.table import system_table_uuid
from tests.reql.conftest import DATABASE, SmallWorld

DB = r.db("test")
T = DB.table("t")
USERS = r.db("rethinkdb").table("users")
READ, DENY = {"read": True}, {"read": False}
NO_HISTORY = {"history": False}


class UserWorld(SmallWorld):
    """A world with a table `t`, a user `ann`, and one historical snapshot."""

    def __init__(self) -> None:
        super().__init__()
        self.make_table("t", [{"id": "old"}])
        self.run(USERS.insert({"id": "ann", "password": False}))
        self.snapshot: ViewData | None = None

    def past_data(self, env: Any, at: Any) -> PastData:
        assert self.snapshot is not None
        return PastData(self.snapshot, 0)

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
        """Replaces the table as a restore does: another table gets its name and `ann`'s grants."""
        old = self.machine.catalog.databases["test"].tables["t"]
        self.make_table("restored", [{"id": "old"}])
        new = self.machine.catalog.databases["test"].tables["restored"]

        def change(catalog: Any, allocate_id: Any) -> Any:
            document = catalog.documents("users")["ann"]
            granted = document.get("permissions", {}).get("tables", {})
            moved = {**document, "permissions": {"tables": {**granted, new.uuid: granted.get(old.uuid, {})}}}
            effects = [
                (int(Kind.DROP_TABLE), old.table_id),
                (int(Kind.ALTER_TABLE), new.table_id, {"name": "t"}),
                (int(Kind.PUT_SYSTEM), "users", "ann", moved),
                successor_effect(catalog, old.uuid, new.uuid),
            ]
            return effects, None

        self.data.change_catalog(change)


@pytest.fixture
def world() -> UserWorld:
    return UserWorld()


NOTHING: tuple[Any, ...] = ()
DROP, CREATE = DB.table_drop("t"), DB.table_create("t")
RENAME = T.config().update({"name": "u"})
ON_DB = DB.grant("ann", READ)
RECREATE_USER = [USERS.get("ann").delete(), USERS.insert({"id": "ann", "password": False})]


def on_table(scope: dict[str, Any], name: str = "t") -> Any:
    return DB.table(name).grant("ann", scope)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "after", "is_allowed"),
    [
        (NOTHING, NOTHING, False),
        (NOTHING, [on_table(READ)], False),
        (NOTHING, [on_table({**READ, "history": True})], True),
        ([ON_DB], [on_table(READ), DB.grant("ann", DENY)], True),
        ([ON_DB], [on_table(DENY), on_table({"read": None})], False),
        ([on_table(READ)], NOTHING, True),
        ([on_table(READ)], [on_table(DENY)], False),
        ([on_table(READ)], [on_table({"read": None})], False),
        ([ON_DB], [on_table(DENY)], False),
        # replaced in a restore: the new table's permissions apply to the old one
        ([on_table(READ)], ["replace"], True),
        ([on_table(READ)], ["replace", on_table(DENY)], False),
        ([on_table(READ)], ["replace", "replace", on_table(DENY)], False),
        ([on_table(READ)], ["replace", on_table(DENY), DROP], False),
        ([on_table(READ)], ["replace", on_table(DENY), DROP, CREATE, on_table(READ)], False),
        (NOTHING, ["replace", on_table(READ)], False),
        # dropped: grants on the table do not count, since nobody could see or revoke them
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
        # the database was dropped or recreated
        ([ON_DB], [r.db_drop("test")], False),
        ([r.grant("ann", READ)], [r.db_drop("test")], True),
        ([r.grant("ann", READ), DB.grant("ann", DENY)], [r.db_drop("test")], False),
        ([r.grant("ann", READ), DB.grant("ann", DENY)], [r.db_drop("test"), r.db_create("test"), ON_DB], False),
        ([ON_DB], [r.db_drop("test"), r.db_create("test")], False),
        (NOTHING, [r.db_drop("test"), r.db_create("test"), ON_DB], False),
        (NOTHING, [r.db_drop("test"), r.db_create("test"), CREATE, ON_DB], False),
        ([ON_DB], [r.db_drop("test"), r.db_create("test"), ON_DB], True),
        ([r.grant("ann", READ)], [r.db_drop("test"), r.db_create("test")], True),
        ([r.grant("ann", READ)], [r.db_drop("test"), r.db_create("test"), DB.grant("ann", DENY)], False),
        ([ON_DB], [r.db_drop("test"), r.db_create("test"), ON_DB], True),
        # another user of the same name
        ([ON_DB], RECREATE_USER, False),
        ([on_table(READ)], [DROP, *RECREATE_USER, CREATE, on_table(READ)], False),
        ([on_table(DENY)], [DROP, *RECREATE_USER, r.grant("ann", READ)], False),
        ([on_table(DENY)], [DROP, *RECREATE_USER, r.grant("ann", {**READ, "history": True})], True),
    ],
)
def test_history_requires_current_read_permission(world: UserWorld, before: Any, after: Any, is_allowed: bool) -> None:
    for query in before:
        world.run(query)
    world.snapshot = ViewData(world.machine.store.view())
    for query in after:
        world.replace() if isinstance(query, str) else world.run(query)
    assert world.ann_reads(at="then") is is_allowed
    assert world.ann_reads(T.get("old"), at="then") is is_allowed
    assert world.ann_reads(T.count(), at="then") is is_allowed
    world.user = "ann"
    assert world.run(DB.info()["readable_tables"], at="then") == (["t"] if is_allowed else [])


def test_non_historical_access_uses_current_permissions(world: UserWorld) -> None:
    """A historical query may use `r.http` and system tables, which have no history."""
    world.snapshot = ViewData(world.machine.store.view())
    permissions = HistoricalPermissions(world, "ann", world.snapshot.catalog, 0)
    for check, grant in (
        (("connect",), r.grant("ann", {"connect": True})),
        (("read", SYSTEM_DB_UUID, system_table_uuid("users")), USERS.grant("ann", READ)),
    ):
        with pytest.raises(ReqlPermissionError):
            permissions.require(*check)
        world.run(grant)
        permissions.require(*check)


def test_denial_ends_a_historical_stream(world: UserWorld) -> None:
    world.run(on_table(READ))
    world.snapshot = ViewData(world.machine.store.view())
    world.user = "ann"
    answer = world.start(T, at="then", max_batch_rows=1, min_batch_rows=1)
    world.user = "admin"
    world.replace()
    world.run(on_table(DENY))
    if answer.cursor is not None:
        with pytest.raises(ReqlPermissionError):
            answer.cursor.next_batch()
    assert not world.ann_reads(at="then")


def test_database_grants_are_restored_with_the_database(world: UserWorld) -> None:
    """A restore recreates the database with the same UUID."""
    uuid = world.machine.catalog.databases["test"].uuid
    world.run(ON_DB)
    world.run(DB.grant("ann", {"config": True}))
    world.run(r.db_drop("test"))
    world.run(r.grant("ann", {"config": False}))
    assert uuid in world.machine.catalog.documents(DROPPED_GRANTS.name)
    world.data.change_catalog(lambda catalog, allocate_id: ([(int(Kind.CREATE_DATABASE), uuid, "test")], None))
    assert uuid not in world.machine.catalog.documents(DROPPED_GRANTS.name)
    world.run(CREATE)
    assert world.ann_reads()
    assert not world.ann_reads(DB.table_drop("t")), "a later global denial applies"


def test_grants_on_objects_created_in_the_same_entry_are_kept(world: UserWorld) -> None:
    """A restore creates tables together with their grants."""
    database, uuid = "0de00000-0000-4000-8000-000000000000", "7ab1e000-0000-4000-8000-000000000099"

    def change(catalog: Any, allocate_id: Any) -> Any:
        granted = {"databases": {database: {"config": True}}, "tables": {uuid: READ}}
        return [
            (int(Kind.CREATE_DATABASE), database, "back"),
            (int(Kind.CREATE_TABLE), 99, uuid, database, "t", "id", {}),
            (int(Kind.PUT_SYSTEM), "users", "ann", {**catalog.documents("users")["ann"], "permissions": granted}),
        ], None

    world.data.change_catalog(change)
    assert world.ann_reads(r.db("back").table("t"))
    assert world.ann_reads(r.db("back").table_create("u"))
    assert not world.machine.catalog.documents(DROPPED_GRANTS.name)


def test_table_created_and_dropped_in_one_entry_leaves_no_record(world: UserWorld) -> None:
    job = (int(Kind.PUT_SYSTEM), "restores", "one", {"state": "done"})  # unrelated effects are ignored
    made = (int(Kind.CREATE_TABLE), 99, "7ab1e000-0000-4000-8000-000000000099", DATABASE, "u", "id", {})
    world.data.change_catalog(lambda catalog, allocate_id: ([job, made, (int(Kind.DROP_TABLE), 99)], None))
    assert not world.machine.catalog.documents(DROPPED_GRANTS.name)
    assert world.machine.catalog.documents("restores") == {"one": {"state": "done"}}


def test_system_tables_have_no_history(world: UserWorld) -> None:
    world.snapshot = ViewData(world.machine.store.view())
    with pytest.raises(ReqlOpFailedError, match="run this query without `at`"):
        world.run(USERS, at="then")


def test_recreated_table_is_its_own_successor(world: UserWorld) -> None:
    original = world.machine.catalog.databases["test"].tables["t"]
    world.replace()
    catalog = world.machine.catalog
    assert latest_successor(catalog, original.uuid) == catalog.databases["test"].tables["t"].uuid != original.uuid
    world.apply((Kind.CREATE_TABLE, 99, original.uuid, original.database, "old", "id", {}))
    assert latest_successor(catalog, original.uuid) == original.uuid


def users_text(world: UserWorld) -> str:
    return str(world.machine.catalog.documents("users")["ann"])


@pytest.mark.slow
def test_user_document_does_not_grow_with_dropped_objects(world: UserWorld) -> None:
    before = len(users_text(world))
    for at in range(30):
        world.run(DB.table_create(f"t{at}"))
        world.run(on_table(READ, f"t{at}"))
        world.run(DB.table_drop(f"t{at}"))
        world.run(r.db_create(f"d{at}"))
        world.run(r.db(f"d{at}").grant("ann", READ))
        world.run(r.db_drop(f"d{at}"))
    assert len(users_text(world)) < before + 100
    assert [row["user"] for row in world.run(r.db("rethinkdb").table("permissions"))] == ["admin", "admin"]


def test_legacy_denial_in_the_user_document_applies_and_is_migrated(world: UserWorld) -> None:
    world.run(ON_DB)
    world.run(on_table(DENY))
    world.snapshot = ViewData(world.machine.store.view())
    world.apply(
        (Kind.DROP_TABLE, world.snapshot.catalog.databases["test"].tables["t"].table_id)
    )  # as older versions did
    assert "'tables': {'7ab" in users_text(world)
    assert not world.ann_reads(at="then")
    world.run(r.grant("ann", {"connect": True}))
    assert not current_grants(world.machine.catalog, "ann").tables
    assert not world.ann_reads(at="then")


def test_only_records_without_denials_are_evicted(world: UserWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.reql.context.historical_permissions.MAX_EVICTABLE_RECORDS", 5)
    assert MAX_EVICTABLE_RECORDS > 100
    world.run(on_table(DENY))
    world.run(DROP)
    [denied] = world.machine.catalog.documents(DROPPED_GRANTS.name)
    world.make_table("t", [])
    replaced = world.machine.catalog.databases["test"].tables["t"].uuid
    world.replace()
    dropped = []
    for at in range(12):
        world.run(DB.table_create(f"t{at}"))
        dropped.append(world.machine.catalog.databases["test"].tables[f"t{at}"].uuid)
        world.run(on_table(READ, f"t{at}"))
        world.run(DB.table_drop(f"t{at}"))
    records = world.machine.catalog.documents(DROPPED_GRANTS.name)
    assert set(records) == {denied, replaced, *dropped[-5:]}
    ages = [records[uuid]["at"] for uuid in (denied, replaced, *dropped[-5:])]
    assert ages == sorted(set(ages)), "the order survives a restart"


def test_grants_on_system_tables_are_kept(world: UserWorld) -> None:
    world.run(r.db("rethinkdb").table("logs").grant("ann", READ)) if world.system.has("logs") else None
    world.run(USERS.grant("ann", READ))
    world.run(DROP)
    world.run(r.grant("ann", {"connect": True}))
    assert world.ann_reads(USERS)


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
def test_is_denied_uses_current_or_last_grants(world: UserWorld, steps: list[Any], table: bool, database: bool) -> None:
    original = world.machine.catalog.databases["test"].tables["t"]
    for step in steps:
        world.replace() if isinstance(step, str) else world.run(step)
    for uuid, name, expected in ((original.uuid, "t", table), (None, None, database)):
        source = HistoricalTable(original.database, "test", uuid, name)
        assert is_denied(world.machine.catalog, "ann", "read", source) is expected
        assert not is_denied(world.machine.catalog, "ann", "write", source)
        assert is_known(world.machine.catalog, source)


def test_foreign_tables_are_unknown(world: UserWorld) -> None:
    catalog = world.machine.catalog
    original = catalog.databases["test"].tables["t"]
    world.run(on_table(READ))
    world.run(DROP)
    assert is_known(catalog, HistoricalTable("another", "test", original.uuid, "t"))
    assert is_known(catalog, HistoricalTable(original.database, "test", "another", "t"))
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
def test_grant_is_restored_unless_a_newer_denial_cancels_it(
    world: UserWorld, steps: list[Any], returned: dict[str, bool]
) -> None:
    uuid = world.machine.catalog.databases["test"].tables["t"].uuid
    for step in steps:
        if not isinstance(step, str):
            world.run(step)
    world.run(DROP)
    assert restored_scope(world.machine.catalog, "ann", uuid, lambda permission: isinstance(steps[-1], str)) == returned


@pytest.mark.parametrize(
    ("steps", "is_allowed"),
    [
        ([r.grant("ann", NO_HISTORY)], False),
        ([DB.grant("ann", NO_HISTORY)], False),
        ([on_table(NO_HISTORY)], False),
        ([on_table(NO_HISTORY), on_table({"history": None})], True),
        ([r.grant("ann", NO_HISTORY), on_table({"history": True})], True),
        ([on_table(NO_HISTORY), RENAME], False),
        ([on_table(NO_HISTORY), DROP, CREATE], False),
        ([DB.grant("ann", NO_HISTORY), r.db_drop("test")], False),
        ([r.db_drop("test")], True),
    ],
)
def test_past_is_readable_unless_history_is_denied(world: UserWorld, steps: list[Any], is_allowed: bool) -> None:
    world.run(r.grant("ann", READ))
    world.snapshot = ViewData(world.machine.store.view())
    for step in steps:
        world.run(step)
    assert world.ann_reads(at="then") == is_allowed


def test_history_denial_spares_the_present_and_views(world: UserWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.run(r.grant("ann", READ | NO_HISTORY))
    monkeypatch.setattr(world, "data_at", lambda env, view: ViewData(world.machine.store.view()))
    assert world.ann_reads()
    assert world.ann_reads(view="v")
