"""All tables are locked or the caller hears why not, and only locks are taken back."""

import pytest
from rethinkdb import r

from rewinddb.migration.cutover.worker.connections import POOL_SIZE, SourcePool
from rewinddb.migration.cutover.worker.fence import fence, hook_of, is_fenced, remove_fence
from rewinddb.model.errors import ToolFailed
from tests.backup.small_peer import SmallPeer

CONFIGS = r.db("rethinkdb").table("table_config")


def with_tables(number):
    """A cluster with the tables t0, t1, ..., and their ids."""
    peer = SmallPeer()
    for at in range(number):
        peer.make_table(f"t{at}", [])
    return peer, [table.uuid for table in peer.machine.catalog.tables.values()]


def fenced(peer):
    return sorted(row["name"] for row in peer.run(CONFIGS) if is_fenced(row))


def lose_replicas(peer, key):
    """RethinkDB then tells of the table no more than this."""

    def told(row):
        return {"id": key, "db": row["db"], "name": row["name"], "error": "None of the replicas can be reached."}

    peer.tells = lambda query, value: (
        [told(row) if row["id"] == key else row for row in value] if isinstance(value, list) else value
    )


def test_each_of_many_tables_is_locked_once_and_no_other_one():
    peer, (_, *ids) = with_tables(POOL_SIZE + 3)
    connections = SourcePool(peer)
    former = dict.fromkeys(ids)
    fence(connections, former, "new:28015")
    assert fenced(peer) == sorted(f"t{at}" for at in range(1, POOL_SIZE + 3))
    assert len(peer.asked_of("set_write_hook")) == len(ids)
    remove_fence(connections, dict.fromkeys(ids[1:]), restores_missing=False)
    assert fenced(peer) == ["t1"]
    assert len(peer.connections) == POOL_SIZE, "none is opened when there is a hurry"
    connections.close()
    assert peer.open_connections == 0


def test_nothing_is_locked_while_a_table_is_away():
    peer, ids = with_tables(2)
    lose_replicas(peer, ids[1])
    connections = SourcePool(peer)
    with pytest.raises(ToolFailed, match=r"test\.t1\.$"):
        fence(connections, dict.fromkeys(ids), "new:28015")
    assert fenced(peer) == []


def test_a_table_that_is_away_keeps_its_lock_and_that_is_told():
    peer, ids = with_tables(3)
    connections, former = SourcePool(peer), dict.fromkeys(ids)
    fence(connections, former, "new:28015")
    peer.run(r.table_drop("t2"))
    lose_replicas(peer, ids[0])
    with pytest.raises(ToolFailed, match=r"test\.t0\.$"):
        remove_fence(connections, former, restores_missing=False)
    assert fenced(peer) == ["t0"]


@pytest.mark.parametrize("restores_missing", [False, True])
def test_hook_that_was_dropped_with_the_fence_is_restored_only_at_a_rollback(restores_missing):
    peer, [key] = with_tables(1)
    peer.run(r.table("t0").set_write_hook(lambda context, old, new: new))
    connections = SourcePool(peer)
    hook = hook_of(connections.run(CONFIGS)[0])
    fence(connections, {key: hook}, "new:28015")
    peer.run(r.table("t0").set_write_hook(None))
    remove_fence(connections, {key: hook}, restores_missing)
    assert hook_of(connections.run(CONFIGS)[0]) == (hook if restores_missing else None)
