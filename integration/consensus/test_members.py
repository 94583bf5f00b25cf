"""Members that are removed, renamed or slow, on real servers."""

import os
import signal
import subprocess
import sys
import threading

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.waiting import wait_until

MEMBERS = r.db("rethinkdb").table("members")


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path).grow(3)
    yield cluster
    cluster.close()


def test_removed_member_exits_on_restart(cluster):
    member = cluster.followers()[0]
    member.kill()
    with cluster.leader().connect() as conn:
        MEMBERS.get(member.id).delete().run(conn)
    assert f"Member {member.id} was removed from the cluster" in member.start_refused()


def test_member_is_renamed_by_its_name_flag(cluster):
    member, other = cluster.followers()
    member.kill()
    member.name = "renamed"
    member.start()
    wait_until(lambda: cluster.row_of("renamed"), "the new name")
    with member.connect() as conn:
        wait_until(lambda: conn.server()["name"] == "renamed", "the new name on the member itself")
        r.db("rethinkdb").table("server_config").filter({"name": "renamed"}).update({"name": "by-hand"}).run(conn)
    member.kill()
    member.start()  # the same command does not undo it
    member.kill()
    member.name = other.name
    member.start()
    wait_until(lambda: "could not rename" in member.process.output, "the refusal")
    assert cluster.row_of("by-hand")["id"] == member.id


def test_quiet_invite_prints_only_the_token(server):
    command = ("member", "invite", "-q", "-c", f"127.0.0.1:{server.port}")
    ran = subprocess.run([sys.executable, "-m", "rewinddb", *command], capture_output=True, text=True, check=True)
    assert ran.stdout.startswith("rdb1.") and len(ran.stdout.split()) == 1 and not ran.stderr


def test_stalling_leader_steps_down(cluster):
    slow = cluster.leader()
    is_over = threading.Event()

    def hold_up():
        while not is_over.wait(0.15):
            os.kill(slow.process.pid, signal.SIGSTOP)
            is_over.wait(0.4)  # shorter than an election takes
            os.kill(slow.process.pid, signal.SIGCONT)

    holding = threading.Thread(target=hold_up)
    holding.start()
    try:
        other = cluster.members[0] if cluster.members[0] is not slow else cluster.members[1]

        def leader():
            with other.connect() as conn:
                return [row["id"] for row in cluster.rows(conn, "outdated") if row["is_leader"]]

        wait_until(lambda: leader() not in ([], [slow.id]), "another leader")
    finally:
        is_over.set()
        holding.join()
