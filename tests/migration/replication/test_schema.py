"""The local catalog mirrors the source's, and local tables are never touched."""

from base64 import b64encode
from itertools import count

import pytest

from rewinddb.migration.replication.documents import REPLICATED_TABLES, SOURCES, stop_replication_effects
from rewinddb.migration.replication.ownership import read_only_reasons
from rewinddb.migration.replication.schema import SchemaSync, SourceIdentityChanged
from rewinddb.migration.replication.worker.messages import SourceCatalog, TableRef, TableSchema
from rewinddb.model.catalog import Catalog
from rewinddb.model.constraints import NO_CONSTRAINTS, Constraints, Expiry, Unique, constraints_of
from rewinddb.model.log.effect import Kind
from rewinddb.model.rethinkdb import function_blob
from rewinddb.reql.execution.evaluator import ReqlEvaluator  # noqa: F401  (fills the registry before functions are compiled)

SHOP, TEST = "11111111-0000-4000-8000-000000000001", "11111111-0000-4000-8000-000000000002"


def uuid(name):
    return f"{name.encode().hex():0<8}-2222-4222-8222-222222222222"


def table(name, key=None, db="shop", indexes=(), **fields):
    return TableSchema(uuid(key or name), db, name, indexes=dict(indexes), chosen=f"{db}.{name}", **fields)


def index(name, field):
    blob = function_blob.encode_index_function(function_blob.field_function(field))
    return name, b64encode(blob).decode()


class World:
    def __init__(self):
        self.catalog = Catalog()
        self.catalog.apply((int(Kind.CREATE_DATABASE), "own", "test"))
        source = {"id": "main", "url": "rethinkdb://there", "databases": []}
        self.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES.name, "main", source))

    def sync(self, *tables, databases=((SHOP, "shop"), (TEST, "test")), unavailable=(), unchosen=(), **fields):
        """Applies a source catalog and returns the problems."""
        source = SourceCatalog(
            tables=list(tables),
            databases=dict(databases),
            all_databases=[key for key, _ in databases],
            all_tables=[*(schema.id for schema in tables), *unavailable, *unchosen],
            unavailable=[TableRef(key, "", "") for key in unavailable],
            **fields,
        )
        change = SchemaSync(self.catalog, count(self.catalog.next_id).__next__, "main", source)
        change.plan()
        for effect in change.effects:
            self.catalog.apply(effect)
        return change.problems

    def names(self):
        return {
            f"{self.catalog.databases_by_uuid[row.database].name}.{row.name}": row.uuid
            for row in self.catalog.tables.values()
        }


@pytest.fixture
def world():
    return World()


def test_tables_keep_their_ids_and_databases_match_by_name(world):
    assert world.sync(table("a"), table("b", db="test")) == {}
    assert world.names() == {"shop.a": uuid("a"), "test.b": uuid("b")}
    assert world.catalog.databases["shop"].uuid == SHOP
    assert world.catalog.databases["test"].uuid == "own"


def test_unchanged_catalog_has_no_effects(world):
    tables = [table("a", indexes=[index("x", "x")]), table("b")]
    world.sync(*tables)
    revision = world.catalog.revision
    world.sync(*tables)
    assert world.catalog.revision == revision


def test_tables_can_swap_names(world):
    world.sync(table("a"), table("b"))
    world.sync(table("b", key="a"), table("a", key="b"))
    assert world.names() == {"shop.b": uuid("a"), "shop.a": uuid("b")}


def test_dropped_table_is_dropped_and_unavailable_one_is_kept(world):
    world.sync(table("a"), table("b"), table("c"))
    world.sync(table("a"), unavailable=[uuid("b")])
    assert set(world.names()) == {"shop.a", "shop.b"}
    assert set(world.catalog.documents(REPLICATED_TABLES.name)) == {uuid("a"), uuid("b")}


def test_renamed_database_keeps_its_tables(world):
    world.sync(table("a"))
    world.sync(table("a", db="store"), databases=[(SHOP, "store"), (TEST, "test")])
    assert set(world.names()) == {"store.a"}
    assert set(world.catalog.databases) == {"store", "test"}


def test_index_with_changed_function_is_rebuilt(world):
    world.sync(table("a", indexes=[index("x", "x"), index("y", "y")]))
    before = {name: found.index_id for name, found in next(iter(world.catalog.tables.values())).indexes.items()}
    world.sync(table("a", indexes=[index("x", "z"), index("y", "y")]))
    after = {name: found.index_id for name, found in next(iter(world.catalog.tables.values())).indexes.items()}
    assert after["y"] == before["y"]
    assert after["x"] != before["x"]


def test_unsupported_function_is_reported_every_time(world):
    odd = "odd", b64encode(b"not a function").decode()
    for _ in range(2):
        problems = world.sync(table("a", indexes=[odd]))
        assert "`odd`" in problems[uuid("a")]
    assert world.sync(table("a")) == {}


def test_local_table_with_same_name_is_kept(world):
    world.catalog.apply((int(Kind.CREATE_TABLE), 1, "mine", "own", "b", "id", {}))
    assert "`b`" in world.sync(table("b", db="test"))[uuid("b")]
    assert world.names() == {"test.b": "mine"}
    assert read_only_reasons(world.catalog) == {}


def test_different_cluster_is_rejected(world):
    world.sync(table("a"))
    revision = world.catalog.revision
    with pytest.raises(SourceIdentityChanged):
        world.sync(databases=[("33333333-0000-4000-8000-000000000003", "test")])
    assert world.catalog.revision == revision


def test_replicas_are_read_only_until_replication_stops(world):
    world.sync(table("a"))
    [found] = world.catalog.tables
    assert set(read_only_reasons(world.catalog)) == {found, SHOP}
    for effect in stop_replication_effects(world.catalog):
        world.catalog.apply(effect)
    assert read_only_reasons(world.catalog) == {}
    assert set(world.names()) == {"shop.a"}


def test_deselected_table_becomes_writable(world):
    world.sync(table("a"), table("b"))
    world.sync(table("a"), unchosen=[uuid("b")], missing={"shop.bb": ""})
    assert set(world.catalog.documents(REPLICATED_TABLES.name)) == {uuid("a"), uuid("b")}, (
        "a mistyped name must not end replication"
    )
    world.sync(table("a"), unchosen=[uuid("b")])
    assert set(world.names()) == {"shop.a", "shop.b"}
    assert set(world.catalog.documents(REPLICATED_TABLES.name)) == {uuid("a")}


def test_local_table_is_adopted_only_with_replace(world):
    tables = [table("a", indexes=[index("x", "x"), index("y", "y")]), table("b", primary_key="b")]
    world.sync(*tables)
    [old, _] = world.catalog.tables.values()
    source = world.catalog.documents(SOURCES.name)["main"]
    for effect in stop_replication_effects(world.catalog):
        world.catalog.apply(effect)
    own_index = {"function": [69, [[2, [1]], [170, [[10, [1]], "own"]]]], "multi": False, "geo": False}
    world.catalog.apply((int(Kind.CREATE_INDEX), old.table_id, 99, "own", own_index))
    kept = old.indexes["x"].index_id
    world.catalog.apply(Constraints((Unique(kept, 1),), Expiry(kept)).effects(old)[0])
    world.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES.name, "main", source))
    assert "--replace" in world.sync(*tables)[uuid("a")]

    world.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES.name, "main", {**source, "replace": True}))
    tables = [table("a", indexes=[index("x", "x"), index("y", "z")]), table("b")]
    assert uuid("b") in world.sync(*tables), "its primary key differs"
    [adopted, _] = world.catalog.tables.values()
    assert (adopted.table_id, set(adopted.indexes)) == (old.table_id, {"x", "y"})
    assert adopted.indexes["x"].index_id < 99 < adopted.indexes["y"].index_id
    assert constraints_of(adopted) == NO_CONSTRAINTS, "they would refuse or delete the source's rows"
    assert adopted.table_id in read_only_reasons(world.catalog)
    assert not world.catalog.documents(SOURCES.name)["main"]["replace"], "it applies once"


def test_briefly_unlisted_database_is_kept(world):
    world.sync(table("a"))
    world.sync(databases=((TEST, "test"),), unavailable=[uuid("a")], unlisted_databases=[SHOP])
    assert world.names() == {"shop.a": uuid("a")}
    world.sync(databases=((TEST, "test"),))
    assert SHOP not in world.catalog.databases_by_uuid
