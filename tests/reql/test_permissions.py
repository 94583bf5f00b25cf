"""Who may do what: the rules by themselves, and which term asks for which permission."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.reql.permissions import (
    MAX_CACHED_USERS,
    SYSTEM_DB_UUID,
    UserGrants,
    affects_permissions,
    apply_grant,
    scope_at,
    with_scope,
)
from rewinddb.reql.responses import PARTIAL
from tests.reql.conftest import SmallWorld

SCOPES = st.dictionaries(st.sampled_from(["read", "write", "config"]), st.booleans())
PLACES = st.sampled_from(["d1", "d2", SYSTEM_DB_UUID])
GRANTS = st.fixed_dictionaries(
    {},
    optional={
        "global": SCOPES,
        "databases": st.dictionaries(PLACES, SCOPES),
        "tables": st.dictionaries(st.sampled_from(["t1", "t2"]), SCOPES),
    },
)
T = r.db("test").table("t")
SYSTEM = r.db("rethinkdb")


@given(GRANTS, st.sampled_from(["read", "write", "config"]), PLACES, st.sampled_from(["t1", "t2"]))
def test_the_closest_scope_that_says_something_counts(
    granted: dict[str, Any], permission: str, database: str, table: str
) -> None:
    said = [
        granted.get("tables", {}).get(table, {}).get(permission),
        granted.get("databases", {}).get(database, {}).get(permission),
        None if database == SYSTEM_DB_UUID else granted.get("global", {}).get(permission),
    ]
    closest = next((word for word in said if word is not None), False)
    assert UserGrants(granted).has(permission, database, table) is closest


@pytest.mark.parametrize("of_table", [None, False, True])
@pytest.mark.parametrize("of_database", [None, False, True])
def test_only_a_table_or_its_database_denies(of_table: bool | None, of_database: bool | None) -> None:
    on_table, on_database = ({} if said is None else {"read": said} for said in (of_table, of_database))
    rights = UserGrants({"global": {"read": False}, "databases": {"d1": on_database}, "tables": {"t1": on_table}})
    assert rights.denies("read", "d1", "t1") == (of_table is False or (of_table is None and of_database is False))


def test_what_a_restore_is_bringing_back_is_nobodys_whatever_is_granted() -> None:
    hidden, yes = SCRATCH_UUID + "1", {"read": True}
    rights = UserGrants({"global": yes, "databases": {hidden: yes}, "tables": {"t1": yes}})
    assert (rights.has("read", hidden), rights.has("read", hidden, "t1"), rights.has("read")) == (False, False, True)


@given(GRANTS, SCOPES, st.sampled_from([(), ("d1",), ("d1", "t1")]))
def test_a_grant_changes_one_place_only(
    granted: dict[str, Any], scope: dict[str, bool], place: tuple[str, ...]
) -> None:
    before = orjson.dumps(granted)
    changed = with_scope(granted, place, scope)
    assert scope_at(changed, place) == scope
    assert orjson.dumps(granted) == before
    for other in {(), ("d1",), ("d2",), ("d1", "t1"), ("d1", "t2")} - {place}:
        assert scope_at(changed, other) == scope_at(granted, other)


@given(SCOPES, st.dictionaries(st.sampled_from(["read", "write", "config", "connect"]), st.none() | st.booleans()))
def test_null_leaves_open_and_what_is_not_mentioned_stays(
    scope: dict[str, bool], change: dict[str, bool | None]
) -> None:
    assert apply_grant(scope, change, True) == {
        name: said for name, said in {**scope, **change}.items() if said is not None
    }


@pytest.mark.parametrize(
    ("change", "is_global", "message"),
    [
        (5, True, "Expected an object, got 5."),
        ({"read": 1}, True, "Expected a boolean or null for `read`, got 1."),
        ({"connect": True}, False, "The `connect` permission is only valid at the global scope."),
        ({"b": 1, "a": 2}, True, "Unexpected key(s) `a`, `b`."),
    ],
)
def test_a_wrong_grant_is_refused(change: Any, is_global: bool, message: str) -> None:
    with pytest.raises(ReqlOpFailedError) as caught:
        apply_grant({}, change, is_global)
    assert caught.value.message == message


class Town(SmallWorld):
    """A world with a table and a user `ann`; `as_ann` runs a query as her."""

    def __init__(self) -> None:
        super().__init__()
        self.feeds = hub = FeedHub(self.machine.watched.add, self.machine.watched.discard, lambda wake: wake())
        self.machine.on_changes = hub.on_changes
        self.machine.on_catalog = lambda effect: hub.recheck()
        self.make_table("t", [{"id": at} for at in range(300)])
        self.run(SYSTEM.table("users").insert({"id": "ann", "password": False}))

    def as_ann(self, query: Any, **optargs: Any) -> Any:
        self.user = "ann"
        try:
            return self.run(query, **optargs)
        finally:
            self.user = "admin"

    def open_as_ann(self, query: Any) -> Any:
        self.user = "ann"
        try:
            return self.start(query)
        finally:
            self.user = "admin"


@pytest.fixture
def town() -> Town:
    return Town()


@pytest.fixture
def refusal(town: Town) -> Callable[..., tuple[str, list[int | str]]]:
    """refusal(query) -> (which permission is missing, backtrace)"""

    def find(query: Any) -> tuple[str, list[int | str]]:
        with pytest.raises(ReqlPermissionError) as caught:
            town.as_ann(query)
        words = caught.value.message.split("`")
        assert words[::2] == ["User ", " does not have the required ", " permission."]
        assert words[1] == "ann"
        return words[3], list(caught.value.path or ())

    return find


@pytest.mark.parametrize(
    ("query", "permission", "path"),
    [
        (T.get(1), "read", []),
        (T.get(1)["id"], "read", []),
        (T.get_all(1, 2), "read", []),
        (T.count(), "read", []),
        (T.map(lambda row: row["id"]).sum(), "read", []),
        (T.info()["name"], "read", [0]),
        (T.changes(), "read", []),
        (T.get(1).changes(), "read", []),
        (T.insert({"id": 2}), "write", []),
        (T.get(1).update({"a": 1}), "write", []),
        (T.get(1).delete(), "write", []),
        (T.delete(), "read", []),
        (T.sync(), "write", []),
        (r.expr([1]).for_each(lambda row: T.insert({"id": row})), "write", [1, 1]),
        (T.insert({"id": 2}, ignore_write_hook=True), "config", []),
        (T.index_create("x"), "config", []),
        (T.index_drop("x"), "config", []),
        (T.index_rename("x", "y"), "config", []),
        (T.set_write_hook(None), "config", []),
        (T.get_write_hook(), "config", []),
        (T.config(), "config", []),
        (T.reconfigure(shards=1, replicas=1), "config", []),
        (T.reconfigure(emergency_repair="unsafe_rollback"), "config", []),
        (T.rebalance(), "config", []),
        (r.db("test").config(), "config", []),
        (r.db("test").reconfigure(shards=1, replicas=1), "config", []),
        (r.db("test").table_create("x"), "config", []),
        (r.db("test").table_drop("t"), "config", []),
        (r.db_create("x"), "config", []),
        (r.db_drop("test"), "config", []),
        (r.http("http://localhost/"), "connect", []),  # this world has nothing that could ask it
        (r.grant("ann", {"read": True}), "read", []),
        (SYSTEM.table("users"), "read", []),
        (SYSTEM.table("users").get("ann"), "read", []),
        (SYSTEM.table("users").get("ann").update({"password": "x"}), "read", []),
        (SYSTEM.table("users").insert({"id": "x", "password": False}), "read", []),
        (SYSTEM.table("users").filter({"id": "ann"})["id"], "read", [0]),
        (SYSTEM.table("users").sync(), "write", []),
        (SYSTEM.table("jobs").changes(), "read", []),
    ],
)
def test_every_term_asks_for_its_permission(
    town: Town, refusal: Callable[..., Any], query: Any, permission: str, path: list[int | str]
) -> None:
    from rewinddb.server.system_tables import SystemTable

    town.system.add(SystemTable("jobs", lambda env, form: []))
    assert refusal(query) == (permission, path)


@pytest.mark.parametrize(
    "query",
    [
        r.expr(1) + 1,
        r.db_list(),
        r.db("test").table_list(),
        T.index_list(),
        T.index_status(),
        T.status(),
        T.wait(),
        T.insert([]),
        SYSTEM.table("users").info(),
    ],
)
def test_what_needs_no_permission(town: Town, query: Any) -> None:
    town.as_ann(query)


def test_a_grant_holds_at_once_though_the_query_is_compiled_already(town: Town) -> None:
    assert town.run(T.get(1)) == {"id": 1}
    with pytest.raises(ReqlPermissionError):
        town.as_ann(T.get(1))
    town.run(T.grant("ann", {"read": True}))
    assert town.as_ann(T.get(1)) == {"id": 1}
    town.run(r.db("test").grant("ann", {"read": False}))
    assert town.as_ann(T.get(1)) == {"id": 1}
    town.run(T.grant("ann", {"read": None}))
    with pytest.raises(ReqlPermissionError):
        town.as_ann(T.get(1))


def test_who_may_not_read_may_not_write(town: Town, refusal: Callable[..., Any]) -> None:
    town.run(r.grant("ann", {"write": True}))
    assert refusal(T.insert({"id": 1000})) == ("write", [])
    town.run(r.grant("ann", {"read": True}))
    assert town.as_ann(T.insert({"id": 1000}))["inserted"] == 1


def test_a_database_is_dropped_only_with_all_its_tables(town: Town, refusal: Callable[..., Any]) -> None:
    town.run(T.grant("ann", {"config": True}))
    for query in (r.db_drop("test"), r.db("test").reconfigure(shards=2, replicas=1), r.db("test").rebalance()):
        assert refusal(query) == ("config", []), "all tables without their database"
    town.run(r.grant("ann", {"config": True}))
    town.run(T.grant("ann", {"config": False}))
    assert refusal(r.db_drop("test")) == ("config", [])
    assert refusal(r.db("test").reconfigure(shards=2, replicas=1)) == ("config", [])
    town.run(T.grant("ann", {"config": True}))
    assert town.as_ann(r.db_drop("test"))["tables_dropped"] == 1


def test_a_permission_that_is_taken_away_ends_streams(town: Town) -> None:
    town.run(r.grant("ann", {"read": True}))
    answer = town.open_as_ann(T.map(lambda row: row))
    answer = answer if answer.cursor is not None else town.open_as_ann(T)
    town.run(r.grant("ann", {"read": False}))
    if answer.kind == PARTIAL:
        with pytest.raises(ReqlPermissionError):
            while answer.kind == PARTIAL:
                answer = answer.cursor.next_batch()


def test_a_permission_that_is_taken_away_ends_feeds(town: Town) -> None:
    town.run(r.grant("ann", {"read": True}))
    cursor = town.open_as_ann(T.changes()).cursor
    town.run(T.insert({"id": "new"}))
    town.run(r.grant("ann", {"read": False}))
    with pytest.raises(ReqlPermissionError):
        cursor.first_batch()


def test_nobody_is_granted_anything_who_is_not_there(town: Town) -> None:
    with pytest.raises(ReqlOpFailedError, match="User `bob` not found"):
        town.run(r.grant("bob", {"read": True}))
    with pytest.raises(ReqlOpFailedError, match="permissions of the user `admin` can't be modified"):
        town.run(r.grant("admin", {"read": False}))


def test_a_user_who_is_gone_may_nothing(town: Town) -> None:
    town.run(r.grant("ann", {"read": True}))
    town.run(SYSTEM.table("users").get("ann").delete())
    with pytest.raises(ReqlPermissionError):
        town.as_ann(T.get(1))
    town.run(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    with pytest.raises(ReqlPermissionError):
        town.as_ann(T.get(1))  # the grants went with her


def test_system_tables_inherit_nothing_and_some_are_for_admin_alone(town: Town, refusal: Callable[..., Any]) -> None:
    town.run(r.grant("ann", {"read": True, "write": True, "config": True}))
    assert refusal(SYSTEM.table("users").count()) == ("read", [])
    town.run(SYSTEM.grant("ann", {"read": True}))
    assert town.as_ann(SYSTEM.table("users").count()) == 1
    assert refusal(SYSTEM.table("users").get("ann").delete()) == ("write", [])
    assert refusal(SYSTEM.table("user_credentials").count()) == ("admin", [])
    assert refusal(SYSTEM.table("_debug_scratch").count()) == ("admin", [])
    town.run(SYSTEM.table("permissions").grant("ann", {"write": True}))
    assert town.as_ann(r.grant("ann", {"connect": True}))["granted"] == 1


# ---- rights are remembered until the catalog's revision changes --------------------------------------------------

PERMISSIONS = SYSTEM.table("permissions")
OTHER = "0de00000-0000-4000-8000-000000000000"


def permissions_row(town: Town, table: str | None = None) -> Any:
    """Ann's row on database `test`, or on one of its tables."""
    database = town.data.catalog.databases["test"]
    return PERMISSIONS.get(["ann", database.uuid, *([] if table is None else [database.tables[table].uuid])])


def move_away(town: Town) -> None:
    """A table goes to another database, as a restore or a followed server's change moves it."""
    table = town.data.catalog.databases["test"].tables["t"]
    town.apply((Kind.CREATE_DATABASE, OTHER, "other"), (Kind.ALTER_TABLE, table.table_id, {"database": OTHER}))


def replace(town: Town) -> None:
    """What a restore does at its end: one entry drops a table and gives its name to another one."""
    town.make_table("restored", [{"id": 1}])
    tables = town.data.catalog.databases["test"].tables
    town.apply((Kind.DROP_TABLE, tables["t"].table_id), (Kind.ALTER_TABLE, tables["restored"].table_id, {"name": "t"}))


WAYS: dict[str, tuple[Any, Callable[[Town], object]]] = {
    "grant for everything": (r, lambda town: town.run(r.grant("ann", {"read": False}))),
    "grant for a database": (r.db("test"), lambda town: town.run(r.db("test").grant("ann", {"read": None}))),
    "grant for a table": (r, lambda town: town.run(T.grant("ann", {"read": False}))),
    "row of permissions changed": (
        r.db("test"),
        lambda town: town.run(permissions_row(town).update({"permissions": {"read": False}})),
    ),
    "row of permissions deleted": (T, lambda town: town.run(permissions_row(town, "t").delete())),
    "row of permissions inserted": (
        r,
        lambda town: town.run(
            PERMISSIONS.insert(
                {
                    "id": ["ann", town.data.catalog.databases["test"].uuid],
                    "permissions": {"read": False},
                }
            )
        ),
    ),
    "user deleted": (r, lambda town: town.run(SYSTEM.table("users").get("ann").delete())),
    "user made anew": (
        r,
        lambda town: (
            town.run(SYSTEM.table("users").get("ann").delete()),
            town.run(SYSTEM.table("users").insert({"id": "ann", "password": False})),
        ),
    ),
    "table made anew": (T, lambda town: (town.run(r.db("test").table_drop("t")), town.make_table("t", [{"id": 1}]))),
    "table renamed": (
        T,
        lambda town: (town.run(T.config().update({"name": "u"})), town.make_table("t", [{"id": 1}])),
    ),
    "table restored": (T, replace),
    "table moved": (r.db("test"), lambda town: (move_away(town), town.make_table("t", [{"id": 1}]), town.run(
        r.db("test").grant("ann", {"read": None})))),
    "database made anew": (
        r.db("test"),
        lambda town: (
            town.run(r.db_drop("test")),
            town.run(r.db_create("test")),
            town.run(r.db("test").table_create("t")),
        ),
    ),
    "database renamed": (
        r.db("test"),
        lambda town: (
            town.run(r.db("test").config().update({"name": "old"})),
            town.run(r.db_create("test")),
            town.run(r.db("test").table_create("t")),
        ),
    ),
}  # fmt: skip


def inline(town: Town, query: Any) -> Any:
    return town.evaluator.try_inline(ReQLEncoder().encode([1, query, {}]).encode(), town.context("ann"))


@pytest.mark.parametrize("way", WAYS)
def test_a_right_that_is_taken_away_counts_from_the_next_query_on(town: Town, way: str) -> None:
    place, take_away = WAYS[way]
    town.run(place.grant("ann", {"read": True, "write": True}))
    reads, writes = [T.get(1), T.get(1)["id"], T.get_all(1).count()], [T.get(1).update({"n": r.row["id"]})]
    for query in [*reads, *writes, *reads]:
        town.as_ann(query)
        town.run(T.get(1).replace({"id": 1}))
        assert inline(town, query) is not None
    revision = town.data.catalog.revision
    take_away(town)
    assert town.data.catalog.revision > revision
    for query in [*reads, *writes]:
        assert inline(town, query) is None
        with pytest.raises(ReqlPermissionError):
            town.as_ann(query)


def test_whatever_changes_rights_on_a_table_has_its_changefeeds_ask_again() -> None:
    catalog = Catalog()
    one, two = "0de00000-0000-4000-8000-000000000001", "0de00000-0000-4000-8000-000000000002"
    granted = {"permissions": {"databases": {one: {"read": True}}}}
    changes: list[Any] = [
        (Kind.CREATE_DATABASE, one, "one"),
        (Kind.CREATE_DATABASE, two, "two"),
        (Kind.CREATE_TABLE, 1, "7ab", one, "t", "id", {}),
        (Kind.PUT_SYSTEM, "users", "ann", granted),
        (Kind.ALTER_TABLE, 1, {"database": two}),
        (Kind.RENAME_DATABASE, two, "three"),
        (Kind.PUT_SYSTEM, "users", "ann", {"permissions": {"tables": {"7ab": {"read": True}}}}),
        (Kind.ALTER_TABLE, 1, {"name": "u"}),
        (Kind.DELETE_SYSTEM, "users", "ann"),
    ]

    def may() -> bool:
        table = catalog.tables.get(1)
        rights = UserGrants(catalog.documents("users").get("ann", {}).get("permissions", {}))
        return table is not None and rights.has("read", table.database, table.uuid)

    seen = []
    for effect in changes:
        before = may()
        catalog.apply(effect)
        if may() != before:
            seen.append(may())
            assert affects_permissions(effect)
    assert seen == [True, False, True, False]
    others: list[Any] = [(Kind.PUT_SYSTEM, "backups", "b", {}), (Kind.CREATE_DATABASE, "users", "users")]
    assert not any(map(affects_permissions, others)), "else all feeds would ask again for each step of a job"


def test_a_table_that_goes_to_another_database_is_followed_no_more_by_who_may_not(town: Town) -> None:
    town.machine.on_catalog = lambda effect: affects_permissions(effect) and town.feeds.recheck()
    town.run(r.db("test").grant("ann", {"read": True}))
    cursor = town.open_as_ann(T.changes()).cursor
    move_away(town)
    town.run(r.db("other").table("t").insert({"id": "new"}))
    with pytest.raises(ReqlPermissionError):
        cursor.first_batch()


def test_rights_are_remembered_of_so_many_users(town: Town) -> None:
    for number in range(MAX_CACHED_USERS + 5):
        assert town.permissions.of(f"user {number}").user == f"user {number}"
    assert len(town.permissions._known) <= MAX_CACHED_USERS
