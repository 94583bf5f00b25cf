"""Replicated users have permissions only on replicated tables, and no local password."""

import msgspec
import pytest

from rewinddb.migration.replication.documents import REPLICATED_TABLES, stop_replication_effects
from rewinddb.migration.replication.users import user_effects
from rewinddb.migration.replication.worker.messages import SourceCatalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind
from rewinddb.model.users import USERS, current_grants
from rewinddb.proxy.auth import Credential
from tests.user_documents import new_user, user_effect

SHOP = "11111111-0000-4000-8000-000000000001"
OPEN, OWN = "22222222-0000-4000-8000-000000000001", "22222222-0000-4000-8000-000000000002"


@pytest.fixture
def catalog():
    made = Catalog()
    made.apply((int(Kind.CREATE_DATABASE), SHOP, "shop"))
    made.apply((int(Kind.CREATE_TABLE), 1, OPEN, SHOP, "open", "id", {}))
    document = {"source": "main", "table": OPEN, "indexes": {}, "write_hook": None, "faults": {}}
    made.apply((int(Kind.PUT_SYSTEM), REPLICATED_TABLES.name, "there", document))
    return made


def sync(catalog, **users):
    """Applies the source's users, and returns the effects."""
    source = msgspec.convert({"event": "catalog", "users": users, "databases": {"db there": "shop"}}, SourceCatalog)
    effects = user_effects(catalog, "main", source)
    for effect in effects:
        catalog.apply(effect)
    return effects


def permissions_of(catalog, user):
    return current_grants(catalog, user)


def test_global_grant_covers_only_replicated_tables(catalog):
    sync(catalog, bob=[[[], {"read": True, "connect": True}], [["db there", "there"], {"write": True}]])
    bob = permissions_of(catalog, "bob")
    assert bob.has("read", SHOP, OPEN) and bob.has("write", SHOP, OPEN)
    assert not bob.has("read") and not bob.has("connect")


def test_database_grant_excludes_local_tables(catalog):
    catalog.apply((int(Kind.CREATE_TABLE), 2, OWN, SHOP, "own", "id", {}))
    sync(catalog, bob=[[["db there"], {"read": True}]])
    assert permissions_of(catalog, "bob").has("read", SHOP, OPEN)
    assert not permissions_of(catalog, "bob").has("read", SHOP, OWN)


def test_no_password_is_accepted(catalog):
    sync(catalog, bob=[])
    assert not Credential.from_document(USERS.get(catalog, "bob")).matches("")


def test_local_users_are_kept_and_replicated_ones_are_deleted(catalog):
    own = new_user()
    catalog.apply(user_effect("ann", own))
    sync(catalog, ann=[[[], {"read": True}]], bob=[], admin=[[[], {"read": True}]])
    assert USERS.get(catalog, "ann") == own
    assert "admin" not in catalog.documents("users")
    sync(catalog)
    assert list(catalog.documents("users")) == ["ann"]


def test_unchanged_users_have_no_effects_and_survive_stop(catalog):
    sync(catalog, bob=[])
    assert sync(catalog, bob=[]) == []
    for effect in stop_replication_effects(catalog):
        catalog.apply(effect)
    sync(catalog)
    assert "bob" in catalog.documents("users")


def test_briefly_unlisted_user_is_kept(catalog):
    sync(catalog, bob=[[["db there"], {"read": True}]])
    before = catalog.documents("users")["bob"]
    sync(catalog, bob=None)
    assert catalog.documents("users")["bob"] is before
