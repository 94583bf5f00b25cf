"""What a source lists, and what is concluded from what it does not list."""

from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.migration.cutover.worker.fence import FENCE_MARKER
from rewinddb.migration.replication.worker import catalog_reader
from rewinddb.migration.replication.worker.absence import ABSENCE_GRACE_S
from rewinddb.migration.replication.worker.catalog_reader import INDEX_REFRESH_S, CatalogReader
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Selection
from tests.backup.small_peer import SmallPeer
from tests.whole_server import in_thread, whole_server


class Source:
    """A RethinkDB's system tables, and a clock. `tables`: by id, as (database, name)."""

    def __init__(self):
        self.databases = {"d1": "shop"}
        self.tables = {"a": ("shop", "orders"), "b": ("shop", "people")}
        self.users = ["admin", "app"]
        self.permissions = []
        self.changes = {}  # of rows of `table_config`
        self.followed = None  # the source's own sources; a RethinkDB has no table of those
        self.now_s = 0.0

    def is_open(self):
        return True

    def _start(self, query, **options):
        answers = {
            "db_config": lambda: [{"id": key, "name": name} for key, name in self.databases.items()],
            "table_config": lambda: [self._config(key, *place) for key, place in self.tables.items()],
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


def reader(source, only=(), followed=None, **before):
    return CatalogReader(source, Selection.parse(only), followed or {}, seconds=lambda: source.now_s, **before)


def names(told, kind="tables"):
    return [row["name"] for row in told[kind]]


def test_only_chosen_tables_are_told_of_wherever_they_stand(source):
    source.databases["d2"] = "logs"
    source.tables |= {"c": ("logs", "errors"), "d": ("shop", "notes")}
    assert names(reader(source, ["shop.people", "logs"]).read()) == ["people", "errors"]
    assert names(reader(source, ["shop.notes"]).read()) == ["notes"]


def test_a_table_of_a_deleted_database_stops_no_other(source):
    source.tables["c"] = ("__deleted_database__", "orphan")
    told = reader(source).read()
    assert names(told) == ["orders", "people"]
    assert told["unavailable"] == []
    told = reader(source, followed={"c": "old.orphan"}).read()
    assert names(told, "unavailable") == ["orphan"]
    assert "c" in told["all_tables"]


@pytest.mark.parametrize(
    "changes",
    [
        {"error": "None of the replicas can be reached."},
        {"write_hook": {}},
        {"write_hook": {"function": "no binary"}},
        {
            "write_hook": {"function": {"data": "AA=="}, "query": f"r.error('{FENCE_MARKER}')"}
        },  # it hides the table's own
    ],
)
def test_a_table_that_cannot_be_understood_stops_no_other(source, changes):
    source.changes["a"] = changes
    told = reader(source).read()
    assert names(told) == ["people"]
    assert names(told, "unavailable") == ["orders"]


def test_what_a_source_that_has_just_started_does_not_list_is_not_gone_at_once(source):
    asked = reader(source, followed={"a": "shop.orders", "b": None}, databases=["d1", "d2"], users=["app", "bob"])
    del source.tables["a"], source.tables["b"]
    source.users.remove("app")
    for source.now_s in (0.0, ABSENCE_GRACE_S / 2):
        told = asked.read()
        assert told["all_tables"] == ["a", "b"]
        assert [row["id"] for row in told["unavailable"]] == ["a", "b"]
        assert (told["all_databases"], told["doubtful_databases"]) == (["d1"], ["d2"])
        assert told["users"] == {"admin": [], "app": None, "bob": None}
    source.tables["b"] = ("shop", "people")
    source.now_s = ABSENCE_GRACE_S
    told = asked.read()
    assert (names(told), told["unavailable"], told["all_tables"]) == (["people"], [], ["b"])
    assert told["doubtful_databases"] == []
    assert told["users"] == {"admin": []}


def test_a_table_whose_name_another_one_has_is_gone_at_once(source):
    asked = reader(source)
    asked.read()
    del source.tables["a"]
    source.tables["c"] = ("shop", "orders")
    told = asked.read()
    assert told["all_tables"] == ["b", "c"]
    assert told["unavailable"] == []


def test_tables_that_were_not_chosen_are_not_missed(source):
    asked = reader(source, only=["shop.people"])
    asked.read()
    del source.tables["a"]
    told = asked.read()
    assert told["unavailable"] == []
    assert told["all_tables"] == ["a", "b"]


def test_a_table_stays_chosen_under_another_name(source):
    asked = reader(source, only=["shop.people"])
    asked.read()
    source.tables["b"] = ("shop", "persons")
    [told] = asked.read()["tables"]
    assert (told["name"], told["chosen"]) == ("persons", "shop.people")
    [told] = reader(source, only=["shop.people"], followed={"b": "shop.people"}).read()["tables"]
    assert (told["name"], told["chosen"]) == ("persons", "shop.people")
    assert names(reader(source, only=["shop.orders"], followed={"b": "shop.people"}).read()) == ["orders"]


def test_a_copy_of_another_server_is_no_source(source):
    source.followed = []
    asked = reader(source)
    assert names(asked.read()) == ["orders", "people"]
    source.followed = ["rethinkdb://first:28015"]
    with pytest.raises(ToolFailed, match="is a copy itself: it follows rethinkdb://first:28015"):
        asked.read()


def test_a_table_that_does_not_tell_of_its_indexes_is_neither_changed_nor_gone(source):
    source.changes["a"] = {"indexes": ["n"]}
    told = reader(source).read()
    assert (names(told), names(told, "unavailable")) == (["people"], ["orders"])


def test_a_lost_connection_says_nothing_of_the_source(source):
    """Least of all that it is no copy itself."""
    for indexes, followed in ((["n"], []), ([], None)):
        source.changes["a"], source.followed = {"indexes": indexes}, followed
        asked = reader(source)
        source.is_open = lambda: False
        with pytest.raises(ReqlOpFailedError):
            asked.read()
        source.is_open, source.followed = lambda: True, ["rethinkdb://first:28015"]
        with pytest.raises(ToolFailed, match="is a copy itself"):
            asked.read()


def test_databases_are_told_of_that_are_chosen_or_have_a_chosen_table(source):
    source.databases = {"d3": "logs", "d2": "empty", "d1": "shop"}
    source.tables = {"c": ("logs", "errors"), **source.tables}
    for only, databases, tables in (
        ([], ["shop", "empty", "logs"], ["orders", "people", "errors"]),
        (["empty", "shop.people"], ["shop", "empty"], ["people"]),
    ):
        told = reader(source, only).read()
        assert (names(told, "databases"), names(told)) == (databases, tables)
        assert (told["all_databases"], told["all_tables"]) == (["d1", "d2", "d3"], ["a", "b", "c"])


def test_chosen_names_that_the_source_does_not_have_are_told_with_those_that_it_has(source):
    told = reader(source, ["shop", "shop.people", "shop.peopel", "shpo"]).read()
    hints = {row["name"]: row["hint"] for row in told["missing"]}
    assert hints.keys() == {"shop.peopel", "shpo"}
    assert "shop.people" in hints["shop.peopel"] and "shop" in hints["shpo"]


def test_a_table_of_which_nobody_knows_why_it_was_chosen_stays_so(source):
    asked = reader(source, only=["shop.people"], followed={"a": None})
    assert [(row["name"], row["chosen"]) for row in asked.read()["tables"]] == [
        ("orders", None),
        ("people", "shop.people"),
    ]


def test_a_table_that_is_not_listed_is_told_of_by_its_last_name(source):
    asked = reader(source, followed={"c": "shop.notes.old", "d": None})
    source.tables["a"] = ("shop", "renamed")
    asked.read()
    del source.tables["a"]
    assert asked.read()["unavailable"] == [
        {"id": "a", "db": "shop", "name": "renamed"},
        {"id": "c", "db": "shop", "name": "notes.old"},
        {"id": "d", "db": "", "name": ""},
    ]


def test_permissions_are_told_in_order_and_not_those_of_a_user_who_is_not_listed_yet(source):
    keys = (["app", "d1", "a"], ["late"], ["app"], ["app", "d1"])
    source.permissions = [{"id": key, "permissions": {"read": True}} for key in keys]
    told = reader(source).read()
    assert told["users"] == {"admin": [], "app": [[place, {"read": True}] for place in ([], ["d1"], ["d1", "a"])]}
    assert told["users_error"] is None


def test_indexes_are_asked_for_when_settings_change_and_else_now_and_then(monkeypatch):
    """And a source without a table of sources is asked for that once."""
    now_s, peer, table = 100.0, SmallPeer(), r.table("t")
    monkeypatch.setattr(catalog_reader, "time", SimpleNamespace(monotonic=lambda: now_s))
    for name in ("t", "plain"):
        peer.make_table(name, [])
    peer.run(table.index_create("a"))
    asked = CatalogReader(peer.connect(), Selection.parse([]), {})

    def look():
        """Whether the told indexes are the table's, and how often they were asked for."""
        told = asked.read()["tables"][0]["indexes"]
        present = peer.run(table.index_status())
        wanted = [{"name": index["index"], "function": index["function"]["data"]} for index in present]
        return told == wanted, len(peer.asked_of("index_status"))

    assert [look(), look()] == [(True, 1)] * 2
    peer.run(table.index_create("b"))
    assert [look(), look()] == [(True, 2)] * 2
    peer.run(table.index_drop("a"))
    peer.run(table.index_create("a", r.row["other"]))
    now_s += INDEX_REFRESH_S - 1
    assert look() == (False, 2)
    now_s += 1
    assert look() == (True, 3)
    assert sum("'sources'" in str(query) for query in peer.asked) == 1


@pytest.fixture
def server(tmp_path):
    with whole_server(tmp_path / "source") as server:
        yield server


@in_thread
def test_what_a_running_source_tells(server):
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
        told = CatalogReader(connection, Selection.parse([]), {}).read()
    with server.connect(user="eve") as connection:
        heard = CatalogReader(connection, Selection.parse([]), {}).read()
    [found] = told["tables"]
    assert found.pop("write_hook")
    assert found == {
        "id": table,
        "db": "shop",
        "name": "orders",
        "primary_key": "number",
        "durability": "soft",
        "write_acks": "majority",
        "chosen": "shop.orders",
        "indexes": [{"name": "pair", "function": index}],
    }
    assert told["users"]["ann"] == [[[], {"read": True}], [[database, table], {"write": True}]]
    assert names(heard) == ["orders"]
    assert heard["users"] is None and "`grant` on the table lets others" in heard["users_error"]
