"""Clusters of real servers: joining, consistency under faults, and replacement of members."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cluster_clients import TABLES, prepare, run_clients
from integration.kit.cluster_logs import SHORT_LOG, command, fill, first_segment, settings
from integration.kit.clusters import LONG_ELECTION_MS, Cluster, Faults
from integration.kit.deployed.deployment import SecureCluster
from integration.kit.every_query import ask_every_leader, lose_entries
from integration.kit.readers import BY_READERS
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.server.cluster.cluster import old_leader_silence_s
from tests.requirements import missing


@pytest.fixture
def cluster_of(tmp_path):
    """Creates clusters. Prints their output and stops them afterwards."""
    made = []

    def make(count, *flags, election_timeout_ms=LONG_ELECTION_MS, kind=Cluster, **options):
        cluster = kind(tmp_path, *flags, election_timeout_ms=election_timeout_ms, **options)
        made.append(cluster)
        return cluster.grow(count)

    yield make
    for cluster in made:
        print(cluster.output())  # noqa: T201
        cluster.close()


OWN_DISKS = """
log: {segment_bytes: 1_048_576, retain_bytes: 0, catch_up_bytes: 4_194_304}
storage: {flush_interval_ms: 500, cache_bytes: 67_108_864}
"""


@pytest.mark.timeout(4000)
def test_histories_are_linearizable_under_faults(cluster_of, rng, run_seed, rounds, request, tmp_path):
    """Odd seeds, such as CI's, have TLS on both ports."""
    count = request.config.getoption("--cluster-members")
    options = {"disk_megabytes": 0 if missing("mounts") else 100, "kind": SecureCluster if run_seed % 2 else Cluster}
    cluster = cluster_of(
        count, *settings(tmp_path, OWN_DISKS), **options, commands=(COMMAND, BY_READERS), election_timeout_ms=None
    )
    with cluster.leader().connect() as conn:
        prepare(conn)
    history, end = run_clients(6, cluster.members, rng.random(), repeating=4)
    faults = Faults(cluster, rng)
    wait_until(lambda: history.done > 20 or history.problems, "the first operations")
    while len(faults.done) < rounds + 3 and not history.problems:
        faults.one(None if faults.done else faults.depose)
        wait_until(
            lambda before=history.done: history.done > before + 20 or history.problems,
            f"work going on after {faults.done[-1]}",
        )
    cluster.heal()
    end()
    with cluster.leader().connect() as conn:
        r.table_create("doomed").run(conn)
    lose_entries(cluster, r.table("doomed"))
    ask_every_leader(cluster, r.table("rows"))
    with cluster.leader().connect() as conn:
        history.check(conn)
    print(history, faults)  # noqa: T201
    assert history.done > 20 * len(faults.done)
    wait_until(lambda: len({state_of(member) for member in cluster.members}) == 1, "equal states on all members")


def state_of(member):
    """Reads a server's local data, which after a long run may exceed the array limit."""
    with member.connect() as conn:
        tables = [r.table(name, read_mode="outdated").order_by(index="id") for name in TABLES]
        return str([list(table.run(conn)) for table in tables])


def test_lagging_member_gets_a_snapshot_while_the_leader_serves(cluster_of, tmp_path):
    cluster = cluster_of(3, *settings(tmp_path, SHORT_LOG))
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").index_create("kind").run(conn)
        r.table("t").index_wait().run(conn)
        late = cluster.followers()[0]
        late.kill()
        rows = fill(conn, r.table("t"), 24)  # many times the retained log, and the window of a transfer
        r.table("t").sync().run(conn)
        wait_until(lambda: not first_segment(cluster.leader()).endswith("-0000000000000001.wal"), "a shorter log")
        late.start()
        longest = 0.0
        began = time.monotonic()
        while "installed a snapshot" not in late.process.output and time.monotonic() - began < DEADLINE_S:
            asked = time.monotonic()
            assert r.table("t").get(int(asked * 1000) % rows).run(conn) is not None
            longest = max(longest, time.monotonic() - asked)
            time.sleep(0.01)
    cluster.wait_for_voters(3)
    assert "installed a snapshot" in late.process.output
    with late.connect() as conn:
        outdated = r.table("t", read_mode="outdated")
        wait_until(lambda: outdated.count().run(conn) == rows, "all rows on the member that was late")
        assert outdated.get_all(3, index="kind").count().run(conn) == sum(n % 7 == 3 for n in range(100)) * rows // 100
    late.kill()
    late.start()  # from the installed snapshot and the log after it
    cluster.wait_for_voters(3)
    with late.connect() as conn:
        wait_until(lambda: outdated.count().run(conn) == rows, "all rows after the restart")
    print(f"longest point get while a snapshot was sent: {longest * 1000:.0f} ms")  # noqa: T201


def test_lost_server_is_replaced(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n} for n in range(500)]).run(conn)
    lost = cluster.followers()[0]
    stays = next(one for one in cluster.members if one is not lost)
    lost.kill()
    reported = wait_until(
        lambda: [row for row in command(stays, "status", codes=(0, 1))["members"] if row["health"] == "unreachable"],
        "the lost server in the status",
    )
    assert [row["id"] for row in reported] == [lost.id]
    assert command(stays, "member", "remove", str(lost.id)) == {"removed": lost.id}
    assert [row["id"] for row in command(stays, "member", "list")] == [
        one.id for one in cluster.members if one is not lost
    ]
    # With its old data directory it is refused, and reports why.
    assert f"Member {lost.id} was removed from the cluster" in lost.start_refused()
    cluster.members.remove(lost)
    fourth = cluster.add(name="fourth")
    assert fourth.id == 4, "member ids are never reused"
    cluster.wait_for_voters(3)
    with fourth.connect() as conn:
        assert r.table("t").count().run(conn) == 500
        wait_until(lambda: r.table("t", read_mode="outdated").count().run(conn) == 500, "all rows on the new member")
    assert [row["id"] for row in cluster.rows()] == [one.id for one in cluster.members]


def test_removed_member_exits(cluster_of):
    cluster = cluster_of(2)
    first, second = cluster.members
    assert command(first, "member", "remove", second.name) == {"removed": 2}
    assert second.process.wait() == 1
    assert "This server was removed from its cluster" in second.process.output
    with first.connect() as conn:
        r.table_create("t").run(conn)
        assert r.table("t").insert({"id": 1}).run(conn)["inserted"] == 1
    refused = command(first, "member", "remove", "1", codes=(1,))
    assert "only voter" in refused["error"]


def test_rolling_restart_does_not_affect_other_clients(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        prepare(conn)
    for _ in range(2):
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        history, end = run_clients(4, others, 1)
        wait_until(lambda history=history: history.done > 20, "work")
        assert leader.process.stop() == 0
        wait_until(lambda history=history, done=history.done: history.done > done + 50, "more operations")
        leader.start()
        wait_until(lambda history=history, done=history.done: history.done > done + 50, "more operations")
        end()
        assert (history.failed, history.unknown, history.problems) == (0, 0, [])
        cluster.wait_for_voters(3)


def test_stopping_leader_answers_a_forwarded_query_that_has_not_written_yet(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    slow_key = r.js("var began = Date.now(); while (Date.now() - began < 700); 1")
    queries = r.db("rethinkdb").table("jobs").filter({"type": "query"})["info"]["query"]
    with cluster.followers()[0].connect() as conn, leader.connect() as there, ThreadPoolExecutor() as pool:
        r.expr([r.table_create("t"), r.js("1")]).run(there)
        writing = pool.submit(r.table("t").insert({"id": slow_key}).run, conn)
        wait_until(lambda: writing.done() or any("Date.now" in one for one in queries.run(there)), "the query")
        assert leader.process.stop() == 0
        assert writing.result()["inserted"] == 1


def test_leadership_transfer_does_not_interrupt_a_multi_write_query(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
    keys = [itertools.count(member.id, 10) for member in cluster.members]
    ends = threading.Event()

    def write(member, numbers):
        """Runs queries of five writes, which finish within the transfer's timeout. Returns their number."""
        with member.connect() as conn:
            for count in itertools.count():
                if ends.is_set():
                    return count
                rows = [{"id": [key, n]} for key in [next(numbers)] for n in range(5)]
                assert r.expr(rows).for_each(r.table("t").insert).run(conn)["inserted"] == 5

    with ThreadPoolExecutor() as pool:
        writing = [pool.submit(write, *each) for each in zip(cluster.members, keys, strict=True)]
        try:
            for successor in (cluster.members * 3)[1:]:
                command(successor, "member", "transfer-leadership", successor.name)
        finally:
            ends.set()
        done = sum(each.result() for each in writing)
    with cluster.leader().connect() as conn:
        assert r.table("t").count().run(conn) == 5 * done


def test_forwarded_feeds_and_streams_fail_and_reopen_after_leader_loss(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with follower.connect() as conn, follower.connect() as other:
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n} for n in range(2000)]).run(conn)
        feed = r.table("t").changes().run(conn)
        r.table("t").insert({"id": "first"}).run(other)
        assert next(feed)["new_val"] == {"id": "first"}
        rows = r.table("t").merge({"at": r.now()}).run(other, max_batch_rows=10)  # `now` needs the leader
        assert next(rows)["id"] is not None
        forwarded = r.table("t").merge({"at": r.now()}).changes().run(conn)
        leader.kill()
        with pytest.raises(errors.ReqlOpFailedError):
            next(forwarded)
        with pytest.raises(errors.ReqlOpFailedError):
            list(rows)
        cluster.leader()
        again = r.table("t").changes().run(conn)
        r.table("t").insert({"id": "second"}).run(other)
        assert next(again)["new_val"] == {"id": "second"}
        again.close()


def test_stopping_the_leader_closes_its_feed_connections(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    with leader.connect() as conn:
        r.table_create("t").run(conn)
        feed = r.table("t").changes().run(conn)
        assert leader.process.stop() == 0
        with pytest.raises(errors.ReqlDriverError):
            next(feed)


def test_streams_survive_a_leadership_transfer(cluster_of):
    """The old leader goes on serving the feed of the system table, although it pauses just when its silence counts."""
    cluster = cluster_of(3)
    leader, (successor, third) = cluster.leader(), cluster.followers()
    with third.connect() as conn, third.connect() as other, leader.connect() as direct, successor.connect() as new:
        r.table_create("t").run(conn)
        feeds = [r.table("t").changes().run(one) for one in (conn, direct, new)]
        databases = r.db("rethinkdb").table("db_config").changes().run(conn)
        r.db_create("first").run(other)
        assert next(databases)["new_val"]["name"] == "first"
        command(successor, "member", "transfer-leadership", successor.name)
        silence_s = old_leader_silence_s(LONG_ELECTION_MS / 1000)
        for wait_s, then in ((silence_s - 1.4, leader.pause), (1.5, leader.resume), (1, lambda: None)):
            with pytest.raises(errors.ReqlTimeoutError):
                databases.next(wait=wait_s)
            then()
        r.expr([r.db_create("second"), r.table("t").insert({"id": 1})]).run(other)
        assert databases.next(wait=DEADLINE_S)["new_val"]["name"] == "second"
        assert [feed.next(wait=DEADLINE_S)["new_val"] for feed in feeds] == [{"id": 1}] * 3


def test_only_a_forwarded_feed_ends_when_its_link_breaks(cluster_of):
    """Each direction between two servers has its own connection, and the other one stays up."""
    cluster = cluster_of(3)
    leader, follower = cluster.leader(), cluster.followers()[0]
    with follower.connect() as conn, leader.connect() as direct:
        r.table_create("t").run(conn)
        feed = r.table("t").changes().run(conn)
        r.table("t").insert({"id": 1}).run(direct)
        assert next(feed)["new_val"] == {"id": 1}
        forwarded = r.table("t").merge({"at": r.now()}).changes().run(conn)
        cluster.proxies.snap(leader.id, follower.id)
        with pytest.raises(errors.ReqlOpFailedError):
            forwarded.next(wait=DEADLINE_S)
        r.table("t").insert({"id": 2}).run(direct)
        assert feed.next(wait=DEADLINE_S)["new_val"] == {"id": 2}


def test_partitioned_leader_serves_no_stale_reads_or_writes(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    with leader.connect() as old:
        r.table_create("t").run(old)
        r.table("t").insert({"id": 1, "v": "old"}).run(old)
        cluster.isolate(leader)
        rest = [member for member in cluster.members if member is not leader]
        with rest[0].connect() as new:
            wait_until(lambda: r.table("t").get(1).update({"v": "new"}).run(new)["errors"] == 0, "a write elsewhere")
            with pytest.raises((errors.ReqlOpFailedError, errors.ReqlOpIndeterminateError)):
                r.table("t").get(1)["v"].run(old)
            with pytest.raises((errors.ReqlOpFailedError, errors.ReqlOpIndeterminateError)):
                r.table("t").get(1).update({"v": "lost"}).run(old)
            assert r.table("t", read_mode="outdated").get(1)["v"].run(old) == "old"
            cluster.heal()
            wait_until(lambda: r.table("t").get(1)["v"].run(old) == "new", "the healed server")
            assert r.table("t").get(1)["v"].run(new) == "new"


def test_deposed_leader_does_not_skip_writes_because_of_its_stale_rows(cluster_of):
    """On its own rows, each write would change nothing. They arrive before it learns of its successor."""
    cluster, table = cluster_of(3, "--readers", "0"), r.table("t")
    leader, (other, _) = cluster.leader(), cluster.followers()
    updates = {"atomic": {"atomic": True}, "hard": {}, "reset": {}, "soft": {"durability": "soft"}}
    old = {key: leader.connect() for key in ("deleted", *updates)}
    with other.connect() as new:
        r.table_create("t").run(new)
        table.insert({"id": "reset", "v": 1}).run(new)
        leader.pause()
        cluster.isolate(leader)
        rows = [{"id": key, "v": 0} for key in old]
        wait_until(lambda: table.insert(rows, conflict="replace").run(new)["errors"] == 0, "a write elsewhere")
        table.get("deleted").delete().run(old["deleted"], noreply=True)
        for key, options in updates.items():
            table.get(key).update({"v": 1}).run(old[key], noreply=True, **options)
        leader.resume()
        for conn in old.values():
            conn.server()  # the write before it has started
        cluster.heal()
        for conn in old.values():
            conn.close(noreply_wait=True)
        assert table.order_by("id").run(new) == [{"id": key, "v": 1} for key in updates]


def test_any_server_returns_the_stats_and_logs_of_all(cluster_of):
    cluster = cluster_of(3)
    system = r.db("rethinkdb")
    connections = [member.connect() for member in cluster.members for _ in range(member.id)]
    for conn in connections[::2]:
        stats = system.table("stats").filter(r.row["id"].nth(0) == "server").order_by("server")
        connected = stats["query_engine"]["client_connections"]
        wait_until(lambda conn=conn, connected=connected: connected.run(conn) == [1, 2, 3], "the connections of each")
        assert system.table("stats").get(["cluster"])["query_engine"]["client_connections"].run(conn) == 6
        ready = system.table("logs").filter(r.row["message"].match("^Server ready"))
        assert sorted(ready["server"].run(conn)) == ["s1", "s2", "s3"]
    silent = cluster.followers()[0]
    silent.pause()
    with cluster.leader().connect() as conn:
        stats = system.table("stats").filter(r.row["id"].nth(0) == "server")
        assert [row["server"] for row in stats.run(conn) if "error" in row] == [silent.name]


def test_last_server_reports_quorum_loss(cluster_of):
    cluster = cluster_of(3, election_timeout_ms=None)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
    last, *lost = cluster.members
    for member in lost:
        member.kill()
    system = r.db("rethinkdb")
    with last.connect() as conn:
        issues = system.table("current_issues").filter({"type": "table_availability", "critical": True})
        wait_until(lambda: issues.count().run(conn), "a critical issue")
        assert not system.table("table_status").nth(0)["status"]["ready_for_writes"].run(conn)
        assert list(system.table("server_status")["name"].run(conn)) == [last.name]
        wait_until(
            lambda: "warning rewinddb.server: the cluster has no leader" in last.process.output, "a line in the log"
        )
        wait_until(lambda: "the peer closed the connection or stopped" in last.process.output, "the reason")
        lost[0].start()
        assert wait_until(lambda: r.table("t").insert({}).run(conn), "a write")["inserted"] == 1
        wait_until(lambda: issues.count().run(conn) == 0, "the end of the issue")
