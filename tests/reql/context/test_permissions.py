"""The permission rules, and the permission that each term requires."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import convert
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.log.effect import Kind
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.model.users import SYSTEM_DB_UUID, UserGrants, current_grants
from rewinddb.reql.context.permissions import MAX_CACHED_USERS, affects_permissions, apply_grant
from rewinddb.reql.context.responses import PARTIAL
from rewinddb.reql.feeds.hub import FeedHub
from tests.reql.conftest import SmallWorld
from tests.user_documents import user_effect

SCOPES = st.dictionaries(st.sampled_from(["read", "write", "config"]), st.booleans())
DATABASES = st.sampled_from(["d1", "d2", SYSTEM_DB_UUID])
GRANTS = st.fixed_dictionaries(
    {},
    optional={
        "global": SCOPES,
        "databases": st.dictionaries(DATABASES, SCOPES),
        "tables": st.dictionaries(st.sampled_from(["t1", "t2"]), SCOPES),
    },
)
T = r.db("test").table("t")
SYSTEM = r.db("rethinkdb")


@given(GRANTS, st.sampled_from(["read", "write", "config"]), DATABASES, st.sampled_from(["t1", "t2"]))
def test_narrowest_scope_wins(granted: dict[str, Any], permission: str, database: str, table: str) -> None:
    setting = [
        granted.get("tables", {}).get(table, {}).get(permission),
        granted.get("databases", {}).get(database, {}).get(permission),
        None if database == SYSTEM_DB_UUID else granted.get("global", {}).get(permission),
    ]
    narrowest = next((value for value in setting if value is not None), False)
    assert convert(granted, UserGrants).has(permission, database, table) is narrowest


@pytest.mark.parametrize("of_table", [None, False, True])
@pytest.mark.parametrize("of_database", [None, False, True])
def test_denies_ignores_the_global_scope(of_table: bool | None, of_database: bool | None) -> None:
    on_table, on_database = ({} if setting is None else {"read": setting} for setting in (of_table, of_database))
    grants = UserGrants(global_scope={"read": False}, databases={"d1": on_database}, tables={"t1": on_table})
    assert grants.denies("read", "d1", "t1") == (of_table is False or (of_table is None and of_database is False))


def test_restore_scratch_tables_ignore_grants() -> None:
    hidden, yes = SCRATCH_UUID + "1", {"read": True}
    grants = UserGrants(global_scope=yes, databases={hidden: yes}, tables={"t1": yes})
    assert (grants.has("read", hidden), grants.has("read", hidden, "t1"), grants.has("read")) == (False, False, True)


@given(GRANTS, SCOPES, st.sampled_from([(), ("d1",), ("d1", "t1")]))
def test_grant_changes_only_its_target(
    granted: dict[str, Any], scope: dict[str, bool], target: tuple[str, ...]
) -> None:
    grants = convert(granted, UserGrants)
    changed = grants.with_scope(target, scope)
    assert changed.scope_at(target) == scope
    assert grants == convert(granted, UserGrants)
    for other in {(), ("d1",), ("d2",), ("d1", "t1"), ("d1", "t2")} - {target}:
        assert changed.scope_at(other) == grants.scope_at(other)


@given(SCOPES, st.dictionaries(st.sampled_from(["read", "write", "config", "connect"]), st.none() | st.booleans()))
def test_null_unsets_and_omitted_permissions_are_kept(scope: dict[str, bool], change: dict[str, bool | None]) -> None:
    assert apply_grant(scope, change, is_global=True) == {
        name: setting for name, setting in {**scope, **change}.items() if setting is not None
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
def test_invalid_grant_is_rejected(change: Any, is_global: bool, message: str) -> None:
    with pytest.raises(ReqlOpFailedError) as caught:
        apply_grant({}, change, is_global)
    assert caught.value.message == message


class UserWorld(SmallWorld):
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
def world() -> UserWorld:
    return UserWorld()


@pytest.fixture
def denial(world: UserWorld) -> Callable[..., tuple[str, list[int | str]]]:
    """refusal(query) -> (which permission is missing, backtrace)"""

    def find(query: Any) -> tuple[str, list[int | str]]:
        with pytest.raises(ReqlPermissionError) as caught:
            world.as_ann(query)
        words = caught.value.message.split("`")
        assert words[::2] == ["User ", " does not have the required ", " permission."]
        assert words[1] == "ann"
        return words[3], list(caught.value.path or ())

    return find


@pytest.mark.sampled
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
        (r.http("http://localhost/"), "connect", []),  # this world has no HTTP client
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
def test_every_term_requires_its_permission(
    world: UserWorld, denial: Callable[..., Any], query: Any, permission: str, path: list[int | str]
) -> None:
    from rewinddb.server.system_tables import SystemTable

    world.system.add(SystemTable("jobs", lambda env, form: []))
    assert denial(query) == (permission, path)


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
def test_terms_that_need_no_permission(world: UserWorld, query: Any) -> None:
    assert world.as_ann(query) == world.run(query)


def test_grant_applies_to_cached_queries(world: UserWorld) -> None:
    assert world.run(T.get(1)) == {"id": 1}
    with pytest.raises(ReqlPermissionError):
        world.as_ann(T.get(1))
    world.run(T.grant("ann", {"read": True}))
    assert world.as_ann(T.get(1)) == {"id": 1}
    world.run(r.db("test").grant("ann", {"read": False}))
    assert world.as_ann(T.get(1)) == {"id": 1}
    world.run(T.grant("ann", {"read": None}))
    with pytest.raises(ReqlPermissionError):
        world.as_ann(T.get(1))


def test_write_requires_read(world: UserWorld, denial: Callable[..., Any]) -> None:
    world.run(r.grant("ann", {"write": True}))
    assert denial(T.insert({"id": 1000})) == ("write", [])
    world.run(r.grant("ann", {"read": True}))
    assert world.as_ann(T.insert({"id": 1000}))["inserted"] == 1


def test_db_drop_requires_config_on_all_tables(world: UserWorld, denial: Callable[..., Any]) -> None:
    world.run(T.grant("ann", {"config": True}))
    for query in (r.db_drop("test"), r.db("test").reconfigure(shards=2, replicas=1), r.db("test").rebalance()):
        assert denial(query) == ("config", []), "the tables alone are not enough"
    world.run(r.grant("ann", {"config": True}))
    world.run(T.grant("ann", {"config": False}))
    assert denial(r.db_drop("test")) == ("config", [])
    assert denial(r.db("test").reconfigure(shards=2, replicas=1)) == ("config", [])
    world.run(T.grant("ann", {"config": True}))
    assert world.as_ann(r.db_drop("test"))["tables_dropped"] == 1


def test_revocation_ends_streams(world: UserWorld) -> None:
    world.run(r.grant("ann", {"read": True}))
    answer = world.open_as_ann(T.map(lambda row: row))
    answer = answer if answer.cursor is not None else world.open_as_ann(T)
    world.run(r.grant("ann", {"read": False}))
    if answer.kind == PARTIAL:
        with pytest.raises(ReqlPermissionError):
            while answer.kind == PARTIAL:
                answer = answer.cursor.next_batch()


def test_revocation_ends_feeds(world: UserWorld) -> None:
    world.run(r.grant("ann", {"read": True}))
    cursor = world.open_as_ann(T.changes()).cursor
    world.run(T.insert({"id": "new"}))
    world.run(r.grant("ann", {"read": False}))
    with pytest.raises(ReqlPermissionError):
        cursor.first_batch()


def test_grant_to_unknown_user_or_admin_is_rejected(world: UserWorld) -> None:
    with pytest.raises(ReqlOpFailedError, match="User `bob` not found"):
        world.run(r.grant("bob", {"read": True}))
    with pytest.raises(ReqlOpFailedError, match="permissions of the user `admin` can't be modified"):
        world.run(r.grant("admin", {"read": False}))


def test_deleted_user_loses_all_permissions(world: UserWorld) -> None:
    world.run(r.grant("ann", {"read": True}))
    world.run(SYSTEM.table("users").get("ann").delete())
    with pytest.raises(ReqlPermissionError):
        world.as_ann(T.get(1))
    world.run(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    with pytest.raises(ReqlPermissionError):
        world.as_ann(T.get(1))  # the grants were deleted with the user


def test_system_tables_do_not_inherit_global_grants(world: UserWorld, denial: Callable[..., Any]) -> None:
    world.run(r.grant("ann", {"read": True, "write": True, "config": True}))
    assert denial(SYSTEM.table("users").count()) == ("read", [])
    world.run(SYSTEM.grant("ann", {"read": True}))
    assert world.as_ann(SYSTEM.table("users").count()) == 1
    assert denial(SYSTEM.table("users").get("ann").delete()) == ("write", [])
    assert denial(SYSTEM.table("user_credentials").count()) == ("admin", [])
    assert denial(SYSTEM.table("_debug_scratch").count()) == ("admin", [])
    world.run(SYSTEM.table("permissions").grant("ann", {"write": True}))
    assert world.as_ann(r.grant("ann", {"connect": True}))["granted"] == 1


# ---- permissions are cached until the catalog revision changes --------------------------------------------------

PERMISSIONS = SYSTEM.table("permissions")
OTHER = "0de00000-0000-4000-8000-000000000000"


def permissions_row(world: UserWorld, table: str | None = None) -> Any:
    """Ann's row on database `test`, or on one of its tables."""
    database = world.data.catalog.databases["test"]
    return PERMISSIONS.get(["ann", database.uuid, *([] if table is None else [database.tables[table].uuid])])


def move_away(world: UserWorld) -> None:
    """Moves the table to another database, as a restore or replication can."""
    table = world.data.catalog.databases["test"].tables["t"]
    world.apply((Kind.CREATE_DATABASE, OTHER, "other"), (Kind.ALTER_TABLE, table.table_id, {"database": OTHER}))


def replace(world: UserWorld) -> None:
    """The last step of a restore: one entry drops a table and gives its name to another."""
    world.make_table("restored", [{"id": 1}])
    tables = world.data.catalog.databases["test"].tables
    world.apply((Kind.DROP_TABLE, tables["t"].table_id), (Kind.ALTER_TABLE, tables["restored"].table_id, {"name": "t"}))


REVOCATIONS: dict[str, tuple[Any, Callable[[UserWorld], object]]] = {
    "global grant": (r, lambda world: world.run(r.grant("ann", {"read": False}))),
    "grant for a database": (r.db("test"), lambda world: world.run(r.db("test").grant("ann", {"read": None}))),
    "grant for a table": (r, lambda world: world.run(T.grant("ann", {"read": False}))),
    "row of permissions changed": (
        r.db("test"),
        lambda world: world.run(permissions_row(world).update({"permissions": {"read": False}})),
    ),
    "row of permissions deleted": (T, lambda world: world.run(permissions_row(world, "t").delete())),
    "row of permissions inserted": (
        r,
        lambda world: world.run(
            PERMISSIONS.insert(
                {
                    "id": ["ann", world.data.catalog.databases["test"].uuid],
                    "permissions": {"read": False},
                }
            )
        ),
    ),
    "user deleted": (r, lambda world: world.run(SYSTEM.table("users").get("ann").delete())),
    "user recreated": (
        r,
        lambda world: (
            world.run(SYSTEM.table("users").get("ann").delete()),
            world.run(SYSTEM.table("users").insert({"id": "ann", "password": False})),
        ),
    ),
    "table recreated": (T, lambda world: (world.run(r.db("test").table_drop("t")), world.make_table("t", [{"id": 1}]))),
    "table renamed": (
        T,
        lambda world: (world.run(T.config().update({"name": "u"})), world.make_table("t", [{"id": 1}])),
    ),
    "table restored": (T, replace),
    "table moved": (r.db("test"), lambda world: (move_away(world), world.make_table("t", [{"id": 1}]), world.run(
        r.db("test").grant("ann", {"read": None})))),
    "database recreated": (
        r.db("test"),
        lambda world: (
            world.run(r.db_drop("test")),
            world.run(r.db_create("test")),
            world.run(r.db("test").table_create("t")),
        ),
    ),
    "database renamed": (
        r.db("test"),
        lambda world: (
            world.run(r.db("test").config().update({"name": "old"})),
            world.run(r.db_create("test")),
            world.run(r.db("test").table_create("t")),
        ),
    ),
}  # fmt: skip


def inline(world: UserWorld, query: Any) -> Any:
    return world.evaluator.try_inline(ReQLEncoder().encode([1, query, {}]).encode(), world.context("ann"))


@pytest.mark.parametrize("name", REVOCATIONS)
def test_revocation_applies_to_the_next_query(world: UserWorld, name: str) -> None:
    target, revoke = REVOCATIONS[name]
    world.run(target.grant("ann", {"read": True, "write": True}))
    reads, writes = [T.get(1), T.get(1)["id"], T.get_all(1).count()], [T.get(1).update({"n": r.row["id"]})]
    for query in [*reads, *writes, *reads]:
        world.as_ann(query)
        world.run(T.get(1).replace({"id": 1}))
        assert inline(world, query) is not None
    revision = world.data.catalog.revision
    revoke(world)
    assert world.data.catalog.revision > revision
    for query in [*reads, *writes]:
        assert inline(world, query) is None
        with pytest.raises(ReqlPermissionError):
            world.as_ann(query)


def test_every_effect_that_changes_permissions_triggers_a_recheck() -> None:
    catalog = Catalog()
    one, two = "0de00000-0000-4000-8000-000000000001", "0de00000-0000-4000-8000-000000000002"
    changes: list[Any] = [
        (Kind.CREATE_DATABASE, one, "one"),
        (Kind.CREATE_DATABASE, two, "two"),
        (Kind.CREATE_TABLE, 1, "7ab", one, "t", "id", {}),
        user_effect("ann", permissions=UserGrants(databases={one: {"read": True}})),
        (Kind.ALTER_TABLE, 1, {"database": two}),
        (Kind.RENAME_DATABASE, two, "three"),
        user_effect("ann", permissions=UserGrants(tables={"7ab": {"read": True}})),
        (Kind.ALTER_TABLE, 1, {"name": "u"}),
        (Kind.DELETE_SYSTEM, "users", "ann"),
    ]

    def is_allowed() -> bool:
        table = catalog.tables.get(1)
        grants = current_grants(catalog, "ann")
        return table is not None and grants.has("read", table.database, table.uuid)

    seen = []
    for effect in changes:
        before = is_allowed()
        catalog.apply(effect)
        if is_allowed() != before:
            seen.append(is_allowed())
            assert affects_permissions(effect)
    assert seen == [True, False, True, False]
    others: list[Any] = [(Kind.PUT_SYSTEM, "backups", "b", {}), (Kind.CREATE_DATABASE, "users", "users")]
    assert not any(map(affects_permissions, others)), "otherwise every job update would recheck all feeds"


def test_moving_a_table_ends_feeds_without_permission(world: UserWorld) -> None:
    world.machine.on_catalog = lambda effect: affects_permissions(effect) and world.feeds.recheck()
    world.run(r.db("test").grant("ann", {"read": True}))
    cursor = world.open_as_ann(T.changes()).cursor
    move_away(world)
    world.run(r.db("other").table("t").insert({"id": "new"}))
    with pytest.raises(ReqlPermissionError):
        cursor.first_batch()


def test_permissions_cache_is_bounded(world: UserWorld) -> None:
    first = world.permissions.of("ann")
    assert world.permissions.of("ann") is first
    for number in range(MAX_CACHED_USERS):
        assert world.permissions.of(f"user {number}").user == f"user {number}"
    assert world.permissions.of("ann") is not first
