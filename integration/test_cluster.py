"""Several real servers: they join, agree whatever fails, and are replaced while they run."""

import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.cli import run_cli
from integration.cluster_clients import TABLES, prepare, run_clients
from integration.cluster_kit import Cluster, Faults, wait_until
from integration.readers_kit import BY_READERS
from integration.small_disk import is_supported
from rewinddb.app.server_process import COMMAND, StartupFailed
from rewinddb.server.cluster.cluster import OLD_LEADER_TIMEOUT_S


@pytest.fixture
def cluster_of(tmp_path):
    """Makes clusters; shows what their servers printed, and leaves none behind."""
    made = []

    def make(count, *flags, **options):
        cluster = Cluster(tmp_path, *flags, **options)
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
def test_histories_are_linearizable_whatever_fails(cluster_of, rng, request, tmp_path):
    seconds = request.config.getoption("--cluster-seconds")
    count = request.config.getoption("--cluster-members")
    disks = {"disk_megabytes": 100 * is_supported()}
    cluster = cluster_of(count, *settings(tmp_path, OWN_DISKS), **disks, commands=(COMMAND, BY_READERS))
    with cluster.leader().connect() as conn:
        prepare(conn)
    books, end = run_clients(6, cluster.members, rng.random())
    faults = Faults(cluster, rng)
    until = time.monotonic() + seconds
    while time.monotonic() < until and not books.problems:
        faults.one()
        wait_until(
            lambda before=books.done: books.done > before + 20 or books.problems,
            f"work going on after {faults.done[-1]}",
        )
    end()
    cluster.heal()
    with cluster.leader().connect() as conn:
        books.check(conn)
    print(books, faults)  # noqa: T201
    assert books.done > 20 * len(faults.done)
    wait_until(lambda: len({state_of(member) for member in cluster.members}) == 1, "equal states on all members")


def state_of(member):
    """What a server holds itself, whoever leads; of long runs it is more than an array may have."""
    with member.connect() as conn:
        tables = [r.table(name, read_mode="outdated").order_by(index="id") for name in TABLES]
        return str([list(table.run(conn)) for table in tables])


def settings(folder, text):
    """A settings file for all servers of a cluster."""
    path = folder / "settings.yaml"
    path.write_text(text)
    return "--config", str(path)


SHORT_LOG = """
log: {segment_bytes: 1_048_576, retain_bytes: 0, catch_up_bytes: 1_048_576}
storage: {flush_interval_ms: 500, cache_bytes: 67_108_864}
"""


def fill(conn, table, megabytes, first=0):
    """Rows of 10 KB with noise that does not compress; their number."""
    dice = random.Random(first)
    for batch in range(first, first + megabytes):
        rows = [{"id": batch * 100 + n, "kind": n % 7, "noise": dice.randbytes(5000).hex()} for n in range(100)]
        assert table.insert(rows, durability="soft").run(conn)["inserted"] == 100
    return megabytes * 100


def test_a_member_that_lags_too_far_takes_a_snapshot_while_the_leader_serves(cluster_of, tmp_path):
    cluster = cluster_of(3, *settings(tmp_path, SHORT_LOG))
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").index_create("kind").run(conn)
        r.table("t").index_wait().run(conn)
        late = cluster.followers()[0]
        late.kill()
        rows = fill(conn, r.table("t"), 110)
        r.table("t").sync().run(conn)
        wait_until(lambda: not first_segment(cluster.leader()).endswith("-0000000000000001.wal"), "a shorter log")
        late.start()
        longest = 0.0
        began = time.monotonic()
        while "installed a snapshot" not in late.process.output and time.monotonic() - began < 60:
            asked = time.monotonic()
            assert r.table("t").get(int(asked * 1000) % rows).run(conn) is not None
            longest = max(longest, time.monotonic() - asked)
    cluster.wait_for_voters(3)
    assert "installed a snapshot" in late.process.output
    with late.connect() as conn:
        outdated = r.table("t", read_mode="outdated")
        wait_until(lambda: outdated.count().run(conn) == rows, "all rows on the member that was late")
        assert outdated.get_all(3, index="kind").count().run(conn) == sum(n % 7 == 3 for n in range(100)) * rows // 100
    late.kill()
    late.start()  # from what the snapshot left, and the log behind it
    cluster.wait_for_voters(3)
    with late.connect() as conn:
        assert r.table("t", read_mode="outdated").count().run(conn) == rows
    print(f"longest point get while a snapshot was sent: {longest * 1000:.0f} ms")  # noqa: T201


def first_segment(member):
    return min(path.name for path in (member.folder / "log").glob("*.wal") if not path.name.startswith("spare"))


def command(member, *arguments, codes=(0,)):
    """What a verb of `rewinddb` says as JSON, or its error."""
    result = run_cli(*arguments, "--json", "-c", f"127.0.0.1:{member.driver_port}", expect=codes)
    return json.loads(result.stdout) if result.stdout else result.stderr


def test_a_lost_server_is_replaced_by_a_new_one(cluster_of):
    cluster = cluster_of(3)
    first, second, third = cluster.members
    with first.connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n} for n in range(500)]).run(conn)
    lost = cluster.followers()[0]
    stays = next(one for one in cluster.members if one is not lost)
    lost.kill()
    told = wait_until(
        lambda: [row for row in command(stays, "status", codes=(0, 1))["members"] if row["health"] == "unreachable"],
        "the lost server in the status",
    )
    assert [row["id"] for row in told] == [lost.id]
    assert command(stays, "member", "remove", str(lost.id)) == {"removed": lost.id}
    assert [row["id"] for row in command(stays, "member", "list")] == [
        one.id for one in cluster.members if one is not lost
    ]
    # With its old folder it is not taken back, and says why.
    with pytest.raises(StartupFailed, match=f"Member {lost.id} was removed from the cluster"):
        lost.start(deadline_s=DEADLINE_S)
    cluster.members.remove(lost)
    fourth = cluster.add(name="fourth")
    assert fourth.id == 4, "member ids are never given twice"
    cluster.wait_for_voters(3)
    with fourth.connect() as conn:
        assert r.table("t").count().run(conn) == 500
        assert r.table("t", read_mode="outdated").count().run(conn) == 500
    assert third in cluster.members or second in cluster.members


def test_a_member_that_runs_is_removed_and_ends(cluster_of):
    cluster = cluster_of(2)
    first, second = cluster.members
    assert command(first, "member", "remove", second.name) == {"removed": 2}
    assert second.process.wait() == 1
    assert "This server was removed from its cluster" in second.process.output
    with first.connect() as conn:
        r.table_create("t").run(conn)
        assert r.table("t").insert({"id": 1}).run(conn)["inserted"] == 1
    refused = command(first, "member", "remove", "1", codes=(1,))
    assert "only voter" in refused


def test_a_restart_of_every_server_is_not_felt_by_clients_of_the_others(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        prepare(conn)
    for _ in range(2):
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        books, end = run_clients(4, others, 1)
        wait_until(lambda books=books: books.done > 20, "work")
        assert leader.process.stop() == 0
        wait_until(lambda books=books, done=books.done: books.done > done + 50, "work going on")
        leader.start()
        wait_until(lambda books=books, done=books.done: books.done > done + 50, "work going on")
        end()
        assert (books.failed, books.unknown, books.problems) == (0, 0, [])
        cluster.wait_for_voters(3)


def test_a_query_of_many_writes_is_not_interrupted_when_the_lead_is_handed_over(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
    keys = [itertools.count(member.id, 10) for member in cluster.members]
    ends = threading.Event()

    def write(member, numbers):
        """Queries of five writes, one after the other; how many. A busy machine does five before patience ends."""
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


def test_feeds_and_streams_of_a_lost_leader_end_and_can_be_opened_again(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with follower.connect() as conn, follower.connect() as other:
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n} for n in range(2000)]).run(conn)
        feed = r.table("t").changes().run(conn)
        r.table("t").insert({"id": "first"}).run(other)
        assert next(feed)["new_val"] == {"id": "first"}
        rows = r.table("t").run(other, max_batch_rows=10)
        assert next(rows)["id"] is not None
        leader.kill()
        with pytest.raises(errors.ReqlOpFailedError):
            next(feed)
        with pytest.raises(errors.ReqlOpFailedError):
            list(rows)
        again = r.table("t").changes().run(conn)
        r.table("t").insert({"id": "second"}).run(other)
        assert next(again)["new_val"] == {"id": "second"}
        again.close()


def test_feeds_of_a_leader_that_is_stopped_see_their_connection_close(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    with leader.connect() as conn:
        r.table_create("t").run(conn)
        feed = r.table("t").changes().run(conn)
        assert leader.process.stop() == 0
        with pytest.raises(errors.ReqlDriverError):
            next(feed)


def test_what_a_server_still_tells_goes_on_when_it_hands_over_the_lead(cluster_of):
    cluster = cluster_of(3)
    successor, third = cluster.followers()
    with third.connect() as conn, third.connect() as other:
        databases = r.db("rethinkdb").table("db_config").changes().run(conn)
        r.db_create("first").run(other)
        assert next(databases)["new_val"]["name"] == "first"
        command(successor, "member", "transfer-leadership", successor.name)
        with pytest.raises(errors.ReqlTimeoutError):
            databases.next(wait=OLD_LEADER_TIMEOUT_S + 1)
        r.db_create("second").run(other)
        assert databases.next(wait=10)["new_val"]["name"] == "second"


def test_a_feed_ends_when_the_connection_breaks_that_brings_its_changes(cluster_of):
    """Each direction between two servers has a connection of its own; the other one stays."""
    cluster = cluster_of(3)
    leader, follower = cluster.leader(), cluster.followers()[0]
    with follower.connect() as conn, leader.connect() as direct:
        r.table_create("t").run(conn)
        feed = r.table("t").changes().run(conn)
        r.table("t").insert({"id": 1}).run(direct)
        assert next(feed)["new_val"] == {"id": 1}
        cluster.proxies.snap(leader.id, follower.id)
        with pytest.raises(errors.ReqlOpFailedError):
            feed.next(wait=40)
        again = r.table("t").changes().run(conn)
        r.table("t").insert({"id": 2}).run(direct)
        assert again.next(wait=40)["new_val"] == {"id": 2}


def test_a_cut_off_leader_neither_serves_stale_reads_nor_takes_writes(cluster_of):
    cluster = cluster_of(3)
    leader = cluster.leader()
    with leader.connect() as old:
        r.table_create("t").run(old)
        r.table("t").insert({"id": 1, "v": "old"}).run(old)
        cluster.isolate(leader)
        rest = [member for member in cluster.members if member is not leader]
        with rest[0].connect() as new:
            wait_until(lambda: r.table("t").get(1).update({"v": "new"}).run(new)["replaced"] == 1, "a write elsewhere")
            with pytest.raises((errors.ReqlOpFailedError, errors.ReqlOpIndeterminateError)):
                r.table("t").get(1)["v"].run(old)
            with pytest.raises((errors.ReqlOpFailedError, errors.ReqlOpIndeterminateError)):
                r.table("t").get(1).update({"v": "lost"}).run(old)
            assert r.table("t", read_mode="outdated").get(1)["v"].run(old) == "old"
            cluster.heal()
            wait_until(lambda: r.table("t").get(1)["v"].run(old) == "new", "the healed server")
            assert r.table("t").get(1)["v"].run(new) == "new"


def test_every_server_has_figures_and_log_lines_of_its_own_whoever_is_asked(cluster_of):
    cluster = cluster_of(3)
    system = r.db("rethinkdb")
    connections = [member.connect() for member in cluster.members for _ in range(member.id)]
    for conn in connections[::2]:
        figures = system.table("stats").filter(r.row["id"].nth(0) == "server").order_by("server")
        connected = figures["query_engine"]["client_connections"]
        wait_until(lambda conn=conn, connected=connected: connected.run(conn) == [1, 2, 3], "the connections of each")
        assert system.table("stats").get(["cluster"])["query_engine"]["client_connections"].run(conn) == 6
        ready = system.table("logs").filter(r.row["message"].match("^Server ready"))
        assert sorted(ready["server"].run(conn)) == ["s1", "s2", "s3"]
    silent = cluster.followers()[0]
    silent.pause()
    with cluster.leader().connect() as conn:
        figures = system.table("stats").filter(r.row["id"].nth(0) == "server")
        assert [row["server"] for row in figures.run(conn) if "error" in row] == [silent.name]


def test_monitors_are_told_by_the_last_server_that_a_majority_is_lost(cluster_of):
    cluster = cluster_of(3)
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
        wait_until(lambda: "warning rewinddb.server: nobody leads" in last.process.output, "a line in the log")
        assert "the peer closed the connection or stopped" in last.process.output
        lost[0].start()
        assert wait_until(lambda: r.table("t").insert({}).run(conn), "a write")["inserted"] == 1
        assert issues.count().run(conn) == 0
