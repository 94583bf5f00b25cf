"""Every catalog change is applied to the source idempotently, or raises an error."""

from copy import deepcopy

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import DriverSession
from rewinddb.migration.cutover.reverse_replication import local_catalog
from rewinddb.migration.cutover.worker.messages import ReverseState
from rewinddb.migration.cutover.worker.schema_replay import SchemaReplay, is_schema_change
from rewinddb.migration.cutover.worker.user_replay import apply_user_change, is_user_change
from rewinddb.migration.cutover.worker.write_block import is_blocked
from rewinddb.model import users
from rewinddb.model.errors import ToolFailed
from rewinddb.model.log.effect import Kind
from rewinddb.proxy.auth import Credential
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.reql.conftest import SmallWorld

NOTHING = ReverseState(index=0)
SYSTEM, SHOP, LOGS = r.db("rethinkdb"), r.db("shop"), r.db("logs")
ITEMS, MOVED = SHOP.table("items"), LOGS.table("moved")
USERS = SYSTEM.table("users")


class Pair:
    """Two clusters. Changes made `here` are replayed `there`."""

    def __init__(self, version=(2, 4, 4)):
        self.here, self.there, self.version = SmallWorld(), FakeRemoteServer(), version
        self.effects, self.passwords = [], {}
        self.local = local_catalog(self.here.machine.catalog)
        self.here.system.on_password = lambda made, text: self.passwords.update({made.to_document().salt: text})
        self.here.machine.on_catalog = self.effects.append
        self.replay = self.replay_from(NOTHING)

    def replay_from(self, state):
        return SchemaReplay(
            state,
            DriverSession(self.there),
            version=self.version,
            address="new:28015",
            local=self.local,
            checkpoint=lambda: None,
        )

    def change(self, *queries):
        self.effects.clear()
        for query in queries:
            self.here.run(query)
        self.apply(self.replay)

    def apply(self, replay):
        for effect in self.effects:
            if is_schema_change(effect):
                replay.apply(effect)
            elif is_user_change(effect):
                apply_user_change(replay, effect, self.passwords)


def schema_of(world):
    """Databases, and tables with their settings and indexes."""
    configs = SYSTEM.table("table_config").without("id", "shards", "write_hook").order_by("db", "name")
    return world.run(r.db_list()), [
        (config, world.run(r.db(config["db"]).table(config["name"]).index_status().pluck("query", "multi", "geo")))
        for config in world.run(configs)
    ]


def state_of(pair):
    """The expected replay state according to both catalogs. The database `test` existed before."""
    here, there = pair.here.machine.catalog, pair.there.machine.catalog
    tables = {
        table.table_id: there.databases[name].tables[table.name].uuid
        for name, database in here.databases.items()
        for table in database.tables.values()
    }
    return {
        "databases": {
            database.uuid: there.databases[name].uuid for name, database in here.databases.items() if name != "test"
        },
        "tables": {str(number): key for number, key in tables.items()},
        "hooks": {key: hook_of(pair.here, here.tables[number]) for number, key in tables.items()},
    }


def hook_of(world, table):
    hook = world.run(SYSTEM.table("table_config").get(table.uuid)["write_hook"])
    return hook and "".join(hook["function"]["data"].split())


STEPS = (
    r.db_create("store"),
    r.db("store").config().update({"name": "shop"}),
    r.db_create("logs"),
    LOGS.table_create("items"),
    SHOP.table_create("other", primary_key="number", durability="soft"),
    SHOP.table_create("items"),
    ITEMS.index_create("n", r.row["n"] + 1),
    ITEMS.index_create("tags", multi=True),
    ITEMS.index_create("at", geo=True),
    ITEMS.index_rename("n", "number"),
    ITEMS.index_rename("number", "count"),
    ITEMS.index_drop("count"),
    ITEMS.set_write_hook(lambda context, old, new: new),
    ITEMS.config().update({"durability": "soft"}),
    ITEMS.config().update({"write_acks": "single"}),
    ITEMS.config().update({"db": "logs", "name": "moved"}),
    MOVED.index_drop("at"),
    MOVED.set_write_hook(None),
    SHOP.table_drop("other"),
    r.db_drop("logs"),
)


@pytest.mark.slow
def test_every_change_is_applied_and_idempotent():
    pair = Pair()
    for step in STEPS:
        before = deepcopy(pair.replay.state)
        pair.replay.is_changed = False
        pair.change(step)
        assert pair.replay.is_changed, step
        again = pair.replay_from(before)  # as after a crash before the state was saved
        pair.apply(again)
        assert schema_of(pair.there) == schema_of(pair.here), step
        assert again.state == pair.replay.state, step
        assert {name: getattr(again.state, name) for name in state_of(pair)} == state_of(pair), step
    assert ReverseState(index=0) == NOTHING, "the given state must not be modified"


def test_unlisted_table_is_an_error_until_dropped_locally():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"))
    [number] = pair.here.machine.catalog.tables
    pair.change(SHOP.config().update({"name": "store"}))
    assert (pair.replay.table(number).label, pair.replay.table(number + 1)) == ("store.items", None)
    pair.there.run(r.db("store").table_drop("items"))
    assert pair.replay.audit()
    with pytest.raises(ToolFailed):
        pair.change(r.db("store").table("items").index_create("n"))
    pair.here.run(r.db("store").table_drop("items"))
    pair.local = local_catalog(pair.here.machine.catalog)
    pair.apply(again := pair.replay_from(pair.replay.state))
    assert (again.state.tables, again.audit()) == ({}, "")


def test_existing_empty_table_is_adopted():
    pair = Pair()
    pair.change(r.db_create("shop"))
    pair.there.run(SHOP.table_create("items"))
    pair.change(SHOP.table_create("items"))
    assert {name: getattr(pair.replay.state, name) for name in state_of(pair)} == state_of(pair)


def test_index_rename_overwrites():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"), ITEMS.index_create("a"), ITEMS.index_create("b"))
    pair.change(ITEMS.index_rename("a", "b", overwrite=True))
    assert schema_of(pair.there) == schema_of(pair.here)
    pair.there.run(ITEMS.index_create("c"))
    pair.change(ITEMS.index_rename("b", "c"))
    assert schema_of(pair.there) == schema_of(pair.here)
    assert list(pair.replay.state.indexes.values()) == ["c"]


@pytest.mark.parametrize(("version", "has_write_block"), [((2, 4, 0), True), ((2, 3, 7), False)])
def test_new_table_is_blocked_if_hooks_are_supported(version, has_write_block):
    pair = Pair(version)
    pair.change(r.db_create("shop"), SHOP.table_create("items"), ITEMS.index_create("n", multi=True))
    assert is_blocked(pair.there.run(ITEMS.config())) == has_write_block
    assert schema_of(pair.there) == schema_of(pair.here)


def test_missing_database_is_created_with_first_table():
    pair = Pair()
    pair.there.run(r.db_drop("test"))
    pair.change(r.table_create("sessions"))
    assert schema_of(pair.there) == schema_of(pair.here)


def test_existing_table_with_rows_is_not_adopted():
    pair = Pair()
    pair.there.make_table("items", [{"id": "foreign"}])
    with pytest.raises(ToolFailed):
        pair.change(r.table_create("items"))
    assert pair.replay.state.tables == {}


def test_refused_change_succeeds_on_retry():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"))
    pair.there.run(SHOP.table_create("taken"))
    with pytest.raises(ToolFailed):
        pair.change(ITEMS.config().update({"name": "taken"}))
    pair.there.run(SHOP.table_drop("taken"))
    pair.apply(pair.replay_from(pair.replay.state))
    assert schema_of(pair.there) == schema_of(pair.here)


def test_lost_connection_never_skips_a_change():
    pair = Pair()
    pair.local.next_id = 100  # as if the table had been dropped since
    pair.there.should_disconnect = lambda query: "table_create" in str(query)
    with pytest.raises(ToolFailed):
        pair.replay.apply((Kind.CREATE_TABLE, 1, "uuid", next(iter(pair.local.databases)), "items", "id", {}))


def test_missing_write_block_is_set_again_and_recorded():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"))
    assert (pair.replay.audit(), pair.replay.state.unfenced) == ("", {})
    pair.there.run(ITEMS.set_write_hook(None))
    assert (pair.replay.audit(), list(pair.replay.state.unfenced.values())) == ("", ["shop.items"])
    assert is_blocked(pair.there.run(ITEMS.config()))


def test_new_table_inherits_layout():
    pair = Pair()
    pair.change(r.db_create("shop"), *(SHOP.table_create(name, shards=2) for name in "ab"))
    pair.change(SHOP.table_create("items", shards=3))
    pair.replay.remember_layout(max(pair.here.machine.catalog.tables))
    pair.change(SHOP.table_drop("items"), SHOP.table_create("items"), SHOP.table_create("new"))
    assert [pair.there.run(SHOP.table(name).config()["shards"].count()) for name in ("items", "new")] == [3, 2]


@pytest.mark.slow
def test_user_without_write_access_to_system_tables_renames_by_copying():
    pair = Pair()
    pair.there.run(USERS.insert({"id": "mover", "password": False}))
    pair.there.run(r.grant("mover", {"read": True, "write": True, "config": True}))
    pair.there.run(SYSTEM.grant("mover", {"read": True}))
    pair.there.user = "mover"
    pair.change(r.db_create("store"), r.db("store").table_create("old"), r.db("store").table("old").index_create("n"))
    pair.there.run(r.db("store").table("old").insert({"id": 1}, ignore_write_hook=True))
    for step in (r.db("store").config().update({"name": "shop"}), SHOP.table("old").config().update({"name": "items"})):
        before = deepcopy(pair.replay.state)
        pair.change(step)
        pair.apply(again := pair.replay_from(before))  # as after a crash before the state was saved
        assert again.state == pair.replay.state
    assert schema_of(pair.there) == schema_of(pair.here)
    assert pair.there.run(ITEMS["id"]) == [1] and is_blocked(pair.there.run(ITEMS.config()))


def accepts(world, name, password):
    return Credential.from_document(users.USERS.get(world.machine.catalog, name)).matches(password)


@pytest.mark.slow
def test_users_passwords_and_grants_are_replicated():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"))
    grants = SYSTEM.table("permissions").without("id").order_by("user", "database", "table")
    for step in (
        USERS.insert([{"id": "app", "password": "first"}, {"id": "open", "password": False}]),
        r.grant("app", {"read": True, "connect": True}),
        SHOP.grant("app", {"write": True}),
        ITEMS.grant("app", {"write": False}),
        SYSTEM.table("users").grant("open", {"read": True}),
        USERS.get("app").update({"password": "second"}),
        r.grant("app", {"connect": None}),
        SHOP.grant("app", {"write": None}),
        USERS.get("open").delete(),
    ):
        pair.change(step)
        assert pair.there.run(grants) == pair.here.run(grants), step
        assert pair.there.run(USERS.order_by("id")) == pair.here.run(USERS.order_by("id")), step
    assert accepts(pair.there, "app", "second")


def test_former_password_is_refused_even_if_the_new_one_is_unknown():
    pair = Pair()
    pair.change(USERS.insert({"id": "app", "password": "first"}))
    pair.here.system.on_password = None  # as if the leader had crashed before passing it on
    pair.change(USERS.get("app").update({"password": "second"}))
    assert not accepts(pair.there, "app", "first") and not accepts(pair.there, "app", "")
    assert "app" not in pair.replay.state.passwords
