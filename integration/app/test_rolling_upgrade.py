"""A cluster of the previous release is upgraded one server at a time, and both versions can join each other."""

import random
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from rethinkdb import r

from integration.kit.cluster_clients import prepare, run_clients
from integration.kit.clusters import Cluster, Member
from integration.kit.deployed.deployment import SecureCluster
from integration.kit.ordered_writes import OrderedWrites
from integration.kit.releases import PREVIOUS, RELEASES, Release
from integration.kit.server_watch import expect_exit
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, StartupFailed
from rewinddb.consensus.releases import TOO_FAR_APART

SYSTEM = r.db("rethinkdb")
TARGETS = SYSTEM.table("alert_targets")
OPERATIONS_PER_STEP = 200

pytestmark = pytest.mark.release


@pytest.fixture
def previous():
    return PREVIOUS.install()


@contextmanager
def ordered_writes(member, rng):
    """Sends `noreply` writes through a member during the block. All of them have to run, in order."""
    with member.connect() as conn, ThreadPoolExecutor() as pool:
        writes, is_over = OrderedWrites(conn, rng), threading.Event()

        def send():
            while not is_over.wait(0.07):
                writes.send(noreply=rng.random() < 0.95)

        sending = pool.submit(send)
        try:
            yield
        finally:
            is_over.set()
        sending.result()
        assert writes.finish() == ([], 0)


def test_rolling_upgrade_under_load_loses_no_write(tmp_path, rng, previous):
    with closing(SecureCluster(tmp_path, is_proxied=False, commands=[previous])) as cluster:
        cluster.grow(3)
        with cluster.leader().connect() as conn:
            prepare(conn)
            r.table_create("sequences").run(conn)
            TARGETS.insert({"name": "t", "url": "https://alerts.invalid", "enabled": False}).run(conn)
            target = TARGETS.get("t").run(conn)
        history, stop_clients = run_clients(4, cluster.members, rng.random())

        def wait_for_load():
            goal = history.done + OPERATIONS_PER_STEP
            wait_until(lambda: history.done >= goal or history.problems, "more completed operations")

        with ExitStack() as load:
            load.callback(lambda: print(history, cluster.output()))  # noqa: T201
            load.callback(stop_clients)
            last = cluster.leader()
            for member in (*cluster.followers(), last):
                wait_for_load()
                assert member.process.stop() == 0, member.process.output
                wait_for_load()
                member.start(command=COMMAND)
                cluster.wait_for_voters(3)
                load.enter_context(ordered_writes(member, random.Random(rng.random())))
                for leader in (member, last):  # in a mixed cluster, each version leads the other
                    cluster.make_leader(leader)
                    wait_for_load()
                    with member.connect() as conn:
                        assert r.expr(True).run(conn, atomic=True)

        assert history.added
        with cluster.leader().connect() as conn:
            history.check(conn)
            keyed = r.table("sequences").get("none").delete()
            wait_until(lambda: keyed.run(conn, idempotency_key="a"), "the use of idempotency keys")
            assert TARGETS.get("t").run(conn).items() >= target.items()
        row_ids = r.table("rows", read_mode="outdated")["id"].coerce_to("array")
        for member in cluster.members:
            with member.connect() as conn:
                wait_until(lambda conn=conn: history.added <= set(row_ids.run(conn)), f"all rows on {member.name}")
            assert "Traceback" not in member.process.output


def test_member_goes_back_before_the_last_one_is_upgraded(tmp_path, previous):
    with closing(Cluster(tmp_path, is_proxied=False, commands=[previous])) as cluster:
        member = cluster.grow(2).members[1]
        r.table_create("t").run(member.connect())
        for count, command in enumerate((COMMAND, previous), 1):
            assert member.process.stop() == 0
            cluster.make_leader(member.start(command=command))
            r.table("t").insert({}).run(conn := member.connect(), tags={"request": "1"})
            with pytest.raises(r.ReqlError, match=r"Cannot use `idempotency_key` while|Unrecognized global optional"):
                r.table("t").insert({}).run(conn, idempotency_key="1")
            assert r.table("t").count().run(conn) == count


@pytest.mark.parametrize("is_founder_old", [True, False], ids=["new joins old", "old joins new"])
def test_join_with_a_token_across_versions(tmp_path, previous, is_founder_old):
    commands = (previous, COMMAND) if is_founder_old else (COMMAND, previous)
    with closing(Cluster(tmp_path, is_proxied=False, commands=commands)) as cluster:
        cluster.grow(2)
        with cluster.members[1].connect() as conn:
            assert r.table_create("t").run(conn)["tables_created"] == 1


def test_peers_of_both_versions_found_one_cluster(tmp_path, previous):
    secret = tmp_path / "secret"
    secret.write_text(secrets.token_hex(24))
    with closing(Cluster(tmp_path, is_proxied=False)) as cluster:
        cluster.members = [Member(cluster, name) for name in ("old", "new")]
        peers = ",".join(f"127.0.0.1:{member.cluster_port}" for member in cluster.members)
        flags = "--peers", peers, "--secret-file", str(secret)
        with ThreadPoolExecutor() as pool:
            list(
                pool.map(
                    lambda member, command: member.start(*flags, command=command), cluster.members, (previous, COMMAND)
                )
            )
        cluster.wait_for_voters(2)
        assert {row["name"] for row in cluster.rows()} == {"old", "new"}


@pytest.mark.parametrize("commit", [RELEASES[0], *RELEASES[-3:-1]])
def test_older_release_is_refused_with_advice_that_works(tmp_path, commit):
    older = Release(commit).install()
    with closing(Cluster(tmp_path, is_proxied=False, commands=[older])) as cluster:
        leader = cluster.grow(3).leader()
        conn, upgraded = leader.connect(), cluster.followers()[0]
        r.table_create("t").run(conn)
        follower = upgraded.connect()
        wait_until(lambda: "t" in r.table_list().run(follower, read_mode="outdated"), "the table on the follower")
        assert upgraded.process.stop() == 0
        upgraded.start(command=COMMAND)
        for member in cluster.members:
            wait_until(lambda member=member: TOO_FAR_APART in member.process.output, f"the advice on {member.name}")
        r.table("t").insert({"id": "after the refusal"}).run(conn)
        assert r.table("t", read_mode="outdated").is_empty().run(upgraded.connect())

        cluster.restart(command=COMMAND)
        assert r.table("t").count().run(upgraded.connect()) == 1
        expect_exit("more than one release apart")
        with pytest.raises(StartupFailed, match="Stop all members"):
            cluster.add(command=older)
        assert len(cluster.rows()) == 3
