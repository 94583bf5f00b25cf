"""Either all tables are fenced or the caller gets an error, and only fences are removed."""

import pytest
from rethinkdb import r

from rewinddb.migration.cutover.worker.connections import POOL_SIZE, SourcePool
from rewinddb.migration.cutover.worker.fence import fence, hook_of, is_fenced, remove_fence
from rewinddb.model.errors import ToolFailed
from tests.migration.fake_remote_server import FakeRemoteServer

CONFIGS = r.db("rethinkdb").table("table_config")


def with_tables(number):
    """Returns a cluster with the tables t0, t1, ..., and their IDs."""
    peer = FakeRemoteServer()
    for at in range(number):
        peer.make_table(f"t{at}", [])
    return peer, [table.uuid for table in peer.machine.catalog.tables.values()]


def fenced(peer):
    return sorted(row["name"] for row in peer.run(CONFIGS) if is_fenced(row))


def lose_replicas(peer, key):
    """Makes `table_config` show the table as RethinkDB shows an unavailable one."""

    def unavailable(row):
        return {"id": key, "db": row["db"], "name": row["name"], "error": "None of the replicas can be reached."}

    peer.rewrite_result = lambda query, value: (
        [unavailable(row) if row["id"] == key else row for row in value] if isinstance(value, list) else value
    )


def test_only_listed_tables_are_fenced_once():
    peer, (_, *ids) = with_tables(POOL_SIZE + 3)
    connections = SourcePool(peer)
    former = dict.fromkeys(ids)
    fence(connections, former, "new:28015")
    assert fenced(peer) == sorted(f"t{at}" for at in range(1, POOL_SIZE + 3))
    assert len(peer.queries_ending_in("set_write_hook")) == len(ids)
    remove_fence(connections, dict.fromkeys(ids[1:]), restores_missing=False)
    assert fenced(peer) == ["t1"]
    assert len(peer.connections) == POOL_SIZE, "no connection is opened while clients are held"
    connections.close()
    assert peer.open_connections == 0


def test_nothing_is_fenced_while_a_table_is_unavailable():
    peer, ids = with_tables(2)
    lose_replicas(peer, ids[1])
    connections = SourcePool(peer)
    with pytest.raises(ToolFailed, match=r"test\.t1\.$"):
        fence(connections, dict.fromkeys(ids), "new:28015")
    assert fenced(peer) == []


def test_unavailable_table_keeps_fence_and_raises():
    peer, ids = with_tables(3)
    connections, former = SourcePool(peer), dict.fromkeys(ids)
    fence(connections, former, "new:28015")
    peer.run(r.table_drop("t2"))
    lose_replicas(peer, ids[0])
    with pytest.raises(ToolFailed, match=r"test\.t0\.$"):
        remove_fence(connections, former, restores_missing=False)
    assert fenced(peer) == ["t0"]


@pytest.mark.parametrize("restores_missing", [False, True])
def test_dropped_hook_is_restored_only_at_rollback(restores_missing):
    peer, [key] = with_tables(1)
    peer.run(r.table("t0").set_write_hook(lambda context, old, new: new))
    connections = SourcePool(peer)
    hook = hook_of(connections.run(CONFIGS)[0])
    fence(connections, {key: hook}, "new:28015")
    peer.run(r.table("t0").set_write_hook(None))
    remove_fence(connections, {key: hook}, restores_missing)
    assert hook_of(connections.run(CONFIGS)[0]) == (hook if restores_missing else None)
