"""Followers of a real cluster answer consistent reads themselves."""

from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

TABLE = r.table("t")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        with cluster.grow(3).leader().connect() as conn:
            r.table_create("t").run(conn)
            TABLE.index_create("n").run(conn)
            TABLE.index_wait().run(conn)
            TABLE.insert([{"id": key, "n": 0} for key in range(1000)]).run(conn)
        yield cluster
    finally:
        print(cluster.output())  # noqa: T201
        cluster.close()


def rows_read_on(member, conn):
    stats = r.db("rethinkdb").table("stats").filter(lambda row: row["id"][0] == "server")
    return stats.filter({"server": member.name})[0]["query_engine"]["read_docs_total"].run(conn)


@pytest.mark.parametrize("read_mode", ["single", "majority"])
def test_follower_reads_its_own_rows(cluster, read_mode):
    follower = cluster.followers()[0]
    with follower.connect() as conn:
        before = rows_read_on(follower, conn)

        def has_read_locally():  # a follower that lags forwards the read
            assert TABLE.sum("id").run(conn, read_mode=read_mode) == sum(range(1000))
            return rows_read_on(follower, conn) >= before + 1000

        wait_until(has_read_locally, "a read on the follower")


@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_read_sees_acknowledged_writes(cluster, durability):
    first, second = cluster.followers()
    with cluster.leader().connect() as direct, first.connect() as one, second.connect() as other:
        for number in range(60):
            value = [durability, number]
            TABLE.get(1).update({"n": value}, durability=durability).run((direct, one, other)[number % 3])
            assert TABLE.get(1)["n"].run(one) == value
            assert TABLE.get_all(value, index="n").count().run(other) == 1


def test_noreply_writes_start_at_once_on_a_leader_with_a_slow_disk(tmp_path):
    """So the connection's next read sees a soft one, and a disconnect does not cancel it."""
    with closing(Cluster(tmp_path, commands=(patched(COMMAND, "slow_sync"), COMMAND, COMMAND))) as cluster:
        with cluster.grow(3).leader().connect() as conn:
            r.table_create("t").run(conn)
        for member in cluster.members[::-1]:
            with member.connect() as conn:
                for number in range(5):
                    script = member.connect()
                    for value in (number, None):
                        TABLE.get(2).replace({"id": 2, "n": value}, durability="soft").run(conn, noreply=True)
                        assert TABLE.get(2).run(conn) == {"id": 2, "n": value}
                    TABLE.insert({}).run(script, noreply=True)
                    script.close(noreply_wait=False)
        with cluster.leader().connect() as conn:
            wait_until(lambda: TABLE.count().run(conn) == 16, "the writes of the closed connections")


def test_read_sees_acknowledged_catalog_changes(cluster):
    with cluster.leader().connect() as direct, cluster.followers()[0].connect() as conn:
        r.table_create("new").run(direct)
        assert r.table("new").count().run(conn) == 0
        r.table_drop("new").run(direct)
        with pytest.raises(errors.ReqlOpFailedError):
            r.table("new").count().run(conn)


def test_partitioned_follower_returns_no_stale_row(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]
    with leader.connect() as direct, follower.connect() as conn:
        assert TABLE.get(3)["n"].run(conn) == 0
        cluster.isolate(follower)
        try:
            TABLE.get(3).update({"n": 1}).run(direct)
            with pytest.raises(errors.ReqlOpFailedError):
                TABLE.get(3)["n"].run(conn)
        finally:
            cluster.heal()
        assert wait_until(lambda: TABLE.get(3).run(conn), "a read after the partition")["n"] == 1


def test_query_that_cancels_jobs_spares_itself(cluster):
    itself = r.db("rethinkdb").table("jobs").filter(lambda job: job["info"]["query"].default("").match("spared"))
    for member in (cluster.leader(), cluster.followers()[0]):
        with member.connect() as conn:
            assert itself.delete().do(lambda result: [result["deleted"], TABLE.count()]).run(conn) == [1, 1000]
