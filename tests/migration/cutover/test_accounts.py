"""After a cutover, users have the source's permissions and no others."""

import pytest

from rewinddb.migration.cutover.accounts import accounts_after_cutover
from rewinddb.migration.cutover.worker.inventory import Inventory, TableEntry, UserEntry
from rewinddb.migration.cutover.worker.messages import SourceAdmin
from rewinddb.migration.replication.documents import REPLICATED_USERS
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import put_effect
from rewinddb.model.log.effect import Kind
from rewinddb.model.users import SYSTEM_DB_UUID, USERS
from rewinddb.proxy.auth import Credential
from rewinddb.server.system_tables.table import system_table_uuid
from tests.user_documents import new_user, user_effect


def after_cutover(grants=None, local_admin=None, source_password="", is_password_known=True):
    catalog = Catalog()
    for effect in (
        (Kind.CREATE_DATABASE, "shop", "shop"),
        (Kind.CREATE_TABLE, 1, "items", "shop", "items", "id", {}),
        (Kind.CREATE_TABLE, 2, "own", "shop", "own", "id", {}),
        user_effect("admin", local_admin or new_user("")),
        user_effect("leaver", locked_user()),
        put_effect(REPLICATED_USERS.name, "leaver", {"source": "main"}),
    ):
        catalog.apply(effect)
    users = {"admin": UserEntry(bool(source_password)), "app": UserEntry(has_password=True, grants=grants or {})}
    source = Inventory({"shop": "db"}, {"shop.items": TableEntry("t")}, users)
    admin = SourceAdmin("salt", source_password if is_password_known else None)
    accounts = accounts_after_cutover(catalog, source, admin, ["stats", "vaults"])
    for effect in accounts.effects(catalog):
        catalog.apply(effect)
    return USERS.all(catalog), accounts.unshared


def test_users_are_those_of_the_source_at_the_cutover():
    users, unshared = after_cutover()
    assert (sorted(users), users["app"].is_locked, unshared) == (["admin", "app"], True, set())


def test_grants_do_not_reach_tables_that_the_source_lacks():
    users, _ = after_cutover({"": {"read": True, "connect": True}, "rethinkdb": {"read": True}})
    permissions = users["app"].permissions
    assert permissions.has("read", "shop", "items") and permissions.has("connect")
    assert permissions.has("read", SYSTEM_DB_UUID, system_table_uuid("stats"))
    assert not permissions.has("read", "shop", "own")
    assert not permissions.has("read", SYSTEM_DB_UUID, system_table_uuid("vaults"))


def test_global_grant_can_be_revoked_globally():
    users, _ = after_cutover({"": {"write": True}})
    assert not users["app"].permissions.with_scope((), {}).has("write", "shop", "items")


@pytest.mark.parametrize(
    ("local", "source", "is_known", "valid", "is_shared"),
    [
        ("", "", False, "", True),
        ("", "secret", True, "secret", True),
        ("", "secret", False, "", False),
        ("secret", "secret", True, "secret", True),
        ("own", "secret", True, "own", False),
        ("own", "", True, "own", False),
    ],
)
def test_admin_gets_the_password_of_the_source_unless_it_has_one(local, source, is_known, valid, is_shared):
    users, unshared = after_cutover(None, new_user(local), source, is_known)
    assert Credential.from_document(users["admin"]).matches(valid)
    assert (users["admin"].has_password, "admin" not in unshared) == (bool(valid), is_shared)


def test_copied_admin_password_is_replaced_at_the_next_cutover():
    users, _ = after_cutover(source_password="first")
    users, _ = after_cutover(local_admin=users["admin"], source_password="second")
    assert Credential.from_document(users["admin"]).matches("second")


@pytest.mark.parametrize(("local", "is_known_to_match"), [("", True), ("secret", True), ("own", False)])
def test_cutover_records_that_admin_can_log_in_without_the_source(local, is_known_to_match):
    users, _ = after_cutover(local_admin=new_user(local), source_password="secret")
    assert (users["admin"].copied_salt == users["admin"].salt) == is_known_to_match
