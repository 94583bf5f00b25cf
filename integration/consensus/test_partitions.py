"""A leader that is cut off or replaced answers only with what a quorum has, and keeps nothing of its lost term."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.driver_tools import driver_tool
from integration.kit.every_query import ask_every_query, lose_entries
from integration.kit.waiting import wait_until
from rewinddb.server.cluster.cluster import OLD_LEADER_TIMEOUT_S

T = r.table("t")


@pytest.fixture
def cluster(tmp_path):
    with closing(Cluster(tmp_path, "--readers", "0", election_timeout_ms=1500)) as cluster:
        with cluster.grow(3).leader().connect() as conn:
            r.table_create("t").run(conn)
        yield cluster


def outcome(query, conn, **options):
    """Returns a query's result or error."""
    try:
        return query.run(conn, **options)
    except errors.ReqlRuntimeError as error:
        return error


def test_cut_off_leader_acknowledges_no_soft_write(cluster):
    def rows(kind, count):
        return r.range(count).map(lambda n: {"id": [kind, n], "kind": kind, "note": None})

    writes = {  # the query, and the rows that it inserts
        "one row": (T.insert({"kind": "one row"}), 1),
        "batches": (T.insert(rows("batches", 2500)), 2500),
        "loop": (rows("loop", 20).for_each(lambda row: T.insert(row)), 20),
        "nested": (T.insert({"kind": "nested"})["inserted"], 1),
        "error": (T.insert({"kind": "error"}).do(lambda _: r.error("after the write")), 1),
    }
    leader = cluster.leader()
    connections = {kind: leader.connect() for kind in writes}
    cluster.isolate(leader)
    with ThreadPoolExecutor(len(writes)) as pool:
        sent = {kind: pool.submit(outcome, writes[kind][0], connections[kind], durability="soft") for kind in writes}
        successor = cluster.successor_of(leader)
        cluster.heal()
    acknowledged = [kind for kind in writes if not isinstance(sent[kind].result(), errors.ReqlAvailabilityError)]
    with successor.connect() as conn:
        stored = T.group("kind").count().run(conn)
    assert {kind: stored.get(kind) for kind in acknowledged} == {kind: writes[kind][1] for kind in acknowledged}


def test_replaced_leader_does_not_answer_from_its_catalog(cluster):
    leader, system = cluster.leader(), r.db("rethinkdb")
    with leader.connect() as conn:
        system.table("users").insert([{"id": "guest", "password": "p"}, {"id": "former", "password": "p"}]).run(conn)
        r.expr([T.grant("guest", {"read": False}), T.grant("former", {"read": True})]).run(conn)
    queries = [T.grant("guest", {"read": False}), r.table_list(), r.table("new").count(), T.index_list(), T.get(1)]
    connections = [*(leader.connect() for _ in queries[:-1]), leader.connect(user="former", password="p")]
    leader.pause()
    cluster.isolate(leader)
    with cluster.successor_of(leader).connect() as conn, ThreadPoolExecutor(len(queries)) as pool:
        r.expr([T.grant("guest", {"read": True}), T.grant("former", {"read": False})]).run(conn)
        r.expr([r.table_create("new"), T.index_create("kind"), T.insert({"id": 1})]).run(conn)
        answers = pool.map(outcome, queries, connections)
        leader.resume()
        leader.connect().close()  # it has read the queries by now
        cluster.heal()
        revocation, *lookups, secret = answers
    assert revocation["permissions_changes"] == [{"old_val": {"read": True}, "new_val": {"read": False}}]
    assert lookups == [["new", "t"], 0, ["kind"]]
    assert isinstance(secret, errors.ReqlPermissionError)


def test_reelected_leader_answers_every_kind_of_query(cluster):
    leader = lose_entries(cluster, T)
    cluster.make_leader(leader)
    ask_every_query(leader, T)


def test_rethinkdb_restore_delivers_every_row_or_fails(cluster, tmp_path):
    """RethinkDB's tool writes softly, and ends with `sync`."""
    leader, rows = cluster.leader(), 20_000

    def tool(name, *arguments):
        address = f"127.0.0.1:{leader.driver_port}"
        return subprocess.Popen([*driver_tool(name), "-c", address, *arguments], cwd=tmp_path)

    with cluster.followers()[0].connect() as conn:
        T.insert(r.range(rows).map(lambda n: {"id": n, "note": None})).run(conn)
        assert tool("dump", "-q", "-f", "dump.tar.gz").wait() == 0
        r.table_drop("t").run(conn)
        restore = tool("restore", "-q", "--clients", "2", "dump.tar.gz")
        wait_until(lambda: T.count().run(conn), "the first rows", pause_s=0.001)
        cluster.isolate(leader)
        cluster.successor_of(leader)
        cluster.heal()
        assert restore.wait() != 0 or T.count().run(conn) == rows


def test_reelected_leader_fails_no_write_of_its_new_term(cluster):
    """Its unconfirmed write makes its log the longer one, so it wins the next election."""
    leader, followers = cluster.leader(), cluster.followers()
    connections = [leader.connect() for _ in range(4)]
    for follower in followers:
        follower.kill()
    assert isinstance(outcome(T.insert({}), connections[0]), errors.ReqlAvailabilityError)
    followers[0].start()
    wait_until(lambda: T.insert({}).run(connections[0])["inserted"], "the election")
    until_s = time.monotonic() + OLD_LEADER_TIMEOUT_S

    def write(conn):
        while time.monotonic() < until_s:
            assert T.insert({}).run(conn)["inserted"] == 1

    with ThreadPoolExecutor(len(connections)) as pool:
        list(pool.map(write, connections))
