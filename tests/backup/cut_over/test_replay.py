"""Each change of the catalog is made at the other cluster, also a second time; what cannot be made there is kept."""

from __future__ import annotations

import pytest
from rethinkdb import r

from rewinddb.backup import driver_link
from rewinddb.backup.cut_over import replay as module
from rewinddb.backup.cut_over.fence import is_fenced
from rewinddb.backup.cut_over.replay import KEPT, Place, Replay, is_change
from rewinddb.backup.driver_link import NoConnection, Session
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ToolFailed
from tests.backup.small_peer import SmallPeer
from tests.proxy.reql.conftest import SmallWorld

NOTHING = {name: {} for name in KEPT}
SYSTEM, SHOP, LOGS = r.db("rethinkdb"), r.db("shop"), r.db("logs")
ITEMS, MOVED = SHOP.table("items"), LOGS.table("moved")


class Pair:
    """Two clusters. What a query changes here is replayed there."""

    def __init__(self, version=(2, 4, 4)):
        self.here, self.there, self.version = SmallWorld(), SmallPeer(), version
        self.effects = []
        self.here.machine.on_catalog = self.effects.append
        self.replay = self.replay_from(NOTHING)

    def replay_from(self, state):
        return Replay(state, Session(self.there), self.version, "new:28015")

    def change(self, *queries):
        self.effects.clear()
        for query in queries:
            self.here.run(query)
        self.apply(self.replay)

    def apply(self, replay):
        for effect in filter(is_change, self.effects):
            replay.apply(effect)


def shown(world):
    """Databases, and tables with their settings and indexes."""
    configs = SYSTEM.table("table_config").without("id", "shards", "write_hook").order_by("db", "name")
    return world.run(r.db_list()), [
        (config, world.run(r.db(config["db"]).table(config["name"]).index_status().pluck("query", "multi", "geo")))
        for config in world.run(configs)
    ]


def state_of(pair):
    """What is to be kept, as the two catalogs say it; `test` was there before."""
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
        "problems": {},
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


def test_after_each_change_both_are_alike_also_where_it_is_made_twice():
    pair = Pair()
    for step in STEPS:
        before = {name: dict(part) for name, part in pair.replay.state.items()}
        pair.replay.is_changed = False
        pair.change(step)
        assert pair.replay.is_changed, step
        again = pair.replay_from(before)  # as after a crash before the state was kept
        pair.apply(again)
        assert shown(pair.there) == shown(pair.here), step
        assert again.state == pair.replay.state, step
        assert {name: part for name, part in again.state.items() if name != "indexes"} == state_of(pair), step
    assert not any(NOTHING.values()), "the document that was given stays as it is"


def test_a_table_is_found_by_its_number_under_the_names_that_it_has_there_now():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items", primary_key="number"))
    [number] = pair.here.machine.catalog.tables
    assert pair.replay.place(number) == Place("shop", "items", "number")
    assert pair.replay.place(number + 1) is None
    pair.change(SHOP.config().update({"name": "store"}))
    assert pair.replay.place(number) == Place("store", "items", "number")
    assert pair.replay_from(pair.replay.state).place(number) == Place("store", "items", "number")
    pair.there.run(r.db("store").table_drop("items"))
    assert pair.replay_from(pair.replay.state).place(number) is None


def test_a_table_that_was_made_there_meanwhile_is_taken():
    pair = Pair()
    pair.change(r.db_create("shop"))
    pair.there.run(SHOP.table_create("items"))
    pair.change(SHOP.table_create("items"))
    assert {name: pair.replay.state[name] for name in state_of(pair)} == state_of(pair)


def test_an_index_takes_the_place_of_another_one():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"), ITEMS.index_create("a"), ITEMS.index_create("b"))
    pair.change(ITEMS.index_rename("a", "b", overwrite=True))
    assert shown(pair.there) == shown(pair.here)
    pair.there.run(ITEMS.index_create("c"))
    pair.change(ITEMS.index_rename("b", "c"))
    assert shown(pair.there) == shown(pair.here)
    assert (list(pair.replay.state["indexes"].values()), pair.replay.state["problems"]) == (["c"], {})


@pytest.mark.parametrize(("version", "has_fence"), [((2, 4, 0), True), ((2, 3, 7), False)])
def test_a_new_table_refuses_writes_there_if_that_cluster_has_write_hooks(version, has_fence):
    pair = Pair(version)
    pair.change(r.db_create("shop"), SHOP.table_create("items"), ITEMS.index_create("n", multi=True))
    assert is_fenced(pair.there.run(ITEMS.config())) == has_fence
    assert shown(pair.there) == shown(pair.here)


def test_changes_of_what_the_other_cluster_does_not_have_are_passed_over():
    pair = Pair()
    pair.here.run(r.db_create("shop"))
    pair.change(SHOP.table_create("items"))
    before = pair.there.machine.catalog.revision
    pair.change(
        ITEMS.index_create("n"),
        ITEMS.index_rename("n", "number"),
        ITEMS.index_drop("number"),
        ITEMS.set_write_hook(lambda context, old, new: new),
        ITEMS.config().update({"name": "other"}),
        SHOP.config().update({"name": "store"}),
        r.db_drop("store"),
    )
    assert (pair.replay.state, pair.there.machine.catalog.revision) == (NOTHING, before)


def test_changes_of_indexes_that_are_not_known_or_whose_table_is_gone_there_are_passed_over():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"), ITEMS.index_create("known"))
    pair.here.run(ITEMS.index_create("own"))
    pair.change(ITEMS.index_rename("own", "mine"), ITEMS.index_drop("mine"))
    assert pair.there.run(ITEMS.index_list()) == list(pair.replay.state["indexes"].values()) == ["known"]
    pair.there.run(SHOP.table_drop("items"))
    pair.replay = pair.replay_from(pair.replay.state)
    pair.change(ITEMS.index_rename("known", "other"), ITEMS.index_drop("other"))
    assert pair.replay.state["indexes"] == pair.replay.state["problems"] == {}


def test_what_is_refused_is_kept_by_what_it_is_about():
    pair = Pair()
    pair.change(r.db_create("shop"), SHOP.table_create("items"))
    pair.there.run(SHOP.table_create("taken"))
    pair.change(ITEMS.config().update({"name": "taken"}))
    [number] = pair.here.machine.catalog.tables
    [(about, why)] = pair.replay.state["problems"].items()
    assert about == f"alter_table {number}" and "`shop.taken` already exists" in why


def test_the_first_reason_of_each_problem_is_kept_and_so_many_problems(monkeypatch):
    monkeypatch.setattr(module, "MOST_PROBLEMS", 2)
    replay, changed = Pair().replay, []
    assert not replay.is_changed
    for about, why in (("a", "first"), ("a", "second"), ("b", "third"), ("c", "fourth")):
        replay.problem(about, why)
        changed.append(replay.is_changed)
        replay.is_changed = False
    assert replay.state["problems"] == {"a": "first", "b": "third"}
    assert changed == [True, False, True, False]


def test_a_change_whose_connection_is_lost_is_not_taken_for_refused():
    """The child ends, and the next one makes it."""
    pair = Pair()
    pair.there.loses = lambda query: "db_create" in str(query)
    with pytest.raises(ToolFailed, match="Connection error during 'create database shop'"):
        pair.replay.apply((Kind.CREATE_DATABASE, "uuid", "shop"))
    assert pair.replay.state == NOTHING


def test_a_change_during_which_the_other_cluster_was_away_for_long_is_not_taken_for_refused(monkeypatch):
    """Although that cluster is back a moment later."""
    monkeypatch.setattr(driver_link, "RECONNECT_S", -1.0)
    pair = Pair()

    def refuse_once():
        del pair.there.connect
        raise NoConnection("Unable to connect to server.")

    pair.there.connect = refuse_once
    pair.there.connections[-1].close()
    with pytest.raises(NoConnection):
        pair.replay.apply((Kind.CREATE_DATABASE, "uuid", "shop"))
    assert pair.replay.state == NOTHING
