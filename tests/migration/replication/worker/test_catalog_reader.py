"""Reading the source's catalog, and what is concluded from objects that it does not list."""

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.migration.cutover.worker.write_block import BLOCK_MARKER
from rewinddb.migration.replication.worker.catalog_reader import INDEX_REFRESH_S, CatalogReader
from rewinddb.migration.replication.worker.messages import Delays, ReadSource, TableRef, TableSchema
from rewinddb.model.errors import ToolFailed
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.whole_server import in_thread, whole_server


class Source:
    """The system tables of a RethinkDB, and a clock. `tables` maps IDs to (database, name)."""

    def __init__(self):
        self.databases = {"d1": "shop"}
        self.tables = {"a": ("shop", "orders"), "b": ("shop", "people")}
        self.users = ["admin", "app"]
        self.permissions = []
        self.servers = {"one": "s1", "two": "s2"}
        self.changes = {}  # overrides for rows of `table_config`
        self.followed = None  # rows of `sources`; None for RethinkDB, which has no such table
        self.now_s = 0.0

    def is_open(self):
        return True

    def _start(self, query, **options):
        answers = {
            "db_config": lambda: [{"id": key, "name": name} for key, name in self.databases.items()],
            "table_config": lambda: [self._config(key, *scope) for key, scope in self.tables.items()],
            "server_config": lambda: [{"id": key, "name": name} for name, key in self.servers.items()],
            "users": lambda: [{"id": name} for name in self.users],
            "permissions": lambda: self.permissions,
        }
        if self.followed is not None:
            answers["sources"] = lambda: self.followed
        for name, answer in answers.items():
            if str(query).startswith(f"r.db('rethinkdb').table('{name}'"):
                return answer()
        raise ReqlOpFailedError(f"There is no such table: {query}")

    def _config(self, key, database, name):
        row = {"id": key, "db": database, "name": name, "primary_key": "id", "durability": "hard"}
        return {**row, "write_acks": "majority", "indexes": [], "write_hook": None, **self.changes.get(key, {})}


@pytest.fixture
def source():
    return Source()


def make_reader(source, only=(), followed=None, **before):
    return CatalogReader(
        source, ReadSource(url="", only=list(only), tables=followed or {}, **before), lambda: source.now_s
    )


def names(listing, kind="tables"):
    return [row.name for row in getattr(listing, kind)]


def test_only_selected_tables_are_reported(source):
    source.databases["d2"] = "logs"
    source.tables |= {"c": ("logs", "errors"), "d": ("shop", "notes")}
    assert names(make_reader(source, ["shop.people", "logs"]).read()) == ["people", "errors"]
    assert names(make_reader(source, ["shop.notes"]).read()) == ["notes"]


def test_table_of_deleted_database_does_not_block_others(source):
    source.tables["c"] = ("__deleted_database__", "orphan")
    listing = make_reader(source).read()
    assert names(listing) == ["orders", "people"]
    assert listing.unavailable == []
    listing = make_reader(source, followed={"c": "old.orphan"}).read()
    assert names(listing, "unavailable") == ["orphan"]
    assert "c" in listing.all_tables


@pytest.mark.parametrize(
    "changes",
    [
        {"error": "None of the replicas can be reached."},
        {"write_hook": {}},
        {"write_hook": {"function": "no binary"}},
        {"write_hook": {"function": {"data": "AA=="}, "query": f"r.error('{BLOCK_MARKER}')"}},  # a write block
    ],
)
def test_unreadable_table_does_not_block_others(source, changes):
    source.changes["a"] = changes
    listing = make_reader(source).read()
    assert names(listing) == ["people"]
    assert names(listing, "unavailable") == ["orders"]


def test_unlisted_objects_are_dropped_only_after_grace_period(source):
    reader = make_reader(source, followed={"a": "shop.orders", "b": None}, databases=["d1", "d2"], users=["app", "bob"])
    del source.tables["a"], source.tables["b"]
    source.users.remove("app")
    for source.now_s in (0.0, Delays().absence_s / 2):
        listing = reader.read()
        assert listing.all_tables == ["a", "b"]
        assert [row.id for row in listing.unavailable] == ["a", "b"]
        assert (listing.all_databases, listing.unlisted_databases) == (["d1"], ["d2"])
        assert listing.users == {"admin": [], "app": None, "bob": None}
    source.tables["b"] = ("shop", "people")
    source.now_s = Delays().absence_s
    listing = reader.read()
    assert (names(listing), listing.unavailable, listing.all_tables) == (["people"], [], ["b"])
    assert listing.unlisted_databases == []
    assert listing.users == {"admin": []}


def test_table_replaced_by_namesake_is_dropped_at_once(source):
    reader = make_reader(source)
    reader.read()
    del source.tables["a"]
    source.tables["c"] = ("shop", "orders")
    listing = reader.read()
    assert listing.all_tables == ["b", "c"]
    assert listing.unavailable == []


def test_unselected_table_is_not_reported_unavailable(source):
    reader = make_reader(source, only=["shop.people"])
    reader.read()
    del source.tables["a"]
    listing = reader.read()
    assert listing.unavailable == []
    assert listing.all_tables == ["a", "b"]


def test_renamed_table_stays_selected(source):
    reader = make_reader(source, only=["shop.people"])
    reader.read()
    source.tables["b"] = ("shop", "persons")
    [listing] = reader.read().tables
    assert (listing.name, listing.chosen) == ("persons", "shop.people")
    [listing] = make_reader(source, only=["shop.people"], followed={"b": "shop.people"}).read().tables
    assert (listing.name, listing.chosen) == ("persons", "shop.people")
    assert names(make_reader(source, only=["shop.orders"], followed={"b": "shop.people"}).read()) == ["orders"]


def test_replica_is_rejected_as_source(source):
    source.followed = []
    reader = make_reader(source)
    assert names(reader.read()) == ["orders", "people"]
    source.followed = ["rethinkdb://first:28015"]
    with pytest.raises(ToolFailed, match="rethinkdb://first:28015"):
        reader.read()


def test_table_with_unreadable_indexes_is_unavailable(source):
    source.changes["a"] = {"indexes": ["n"]}
    listing = make_reader(source).read()
    assert (names(listing), names(listing, "unavailable")) == (["people"], ["orders"])


def test_lost_connection_raises_and_is_not_cached(source):
    for indexes, followed in ((["n"], []), ([], None)):
        source.changes["a"], source.followed = {"indexes": indexes}, followed
        reader = make_reader(source)
        source.is_open = lambda: False
        with pytest.raises(ReqlOpFailedError):
            reader.read()
        source.is_open, source.followed = lambda: True, ["rethinkdb://first:28015"]
        with pytest.raises(ToolFailed, match="rethinkdb://first:28015"):
            reader.read()


def test_selected_databases_and_those_of_selected_tables_are_reported(source):
    source.databases = {"d3": "logs", "d2": "empty", "d1": "shop"}
    source.tables = {"c": ("logs", "errors"), **source.tables}
    for only, databases, tables in (
        ([], ["shop", "empty", "logs"], ["orders", "people", "errors"]),
        (["empty", "shop.people"], ["shop", "empty"], ["people"]),
    ):
        listing = make_reader(source, only).read()
        assert (list(listing.databases.values()), names(listing)) == (databases, tables)
        assert (listing.all_databases, listing.all_tables) == (["d1", "d2", "d3"], ["a", "b", "c"])


def test_unknown_selected_names_get_suggestions(source):
    listing = make_reader(source, ["shop", "shop.people", "shop.peopel", "shpo"]).read()
    hints = listing.missing
    assert hints.keys() == {"shop.peopel", "shpo"}
    assert "shop.people" in hints["shop.peopel"] and "shop" in hints["shpo"]


def test_table_without_recorded_selection_stays_selected(source):
    reader = make_reader(source, only=["shop.people"], followed={"a": None})
    assert [(row.name, row.chosen) for row in reader.read().tables] == [
        ("orders", None),
        ("people", "shop.people"),
    ]


def test_unlisted_table_is_reported_by_last_name(source):
    reader = make_reader(source, followed={"c": "shop.notes.old", "d": None})
    source.tables["a"] = ("shop", "renamed")
    reader.read()
    del source.tables["a"]
    assert reader.read().unavailable == [
        TableRef("a", "shop", "renamed"),
        TableRef("c", "shop", "notes.old"),
        TableRef("d", "", ""),
    ]


def test_permissions_are_sorted_and_skip_unlisted_users(source):
    keys = (["app", "d1", "a"], ["late"], ["app"], ["app", "d1"])
    source.permissions = [{"id": key, "permissions": {"read": True}} for key in keys]
    listing = make_reader(source).read()
    assert listing.users == {"admin": [], "app": [(scope, {"read": True}) for scope in ((), ("d1",), ("d1", "a"))]}
    assert listing.users_error is None


def test_indexes_are_cached_until_config_changes_or_expiry():
    now_s, peer, table = 100.0, FakeRemoteServer(), r.table("t")
    for name in ("t", "plain"):
        peer.make_table(name, [])
    peer.run(table.index_create("a"))
    reader = CatalogReader(peer.connect(), ReadSource(url=""), lambda: now_s)

    def poll():
        listing = reader.read().tables[0].indexes
        present = peer.run(table.index_status())
        expected = {index["index"]: index["function"]["data"] for index in present}
        return listing == expected, len(peer.queries_ending_in("index_status"))

    assert [poll(), poll()] == [(True, 1)] * 2
    peer.run(table.index_create("b"))
    assert [poll(), poll()] == [(True, 2)] * 2
    peer.run(table.index_drop("a"))
    peer.run(table.index_create("a", r.row["other"]))
    now_s += INDEX_REFRESH_S - 1
    assert poll() == (False, 2)
    now_s += 1
    assert poll() == (True, 3)
    assert sum("'sources'" in str(query) for query in peer.queries) == 1


@pytest.fixture
def server(tmp_path):
    with whole_server(tmp_path / "source") as server:
        yield server


@pytest.mark.slow
@in_thread
def test_catalog_of_running_server(server):
    system, shop = r.db("rethinkdb"), r.db("shop")
    orders = shop.table("orders")
    server.ask(
        r.db_create("shop"),
        shop.table_create("orders", primary_key="number", durability="soft"),
        orders.index_create("pair", [r.row["a"], r.row["b"]]),
        orders.set_write_hook(lambda context, old, new: new),
        system.table("users").insert([{"id": "ann", "password": False}, {"id": "eve", "password": False}]),
        r.grant("ann", {"read": True}),
        orders.grant("ann", {"write": True}),
        system.grant("eve", {"read": True}),
        *(system.table(name).grant("eve", {"read": False}) for name in ("users", "permissions")),
    )
    database, table = server.ask(shop.info()["id"]), server.ask(orders.info()["id"])
    index = server.ask(orders.index_status()[0]["function"], binary_format="raw")["data"]
    with server.connect() as connection:
        listing = CatalogReader(connection, ReadSource(url="")).read()
    with server.connect(user="eve") as connection:
        restricted = CatalogReader(connection, ReadSource(url="")).read()
    [found] = listing.tables
    assert found.write_hook
    assert found == TableSchema(
        table,
        "shop",
        "orders",
        "number",
        {"durability": "soft", "write_acks": "majority"},
        {"pair": index},
        found.write_hook,
        "shop.orders",
    )
    assert listing.users["ann"] == [((), {"read": True}), ((database, table), {"write": True})]
    assert names(restricted) == ["orders"]
    assert restricted.users is None and "`grant`" in restricted.users_error


def reader_after_vanishing(source):
    source.changes["a"] = {"shards": [{"replicas": ["one"]}, {"replicas": ["two"]}]}
    reader = make_reader(source)
    assert reader.read().servers["a"] == ["s1", "s2"]
    del source.tables["a"]
    source.now_s += 1
    return reader


def test_table_whose_servers_are_connected_is_dropped_once_its_feed_has_ended(source):
    reader = reader_after_vanishing(source)
    assert reader.read().unlisted_tables == ["a"]
    assert reader.read(delivering={"a"}, is_urgent=True).unlisted_tables == ["a"]
    assert reader.read(is_urgent=True).all_tables == ["b"]


@pytest.mark.parametrize(("returned", "dropped_s"), [({}, 60), ({"two": "emptied"}, 60), ({"two": "s2"}, 12)])
def test_table_is_not_dropped_while_one_of_its_servers_may_still_announce_it(source, returned, dropped_s):
    reader = reader_after_vanishing(source)
    del source.servers["two"]
    while "a" in reader.read(is_urgent=True).all_tables:
        source.servers |= returned
        source.now_s += 1
    assert source.now_s == dropped_s
