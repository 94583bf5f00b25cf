"""Members that are removed, renamed or slow, on real servers."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager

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


@contextmanager
def stalling(member, run_s, stall_s):
    is_over = threading.Event()

    def hold_up():
        while not is_over.wait(run_s):
            os.kill(member.process.pid, signal.SIGSTOP)
            is_over.wait(stall_s)
            os.kill(member.process.pid, signal.SIGCONT)

    holding = threading.Thread(target=hold_up)
    holding.start()
    try:
        yield
    finally:
        is_over.set()
        holding.join()


def test_stalling_leader_steps_down(cluster):
    """Its stalls are too short for an election. The followers stall occasionally, as on any busy machine."""
    slow, (first, second) = cluster.leader(), cluster.followers()

    def leader():
        with first.connect() as conn:
            return [row["id"] for row in cluster.rows(conn, "outdated") if row["is_leader"]]

    with stalling(slow, 0.15, 0.4), stalling(first, 10, 0.22), stalling(second, 11, 0.22):
        wait_until(lambda: leader() not in ([], [slow.id]), "another leader")
