"""A restore visits only the users whose grants concern a table, with the result of visiting all."""

import random
from unittest.mock import Mock

import pytest

from rewinddb.history.restore import grants
from rewinddb.history.restore.grants import TableCopy, grant_effects
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateTable,
    DropDatabase,
    DropTable,
    RenameDatabase,
)
from rewinddb.model.users import USERS, User, UserGrants
from rewinddb.reql.context.historical_permissions import HistoricalTable, successor_effect, with_permission_effects

NUMBERS = range(12)


def commit(catalog, *effects):
    for effect in with_permission_effects(catalog, list(effects)):
        catalog.apply(effect)


def customers(permissions):
    catalog = Catalog()
    for n in NUMBERS:
        commit(catalog, CreateDatabase(f"d{n}", f"c{n}"), CreateTable(n, f"t{n}", f"d{n}", "t", "id", {}))
    for n, granted in enumerate(permissions):
        user = User(salt="", stored_key="", server_key="", iterations=1, has_password=False, permissions=granted)
        commit(catalog, USERS.put(catalog, f"user{n}", user))
    return catalog


def copy_of(n, database, uuid):
    return TableCopy(HistoricalTable(f"d{n}", f"c{n}", f"t{n}", "t"), f"copy{n}", database, uuid)


def test_each_customer_is_visited_for_its_own_table(monkeypatch):
    catalog = customers(UserGrants(databases={f"d{n}": {"read": True}}) for n in NUMBERS)
    monkeypatch.setattr(grants, "_scope_on", visits := Mock(wraps=grants._scope_on))
    grant_effects(catalog, [copy_of(n, f"d{n}", f"new{n}") for n in NUMBERS], {f"t{n}": f"new{n}" for n in NUMBERS})
    assert visits.call_count == len(NUMBERS)


@pytest.mark.parametrize("seed", range(5))
def test_skipped_users_are_unaffected(seed, monkeypatch):
    rng = random.Random(seed)
    catalog = customers(
        UserGrants(global_scope={"read": not reads}, **{kind: {f"{kind[0]}{n}": {"read": reads}}})
        for n in NUMBERS
        for kind in ("databases", "tables")
        for reads in (True, False)
    )
    commit(catalog, DropTable(0), DropTable(1), DropDatabase("d1"), RenameDatabase("d6", "c1"))
    commit(catalog, DropTable(2), successor_effect(catalog, "t2", "t3"), AlterTable(4, {"database": "d0"}))
    copies = [copy_of(n, f"d{rng.randrange(2, 12)}", f"t{n}" if n < 3 else f"new{n}") for n in NUMBERS]
    replaced = {f"t{rng.randrange(3, 12)}": copy.table for copy in rng.sample(copies, 3)}
    effects = grant_effects(catalog, copies, replaced)

    everyone = [(name, user, copies) for name, user in USERS.all(catalog).items()]
    monkeypatch.setattr(grants, "_concerned_users", lambda *_: everyone)
    assert effects and grant_effects(catalog, copies, replaced) == effects
