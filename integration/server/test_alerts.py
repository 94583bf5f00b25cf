"""Targets are notified of a lost server once, and once when it is back, whichever server leads."""

import re
import shlex
import subprocess
import sys

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlAvailabilityError

from integration import DEADLINE_S, ROOT
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.waiting import wait_until
from tests.server.alerts.receivers import Web


@pytest.fixture
def cluster(tmp_path):
    settings = tmp_path / "settings.yaml"
    settings.write_text("alerts: {begin_after_ms: 1000, end_after_ms: 1000}\n")
    cluster = Cluster(tmp_path, "--config", str(settings), "--readers", "0")
    yield cluster
    cluster.close()


@pytest.fixture
def web():
    web = Web()
    yield web
    web.close()


def alerts(member, *words, code=0):
    command = [sys.executable, "-m", "rewinddb", "alerts", *words, "-c", f"127.0.0.1:{member.driver_port}"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=DEADLINE_S)
    assert ended.returncode == code, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


def statuses(web, kind):
    return [alarm["status"] for document in web.documents for alarm in document["alarms"] if alarm["type"] == kind]


def test_alerts_survive_failovers_and_restarts(cluster, web, tmp_path):
    lost = cluster.grow(3).leader()
    follower = cluster.followers()[0]
    alerts(follower, "add", "hook", web.url)
    alerts(follower, "test", "hook")
    assert statuses(web, "alert_test") == ["firing"]
    web.answers = [503]
    assert "503" in alerts(follower, "test", "hook", code=1)

    # Paused expiry raises a warning that lasts.
    with cluster.leader().connect() as conn:
        r.table_create("e").do(lambda _: r.table("e").index_create("at")).run(conn)
        r.table("e").config().update({"expiry": {"index": "at", "paused": True}}).run(conn)
        delivered = r.db("rethinkdb").table("alert_targets").get("hook")["delivered"]
        wait_until(lambda: statuses(web, "expiry_paused") and delivered.run(conn), "the warning")
        r.table_create("t").run(conn)  # commits after the record of the delivery
    lost.kill()
    wait_until(lambda: statuses(web, "table_availability"), "the alert about the lost server")
    lost.start()
    wait_until(lambda: statuses(web, "table_availability")[-1] == "resolved", "its end")

    # The survivor reports the lost majority, and is restarted before the majority is back.
    survivor, *others = cluster.members
    for member in others:
        member.kill()
    wait_until(lambda: statuses(web, "cluster_unavailable")[-1:] == ["firing"], "the alert about the lost majority")
    assert survivor.process.stop() == 0
    for member in cluster.members:
        member.start()
    wait_until(lambda: statuses(web, "cluster_unavailable")[-1] == "resolved", "its end after the restart")
    assert statuses(web, "expiry_paused") == ["firing"]


def test_accidents_are_reported_once_by_the_next_leader(cluster, web):
    leader = cluster.grow(3).leader()
    follower = cluster.followers()[0]
    alerts(follower, "add", "hook", web.url, "--destructive-queries", "--critical-only")
    names = ("orders", "coupons", "carts")
    with follower.connect() as conn:
        for name in names:
            r.table_create(name).run(conn)
            r.table(name).insert([{"id": key, "card": None} for key in range(1500)]).run(conn)
        r.table("orders").filter(r.row["id"] >= 50).delete().run(conn)
        r.table_drop("coupons").run(conn)
        batch = r.table("carts").limit(110).delete()
        for _ in range(3):
            batch.run(conn)
        leader.kill()
        wait_until(lambda: not batch.run(conn)["deleted"], "the last batch", tolerate=ReqlAvailabilityError)
        wait_until(lambda: "undrop" in str(web.documents) and "carts" in str(web.documents), "the reports")
        for command in re.findall("`rewinddb (un[^`]*)`", str(web.documents)):
            output = run_cli(*command.split(), "-c", f"127.0.0.1:{follower.driver_port}").output
            for repair in re.findall("To carry this out: rewinddb (.*)", output):
                run_cli(*shlex.split(repair))
        assert [r.table(name).count().run(conn) for name in names] == [1500] * 3
    assert str(web.documents).count("Destructive query") == 3
    assert "deleted 1,450 of the 1,500 rows of test.orders" in str(web.documents)
