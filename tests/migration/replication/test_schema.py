"""The catalog here becomes what the source tells, and nothing that does not follow is touched."""

from base64 import b64encode
from itertools import count

import pytest

from rewinddb.migration.replication.schema import (
    REPLICATED_TABLES,
    SOURCES,
    SchemaSync,
    SourceIdentityChanged,
    read_only_reasons,
)
from rewinddb.migration.replication.service import stop_replication_effects
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.rethinkdb import function_blob
from rewinddb.reql.evaluator import ReqlEvaluator  # noqa: F401  (fills the registry before functions are compiled)

SHOP, TEST = "11111111-0000-4000-8000-000000000001", "11111111-0000-4000-8000-000000000002"


def uuid(name):
    return f"{name.encode().hex():0<8}-2222-4222-8222-222222222222"


def table(name, key=None, db="shop", **fields):
    row = {"id": uuid(key or name), "db": db, "name": name, "primary_key": "id", "durability": "hard"}
    return {**row, "write_acks": "majority", "indexes": [], "write_hook": None, "chosen": f"{db}.{name}", **fields}


def index(name, field):
    blob = function_blob.encode_index_function(function_blob.field_function(field))
    return {"name": name, "function": b64encode(blob).decode()}


class World:
    def __init__(self):
        self.catalog = Catalog()
        self.catalog.apply((int(Kind.CREATE_DATABASE), "own", "test"))
        source = {"id": "main", "url": "rethinkdb://there", "databases": []}
        self.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES, "main", source))

    def learn(
        self,
        *tables,
        databases=((SHOP, "shop"), (TEST, "test")),
        unavailable=(),
        unchosen=(),
        missing=(),
        doubtful_databases=(),
    ):
        """The problems, after the source has told of these tables."""
        told = {
            "tables": list(tables),
            "databases": [{"id": key, "name": name} for key, name in databases],
            "all_databases": [key for key, _ in databases],
            "all_tables": [*(row["id"] for row in tables), *unavailable, *unchosen],
            "doubtful_databases": doubtful_databases,
            "unavailable": [{"id": key} for key in unavailable],
            "missing": missing,
        }
        made = SchemaSync(self.catalog, count(self.catalog.next_id).__next__, "main", told)
        made.make()
        for effect in made.effects:
            self.catalog.apply(effect)
        return made.problems

    def names(self):
        return {
            f"{self.catalog.databases_by_uuid[row.database].name}.{row.name}": row.uuid
            for row in self.catalog.tables.values()
        }


@pytest.fixture
def world():
    return World()


def test_tables_come_with_their_ids_and_databases_by_name(world):
    assert world.learn(table("a"), table("b", db="test")) == {}
    assert world.names() == {"shop.a": uuid("a"), "test.b": uuid("b")}
    assert world.catalog.databases["shop"].uuid == SHOP
    assert world.catalog.databases["test"].uuid == "own"


def test_telling_the_same_again_changes_nothing(world):
    tables = [table("a", indexes=[index("x", "x")]), table("b")]
    world.learn(*tables)
    revision = world.catalog.revision
    world.learn(*tables)
    assert world.catalog.revision == revision


def test_two_tables_swap_their_names(world):
    world.learn(table("a"), table("b"))
    world.learn(table("b", key="a"), table("a", key="b"))
    assert world.names() == {"shop.b": uuid("a"), "shop.a": uuid("b")}


def test_a_dropped_table_goes_and_one_that_cannot_tell_stays(world):
    world.learn(table("a"), table("b"), table("c"))
    world.learn(table("a"), unavailable=[uuid("b")])
    assert set(world.names()) == {"shop.a", "shop.b"}
    assert set(world.catalog.documents(REPLICATED_TABLES)) == {uuid("a"), uuid("b")}


def test_a_renamed_database_takes_its_tables_along(world):
    world.learn(table("a"))
    world.learn(table("a", db="store"), databases=[(SHOP, "store"), (TEST, "test")])
    assert set(world.names()) == {"store.a"}
    assert set(world.catalog.databases) == {"store", "test"}


def test_an_index_with_another_function_is_made_anew(world):
    world.learn(table("a", indexes=[index("x", "x"), index("y", "y")]))
    before = {name: found.index_id for name, found in next(iter(world.catalog.tables.values())).indexes.items()}
    world.learn(table("a", indexes=[index("x", "z"), index("y", "y")]))
    after = {name: found.index_id for name, found in next(iter(world.catalog.tables.values())).indexes.items()}
    assert after["y"] == before["y"]
    assert after["x"] != before["x"]


def test_a_function_that_cannot_be_taken_over_is_told_each_time(world):
    odd = {"name": "odd", "function": b64encode(b"nothing of the kind").decode()}
    for _ in range(2):
        problems = world.learn(table("a", indexes=[odd]))
        assert "Index `odd` is not copied" in problems[uuid("a")]
    assert world.learn(table("a")) == {}


def test_a_table_of_ones_own_is_left_alone_and_stands_in_the_way(world):
    world.catalog.apply((int(Kind.CREATE_TABLE), 1, "mine", "own", "b", "id", {}))
    assert "rename or drop it" in world.learn(table("b", db="test"))[uuid("b")]
    assert world.names() == {"test.b": "mine"}
    assert read_only_reasons(world.catalog) == {}


def test_another_cluster_changes_nothing(world):
    world.learn(table("a"))
    revision = world.catalog.revision
    with pytest.raises(SourceIdentityChanged):
        world.learn(databases=[("33333333-0000-4000-8000-000000000003", "test")])
    assert world.catalog.revision == revision


def test_copies_are_protected_until_following_ends(world):
    world.learn(table("a"))
    [found] = world.catalog.tables
    assert set(read_only_reasons(world.catalog)) == {found, SHOP}
    for effect in stop_replication_effects(world.catalog, "main"):
        world.catalog.apply(effect)
    assert read_only_reasons(world.catalog) == {}
    assert set(world.names()) == {"shop.a"}


def test_a_table_that_is_chosen_no_more_stays_as_one_that_can_be_written(world):
    world.learn(table("a"), table("b"))
    world.learn(table("a"), unchosen=[uuid("b")], missing=[{"name": "shop.bb", "hint": ""}])
    assert set(world.catalog.documents(REPLICATED_TABLES)) == {uuid("a"), uuid("b")}, "a slip in a name ends nothing"
    world.learn(table("a"), unchosen=[uuid("b")])
    assert set(world.names()) == {"shop.a", "shop.b"}
    assert set(world.catalog.documents(REPLICATED_TABLES)) == {uuid("a")}


def test_copies_that_follow_no_more_are_taken_over_only_if_that_was_asked_for(world):
    tables = [table("a", indexes=[index("x", "x"), index("y", "y")]), table("b", primary_key="b")]
    world.learn(*tables)
    [old, _] = world.catalog.tables.values()
    source = world.catalog.documents(SOURCES)["main"]
    for effect in stop_replication_effects(world.catalog, "main"):
        world.catalog.apply(effect)
    own_index = {"function": [69, [[2, [1]], [170, [[10, [1]], "own"]]]], "multi": False, "geo": False}
    world.catalog.apply((int(Kind.CREATE_INDEX), old.table_id, 99, "own", own_index))
    world.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES, "main", source))
    assert "--replace" in world.learn(*tables)[uuid("a")]

    world.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES, "main", {**source, "replace": True}))
    tables = [table("a", indexes=[index("x", "x"), index("y", "z")]), table("b")]
    assert "rename or drop it." in world.learn(*tables).pop(uuid("b")), "its primary key is another one"
    [taken, _] = world.catalog.tables.values()
    assert (taken.table_id, set(taken.indexes)) == (old.table_id, {"x", "y"})
    assert taken.indexes["x"].index_id < 99 < taken.indexes["y"].index_id
    assert taken.table_id in read_only_reasons(world.catalog)
    assert not world.catalog.documents(SOURCES)["main"]["replace"], "it counts once"


def test_a_database_that_is_not_listed_for_a_moment_stays(world):
    world.learn(table("a"))
    world.learn(databases=((TEST, "test"),), unavailable=[uuid("a")], doubtful_databases=[SHOP])
    assert world.names() == {"shop.a": uuid("a")}
    world.learn(databases=((TEST, "test"),))
    assert SHOP not in world.catalog.databases_by_uuid
