"""The source's users have rights on copies only, and nobody can log in as one of them before a password is set."""

import pytest

from rewinddb.migration.replication.schema import REPLICATED_TABLES
from rewinddb.migration.replication.users import detach_users, user_effects
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.proxy.auth import Credential
from rewinddb.reql.permissions import UserGrants

SHOP = "11111111-0000-4000-8000-000000000001"
OPEN, OWN = "22222222-0000-4000-8000-000000000001", "22222222-0000-4000-8000-000000000002"


@pytest.fixture
def catalog():
    made = Catalog()
    made.apply((int(Kind.CREATE_DATABASE), SHOP, "shop"))
    made.apply((int(Kind.CREATE_TABLE), 1, OPEN, SHOP, "open", "id", {}))
    document = {"source": "main", "table": OPEN, "indexes": {}, "write_hook": None, "faults": {}}
    made.apply((int(Kind.PUT_SYSTEM), REPLICATED_TABLES, "there", document))
    return made


def learn(catalog, **users):
    told = {"users": users, "databases": [{"id": "db there", "name": "shop"}]}
    for effect in user_effects(catalog, "main", told):
        catalog.apply(effect)


def rights(catalog, user):
    return UserGrants(catalog.documents("users")[user]["permissions"])


def test_rights_on_everything_there_are_rights_on_the_copies(catalog):
    learn(catalog, bob=[[[], {"read": True, "connect": True}], [["db there", "there"], {"write": True}]])
    bob = rights(catalog, "bob")
    assert bob.has("read", SHOP, OPEN) and bob.has("write", SHOP, OPEN)
    assert not bob.has("read") and not bob.has("connect")


def test_a_database_with_own_tables_gives_no_rights_on_those(catalog):
    catalog.apply((int(Kind.CREATE_TABLE), 2, OWN, SHOP, "own", "id", {}))
    learn(catalog, bob=[[["db there"], {"read": True}]])
    assert rights(catalog, "bob").has("read", SHOP, OPEN)
    assert not rights(catalog, "bob").has("read", SHOP, OWN)


def test_no_password_fits(catalog):
    learn(catalog, bob=[])
    assert not Credential.from_document(catalog.documents("users")["bob"]).fits("")


def test_own_users_stay_as_they_are_and_copied_ones_go_with_those_there(catalog):
    own = {"has_password": False, "permissions": {}}
    catalog.apply((int(Kind.PUT_SYSTEM), "users", "ann", own))
    learn(catalog, ann=[[[], {"read": True}]], bob=[], admin=[[[], {"read": True}]])
    assert catalog.documents("users")["ann"] == own
    assert "admin" not in catalog.documents("users")
    learn(catalog)
    assert list(catalog.documents("users")) == ["ann"]


def test_what_was_told_before_changes_nothing_and_users_stay_when_following_ends(catalog):
    learn(catalog, bob=[])
    assert user_effects(catalog, "main", {"users": {"bob": []}, "databases": []}) == []
    for effect in detach_users(catalog, "main"):
        catalog.apply(effect)
    learn(catalog)
    assert "bob" in catalog.documents("users")


def test_a_user_that_is_not_listed_at_the_moment_stays_as_it_is(catalog):
    learn(catalog, bob=[[["db there"], {"read": True}]])
    before = catalog.documents("users")["bob"]
    learn(catalog, bob=None)
    assert catalog.documents("users")["bob"] is before
