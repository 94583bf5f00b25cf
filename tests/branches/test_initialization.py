"""A branch's data directory is detached from its server."""

import pytest

from rewinddb.branches.accounts import Inheritance, ServerAccounts, branch_password
from rewinddb.branches.initialization import detach_effects, has_passwords, initialize_branch
from rewinddb.consensus.logstore import LogStore
from rewinddb.history.table_successors import access_catalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind, decode_stored
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.model.users import USERS, UserGrants
from rewinddb.proxy.auth import Credential, make_credential
from rewinddb.server.cluster.members import MEMBERS
from rewinddb.server.cluster.new_log import DISABLED_COLLECTIONS, DROPPED_COLLECTIONS
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, new_table, put
from tests.user_documents import new_user, user_effect

ANN = new_user("old", permissions=UserGrants(global_scope={"read": True}))
BOB = new_user()
START = Inheritance(log_index=3, is_past=False)


def accounts(machine, credential):
    return ServerAccounts(access_catalog(machine.catalog, USERS.all(machine.catalog)), credential)


@pytest.fixture
def rows(tmp_path):
    """A store with a document in each collection, and an unfinished restore."""
    machine = Machine(RocksEngine(tmp_path / "branch" / "rows", SMALL))
    log = AppliedLog(machine)
    log.add(
        NEW_DATABASE, new_table(1), put(1, b"a", v=1), (Kind.CREATE_DATABASE, SCRATCH_UUID + "1", f"{SCRATCH_NAME}1")
    )
    log.add(
        *(
            (Kind.PUT_SYSTEM, collection, "one", {"id": "one"})
            for collection in (*DROPPED_COLLECTIONS, *DISABLED_COLLECTIONS)
        )
    )
    log.add(user_effect("ann", ANN), user_effect("bob", BOB))
    log.add(user_effect("admin"))
    machine.flush()
    yield machine
    machine.close()


def effects_applied(machine, effects):
    log_index = machine.applied_index + 1
    AppliedLog(machine).add(*effects)
    assert machine.applied_index == log_index
    return machine.catalog


def test_only_data_users_and_permissions_remain(rows):
    new = make_credential("new").to_document()
    catalog = effects_applied(
        rows, detach_effects(rows.catalog, "another cluster", today := accounts(rows, new), START)
    )
    for collection in (*DROPPED_COLLECTIONS, *DISABLED_COLLECTIONS, MEMBERS):
        assert catalog.documents(collection) == {}, collection
    assert list(catalog.databases) == ["test"]
    ann, bob, admin = (USERS.get(catalog, name) for name in ("ann", "bob", "admin"))
    assert Credential.from_document(ann).matches(branch_password(new, "ann")) and ann.permissions == ANN.permissions
    assert bob == BOB
    assert admin.stored_key == new.stored_key and admin.has_password
    assert has_passwords(catalog) and not has_passwords(Catalog())
    again = detach_effects(catalog, "another cluster", today, None)
    assert [effect for effect in again if effect[1] != "users"] == []


def test_log_starts_after_rows(rows, tmp_path):
    at = rows.applied_index
    (tmp_path / "branch" / "data").mkdir()
    rows.checkpoint(tmp_path / "branch" / "data" / "rows")
    initialize_branch(tmp_path / "branch" / "data", 7, accounts(rows, None), START, 1234)
    folder = DataDirectory(tmp_path / "branch" / "data")
    store = LogStore(folder.log, at)
    state, members = store.initial_state()
    [entry] = store.entries(at + 1, store.last_index() + 1, 1 << 20)
    assert (members.voters, state.raft_term, entry.raft_term) == ((1,), 8, 8)
    assert decode_stored(entry.data).time_ms == 1234
    store.close()
    folder.close()
