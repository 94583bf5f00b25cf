"""All members report the same issues in every interface, and no false ones."""

import re
import subprocess
import sys
import time
import urllib.request

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S, ROOT
from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM, add_vault, shipped, vault
from integration.kit.waiting import wait_until

IDLE_S = 4  # without writes before the failover, which the new leader must not take for archive lag


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, "--readers", "0", has_web=True)
    yield cluster
    cluster.close()


def web(member, path):
    port = re.search(r"administrative HTTP connections on port (\d+)", member.process.output)[1]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=DEADLINE_S) as answer:
        return answer.read().decode()


def reported_issues(member):
    """Returns the issue types that a member reports in `current_issues` and in its metrics."""
    with member.connect() as conn:
        rows = list(SYSTEM.table("current_issues", read_mode="outdated").run(conn))
    metrics = re.findall(r'rewinddb_issues{critical="\w+",type="(\w+)"}', web(member, "/metrics"))
    return sorted({row["type"] for row in rows}), sorted(set(metrics))


def status(member):
    command = [sys.executable, "-m", "rewinddb", "status", "-c", f"127.0.0.1:{member.driver_port}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def issues(conn):
    return list(SYSTEM.table("current_issues").run(conn))


def test_leader_change_raises_no_false_issue(cluster, tmp_path):
    cluster.grow(3)
    leader = cluster.leader()
    with leader.connect() as conn:
        add_vault(conn, f"file://{tmp_path}/vault")
        r.table_create("t").run(conn)
        shipped(conn)
    written_s = time.monotonic()
    wait_until(lambda: time.monotonic() - written_s > IDLE_S)
    killed_s = time.monotonic()
    leader.kill()
    with cluster.leader().connect() as conn:

        def has_taken_over():
            row = vault(conn)
            assert (row["gap"] or 0) <= time.monotonic() - killed_s + IDLE_S / 2, "the idle time counts as lag"
            assert [issue for issue in issues(conn) if issue["critical"]] == []
            return row["state"] == "ok" and row["gap"] == 0

        wait_until(has_taken_over)


def test_quorum_loss_is_reported_everywhere(cluster):
    cluster.grow(3)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
    last = cluster.followers()[0]
    for member in cluster.members:
        if member is not last:
            member.kill()
    wait_until(lambda: "rewinddb_has_leader 0.0" in web(last, "/metrics"))
    wait_until(
        lambda: (
            "cluster_unavailable" in reported_issues(last)[0] and reported_issues(last)[0] == reported_issues(last)[1]
        )
    )
    ended = status(last)
    assert ended.returncode == 1 and "has no leader" in ended.stdout
    with last.connect() as conn:
        assert r.table("t").status()["status"]["ready_for_writes"].run(conn) is False
        assert r.table("t").config()["name"].run(conn) == "t"
        assert r.table("t").wait(wait_for="ready_for_outdated_reads").run(conn) == {"ready": 1}
        with pytest.raises(errors.ReqlOpFailedError, match="no leader"):
            r.table("t").wait().run(conn)


@pytest.mark.needs("mounts")
@pytest.mark.no_recovery_check("only one member can see its vault")
def test_local_disk_issues_are_reported_by_all_members(tmp_path):
    """A vault on one member's disk, and a disk that is nearly full."""
    settings = tmp_path / "settings.yaml"
    settings.write_text("log: {segment_bytes: 1_048_576}\nstorage: {cache_bytes: 67_108_864}\n")
    cluster = Cluster(tmp_path, "--config", str(settings), disk_megabytes=100, has_web=True)
    try:
        leader = cluster.grow(3).leader()
        follower, other = cluster.followers()
        with leader.connect() as conn:
            add_vault(conn, f"file://{leader.disk.folder}/vault")
            wait_until(lambda: vault(conn)["servers"].keys() == {follower.name, other.name})
            wait_until(lambda: all("not the same location" in seen for seen in vault(conn)["servers"].values()))
            follower.disk.fill(leave_bytes=3_000_000)
            for member in cluster.members:
                wait_until(
                    lambda member=member: {"backup_vault_not_shared", "disk_full"} <= set(reported_issues(member)[0])
                )
            unseen = [row for row in issues(conn) if row["type"] == "backup_vault_not_shared"]
            assert {row["info"]["server"] for row in unseen} == {follower.name, other.name}
            assert all("between all servers" in row["description"] for row in unseen)
            [full] = [row for row in issues(conn) if row["type"] == "disk_full"]
            assert full["critical"] and full["description"].startswith(
                f"Server {follower.name}: The disk of this server is full"
            )
    finally:
        cluster.close()
