"""`--as-new-cluster` removes all other members from any log, and loses no entry."""

import pytest

from rewinddb.app.new_cluster.separation import (
    changes_to_single_member,
    cluster_location,
    remove_other_members,
    separate,
    separation_effects,
)
from rewinddb.backup.service.documents import VAULTS, parse_vault
from rewinddb.consensus.confchange import state_after
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import (
    ChangeKind,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    MemberChange,
    encode_conf_change,
)
from rewinddb.migration.replication.documents import REPLICATED_TABLES, SOURCES
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import to_datum
from rewinddb.model.log.effect import Kind, encode
from rewinddb.server.host.data_directory import DataDirectory

CLUSTER = "0123456789"


@pytest.mark.parametrize(
    "conf",
    [
        ConfState(voters=(1,)),
        ConfState(voters=(1, 2, 3)),
        ConfState(voters=(2, 3), learners=(1, 4)),
        ConfState(voters=(1, 2), voters_outgoing=(2, 3)),
        ConfState(voters=(2, 3), voters_outgoing=(1, 2), learners_next=(1,)),
    ],
)
def test_any_configuration_reduces_to_one_member(conf):
    assert state_after(conf, changes_to_single_member(1, conf)) == ConfState(voters=(1,))


def test_unapplied_entries_are_kept(tmp_path):
    """The last one adds a member. The earlier ones may have been acknowledged."""
    directory = DataDirectory(tmp_path / "data")
    store = LogStore(directory.log)
    store.bootstrap(ConfState(voters=(1,)))
    added = ConfChange((MemberChange(ChangeKind.ADD_VOTER, 2),))
    entries = [
        Entry(1, 1, EntryKind.NORMAL, encode([], 5000)),
        Entry(2, 1, EntryKind.CONF_CHANGE_V2, encode_conf_change(added)),
    ]
    store.append(entries, HardState(1, 1, 1), None)
    store.close()
    assert remove_other_members(directory) == (2, 5000, [2])
    assert remove_other_members(directory) == (3, 5000, [])  # after a crash: there is nothing more to do
    store = LogStore(directory.log)
    hard_state, _ = store.initial_state()
    assert (store.last_index(), hard_state.commit, hard_state.vote, store.term(3)) == (3, 3, 1, 2)
    assert store.entries(1, 3, 1000) == entries
    store.close()
    directory.close()


def test_directory_is_separated_only_once(tmp_path):
    messages = []
    directory = DataDirectory(tmp_path / "new")
    separate(directory, messages.append)  # a new directory is already its own cluster
    ids = directory.identity.cluster_id
    directory.close()
    directory = DataDirectory(tmp_path / "new")
    separate(directory, messages.append)
    assert directory.identity.cluster_id == ids and not messages
    directory.close()
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "identity.json").write_text((tmp_path / "new" / "identity.json").read_text())
    copy = DataDirectory(tmp_path / "copy")
    separate(copy, messages.append)
    assert copy.identity.cluster_id != ids and copy.identity.is_separating and messages
    copy.close()


def test_vaults_get_new_locations():
    catalog = Catalog()
    vault = {**to_datum(parse_vault("v", {"id": "v", "url": "s3://b/prod/", "pause": True}, 5)), "claimed": True}
    catalog.apply((int(Kind.PUT_SYSTEM), VAULTS.name, "v", vault))
    for _ in range(2):  # repeated after a crash
        for effect in separation_effects(catalog, CLUSTER, 40, 5000):
            catalog.apply(effect)
    changed = catalog.documents(VAULTS.name)["v"]
    assert (changed["url"], changed["claimed"], changed["since_index"]) == ("s3://b/prod/clusters/01234567", False, 40)
    assert changed["pause"]
    assert cluster_location(changed["url"], "abcdefabcdef") == "s3://b/prod/clusters/abcdefab"  # a copy of the copy


def test_copy_does_not_replicate_the_sources_of_the_original():
    catalog = Catalog()
    catalog.apply((int(Kind.PUT_SYSTEM), SOURCES.name, "main", {"id": "main"}))
    catalog.apply((int(Kind.PUT_SYSTEM), REPLICATED_TABLES.name, "table", {"source": "main"}))
    for effect in separation_effects(catalog, CLUSTER, 40, 5000):
        catalog.apply(effect)
    assert not catalog.documents(SOURCES.name) and not catalog.documents(REPLICATED_TABLES.name)


@pytest.mark.parametrize("predecessor", ["", "fedcba9876"])
def test_backup_is_queued_and_only_a_successor_resolves_alerts(predecessor):
    catalog = Catalog()
    for name, is_paused in (("active", False), ("paused", True)):
        vault = to_datum(parse_vault(name, {"url": f"s3://b/{name}", "pause": is_paused}, 5))
        catalog.apply((int(Kind.PUT_SYSTEM), VAULTS.name, name, vault))
    alert = {"id": "a", "type": "t", "critical": True, "description": "", "info": {}, "since": 1, "until": None}
    alert |= {"times": 1, "told": {}}
    catalog.apply((int(Kind.PUT_SYSTEM), "alerts", "a", alert))
    for _ in range(2):
        for effect in separation_effects(catalog, CLUSTER, 40, 5000, predecessor):
            catalog.apply(effect)
    assert [(job["state"], job["vaults"]) for job in catalog.documents("backups").values()] == [("queued", ["active"])]
    resolved = [{**alert, "cluster_id": predecessor, "until": 5000}] if predecessor else []
    assert list(catalog.documents("alerts").values()) == resolved
