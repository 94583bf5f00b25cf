"""Admission to a cluster, TLS between servers, and members whose disk is full, lost or copied."""

import json
import shutil
import signal
import subprocess
import sys

import pytest
from rethinkdb import errors, r

from integration import ROOT
from integration.kit.clusters import Cluster, Member
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess, StartupFailed
from tests.pem import authority, signed


@pytest.fixture
def cluster_of(tmp_path):
    """Creates clusters. Prints their output and stops them afterwards."""
    made = []

    def make(count, *flags, **options):
        cluster = Cluster(tmp_path / "cluster", *flags)
        made.append(cluster)
        return cluster.grow(count, **options)

    yield make
    for cluster in made:
        print(cluster.output())  # noqa: T201
        cluster.close()


@pytest.mark.not_deployed("it stops its server")
def test_token_works_once_and_needs_an_empty_directory(cluster_of, start, tmp_path):
    cluster = cluster_of(1)
    first = cluster.members[0]
    other = start(data_dir=tmp_path / "other")
    other.stop()
    token = cluster.invite()
    with pytest.raises(StartupFailed, match="belongs to another cluster"):
        start("--join", token, data_dir=tmp_path / "other")
    with pytest.raises(StartupFailed, match="member invite"):
        start("--join", "rdb1.nonsense", data_dir=tmp_path / "new")
    changed = token[:-4] + ("aaaa" if token[-4:] != "aaaa" else "bbbb")
    with pytest.raises(StartupFailed, match=r"does not match|member invite"):
        start("--join", changed, data_dir=tmp_path / "new")
    second = start("--join", token, data_dir=tmp_path / "new")
    with pytest.raises(StartupFailed, match="used by another server"):
        start("--join", token, data_dir=tmp_path / "newer")
    # The flag may stay: a member ignores its token on restart.
    second.stop()
    second = start("--join", token, data_dir=tmp_path / "new")
    wait_until(lambda: [row["role"] for row in cluster.rows()] == ["voter", "voter"], "two voters")
    assert token not in second.output
    with first.connect() as conn:
        assert token not in json.dumps(list(r.db("rethinkdb").table("server_status").run(conn, time_format="raw")))


def test_member_without_its_disk_is_refused(cluster_of):
    cluster = cluster_of(3)
    lost = cluster.followers()[0]
    lost.kill()
    # Its log and rows are gone, its identity is there: it must not vote, having lost its earlier votes.
    for name in ("log", "rows"):
        shutil.rmtree(lost.folder / name)
    with pytest.raises(StartupFailed, match="its disk or its log was lost"):
        lost.start()
    # Everything is gone: it would found a new cluster, but the others connect to its address.
    shutil.rmtree(lost.folder)
    with pytest.raises(StartupFailed, match=f"to be its member {lost.id}"):
        lost.start()
    others = [one for one in cluster.members if one is not lost]
    with others[0].connect() as conn:
        health = r.db("rethinkdb").table("members").get(lost.id)["health"]
        wait_until(lambda: health.run(conn) == "unreachable", "the report of the lost member")


def test_copy_cannot_replace_a_member(cluster_of):
    second = cluster_of(2).members[1]
    second.kill()
    identity = second.folder / "identity.json"
    changed = json.loads(identity.read_text()) | {"server_id": "00000000-0000-4000-8000-000000000000"}
    identity.write_text(json.dumps(changed))
    assert "Member 2 is another server" in second.start_refused()


@pytest.mark.not_deployed("it stops its server")
def test_mutual_tls_authenticates_servers(cluster_of, start, tmp_path):
    folder = tmp_path / "tls"
    folder.mkdir()
    ca, ca_key = authority(folder)
    certificate, key = signed(folder, ca, ca_key, "server")
    config = tmp_path / "tls.yaml"
    tls = f"{{certificate_file: {certificate}, key_file: {key}, ca_file: {ca}}}"
    config.write_text(f"cluster: {{tls: {tls}}}\n")
    cluster = cluster_of(2, "--config", str(config))
    with cluster.members[1].connect() as conn:
        r.table_create("t").run(conn)
        assert r.table("t").insert({"id": 1}).run(conn)["inserted"] == 1
    # A server without a certificate of this CA is refused before it can present its token.
    other_folder = tmp_path / "other-tls"
    other_folder.mkdir()
    other_ca, other_ca_key = authority(other_folder)
    certificate, key = signed(other_folder, other_ca, other_ca_key, "stranger")
    bad = tmp_path / "bad.yaml"
    bad.write_text(f"cluster: {{tls: {{certificate_file: {certificate}, key_file: {key}, ca_file: {ca}}}}}\n")
    stranger = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "rewinddb",
            "serve",
            "--config",
            str(bad),
            "--data-dir",
            str(tmp_path / "stranger"),
            "--cluster-port",
            "0",
            "--driver-port",
            "0",
            "--no-http",
            "--join",
            cluster.invite(),
        ],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        line = next(line for line in stranger.stdout if "no response from the member at" in line)
        assert "alert" in line.lower() or "closed" in line or "reset" in line.lower()
    finally:
        stranger.kill()
        stranger.wait()


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 60 MB."""
    disk = SmallDisk(tmp_path / "disk", 60)
    yield disk
    disk.close()


@pytest.mark.needs("mounts")
def test_leader_with_a_nearly_full_disk_steps_down(cluster_of, small_disk, tmp_path):
    config = tmp_path / "small.yaml"
    config.write_text("log: {segment_bytes: 2_097_152, retain_bytes: 0}\nstorage: {cache_bytes: 536_870_912}\n")
    cluster = cluster_of(2, "--config", str(config))
    on_disk = Member(cluster, "small", small_disk)
    cluster.members.append(on_disk)
    on_disk.start("--join", cluster.invite())
    on_disk.id = wait_until(lambda: cluster.row_of("small"), "its row")["id"]
    cluster.wait_for_voters(3)
    with cluster.members[0].connect() as conn:
        r.table_create("t").run(conn)
        members = r.db("rethinkdb").table("members")
        assert members.get(on_disk.id).update({"is_leader": True}).run(conn)["errors"] == 0
        wait_until(lambda: cluster.leader() is on_disk, "leadership on the small disk")
        small_disk.fill(leave_bytes=4_000_000)
        wait_until(lambda: cluster.leader() is not on_disk, "a leadership transfer")
        assert r.table("t").insert({"id": 1}).run(conn)["inserted"] == 1
        row = members.get(on_disk.id).run(conn)
        assert row["health"] in ("disk nearly full", "ok")
        wait_until(lambda: members.get(on_disk.id).run(conn)["health"] == "disk nearly full", "its health")
        # Completely full: that server waits for space, and the others continue.
        small_disk.fill()
        for n in range(300):
            assert r.table("t").insert({"id": f"fill-{n}", "text": "x" * 20_000}).run(conn)["inserted"] == 1
        wait_until(lambda: "flushing the applied state failed" in on_disk.process.output, "rows that find no space")
        small_disk.free()
        with on_disk.connect() as own:
            wait_until(lambda: r.table("t", read_mode="outdated").count().run(own) == 301, "all rows on that disk")
        assert on_disk.process.is_running


def test_minority_serves_only_outdated_reads(cluster_of):
    cluster = cluster_of(3)
    with cluster.leader().connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").insert({"id": 1}).run(conn)
    last = cluster.followers()[0]
    with last.connect() as conn:
        wait_until(lambda: r.table("t", read_mode="outdated").get(1).run(conn), "the row on a follower")
        for member in cluster.members:
            if member is not last:
                member.kill()

        def health_of_others():
            return [row["health"] for row in cluster.rows(conn, "outdated") if row["id"] != last.id]

        wait_until(lambda: health_of_others() == ["unreachable"] * 2, "the report of both lost members")
        assert r.table("t", read_mode="outdated").get(1).run(conn) == {"id": 1}
        with pytest.raises(errors.ReqlOpFailedError, match="no leader"):
            r.table("t").insert({"id": 2}).run(conn)
    assert last.process.stop(signal.SIGTERM) == 0


def test_cluster_tls_needs_a_ca(tmp_path):
    certificate, key = signed(tmp_path, *authority(tmp_path), "server")
    config = tmp_path / "half.yaml"
    config.write_text(f"cluster: {{tls: {{certificate_file: {certificate}, key_file: {key}}}}}\n")
    with pytest.raises(StartupFailed, match=r"cluster\.tls\.ca_file"):
        ServerProcess(tmp_path / "data", "--config", str(config))


@pytest.fixture
def with_tls(tmp_path):
    """Flags for TLS between servers."""
    certificate, key = signed(tmp_path, *(ca := authority(tmp_path)), "server")
    config = tmp_path / "tls.yaml"
    config.write_text(f"cluster: {{tls: {{certificate_file: {certificate}, key_file: {key}, ca_file: {ca[0]}}}}}\n")
    return "--config", str(config)


@pytest.mark.not_deployed("its server joins another cluster")
@pytest.mark.parametrize("has_tls", [True, False], ids=["the cluster has TLS", "the new server has TLS"])
def test_joining_server_reports_a_tls_mismatch(cluster_of, start, tmp_path, with_tls, has_tls):
    cluster = cluster_of(1, *(with_tls if has_tls else ()))
    flags = () if has_tls else with_tls
    with pytest.raises(StartupFailed, match=r"uses? TLS, but this server has (no )?`cluster\.tls`"):
        start("--join", cluster.invite(), *flags, data_dir=tmp_path / "new")


def test_both_members_report_a_tls_mismatch(cluster_of, with_tls):
    cluster = cluster_of(2)
    first, second = cluster.members
    assert second.process.stop() == 0  # with its state flushed, it starts without the other one
    second.start(*with_tls)
    wait_until(lambda: "the peer uses TLS" in first.process.output, "its warning")
    warning = "this server uses TLS and the peer does not: set `cluster.tls`"
    wait_until(lambda: warning in second.process.output, "the warning of the second server")


def test_user_deletion_and_password_reset_work_on_any_member(cluster_of, tmp_path):
    cluster = cluster_of(3)
    leader, follower = cluster.leader(), next(iter(cluster.followers()))
    users = r.db("rethinkdb").table("users")
    with leader.connect() as conn:
        users.insert({"id": "bob", "password": "pw"}).run(conn)
        wait_until(lambda: r.connect(port=follower.driver_port, user="bob", password="pw"), "bob is known").close()
        bob = r.connect(port=follower.driver_port, user="bob", password="pw")
        assert r.expr(1).run(bob) == 1
        users.get("bob").delete().run(conn)
        users.insert({"id": "bob", "password": "pw"}).run(conn)

        def is_over():
            try:
                return r.expr(1).run(bob) == 0
            except errors.ReqlDriverError:
                return True

        wait_until(is_over, "the connection ends")
        users.get("admin").update({"password": "lost"}).run(conn)
    (tmp_path / "new").write_text("found\n")
    follower.kill()
    follower.start("--reset-password-file", str(tmp_path / "new"))
    port = leader.driver_port
    wait_until(lambda: r.connect(port=port, password="found"), "all members know the new password").close()
