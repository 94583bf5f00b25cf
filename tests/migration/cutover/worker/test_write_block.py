"""Either all tables are blocked or the caller gets an error, and only write blocks are removed."""

import pytest
from rethinkdb import r

from rewinddb.migration.cutover.worker.connections import POOL_SIZE, SourcePool
from rewinddb.migration.cutover.worker.write_block import block_writes, hook_of, is_blocked, unblock_writes
from rewinddb.model.errors import ToolFailed
from tests.migration.fake_remote_server import FakeRemoteServer

CONFIGS = r.db("rethinkdb").table("table_config")


def with_tables(number):
    """Returns a cluster with the tables t0, t1, ..., and their IDs."""
    peer = FakeRemoteServer()
    for at in range(number):
        peer.make_table(f"t{at}", [])
    return peer, [table.uuid for table in peer.machine.catalog.tables.values()]


def blocked(peer):
    return sorted(row["name"] for row in peer.run(CONFIGS) if is_blocked(row))


def lose_replicas(peer, key):
    """Makes `table_config` show the table as RethinkDB shows an unavailable one."""

    def unavailable(row):
        return {"id": key, "db": row["db"], "name": row["name"], "error": "None of the replicas can be reached."}

    peer.rewrite_result = lambda query, value: (
        [unavailable(row) if row["id"] == key else row for row in value] if isinstance(value, list) else value
    )


def test_only_listed_tables_are_blocked_once():
    peer, (_, *ids) = with_tables(POOL_SIZE + 3)
    connections = SourcePool(peer)
    former = dict.fromkeys(ids)
    block_writes(connections, former, "new:28015")
    assert blocked(peer) == sorted(f"t{at}" for at in range(1, POOL_SIZE + 3))
    assert len(peer.queries_ending_in("set_write_hook")) == len(ids)
    unblock_writes(connections, dict.fromkeys(ids[1:]), restores_missing=False)
    assert blocked(peer) == ["t1"]
    assert len(peer.connections) == POOL_SIZE, "no connection is opened while clients are held"
    connections.close()
    assert peer.open_connections == 0


def test_nothing_is_blocked_while_a_table_is_unavailable():
    peer, ids = with_tables(2)
    lose_replicas(peer, ids[1])
    connections = SourcePool(peer)
    with pytest.raises(ToolFailed, match=r"test\.t1\.$"):
        block_writes(connections, dict.fromkeys(ids), "new:28015")
    assert blocked(peer) == []


def test_unavailable_table_keeps_write_block_and_raises():
    peer, ids = with_tables(3)
    connections, former = SourcePool(peer), dict.fromkeys(ids)
    block_writes(connections, former, "new:28015")
    peer.run(r.table_drop("t2"))
    lose_replicas(peer, ids[0])
    with pytest.raises(ToolFailed, match=r"test\.t0\.$"):
        unblock_writes(connections, former, restores_missing=False)
    assert blocked(peer) == ["t0"]


@pytest.mark.parametrize("restores_missing", [False, True])
def test_dropped_hook_is_restored_only_at_rollback(restores_missing):
    peer, [key] = with_tables(1)
    peer.run(r.table("t0").set_write_hook(lambda context, old, new: new))
    connections = SourcePool(peer)
    hook = hook_of(connections.run(CONFIGS)[0])
    block_writes(connections, {key: hook}, "new:28015")
    peer.run(r.table("t0").set_write_hook(None))
    unblock_writes(connections, {key: hook}, restores_missing)
    assert hook_of(connections.run(CONFIGS)[0]) == (hook if restores_missing else None)
