"""A member whose disk is not mounted must not serve an empty database."""

import json
import os
import shutil
from functools import partial

import pytest
import requests
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault, shipped
from rewinddb.app.server_process import StartupFailed


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path).grow(3)
    yield cluster
    cluster.close()


def unmount(member):
    member.kill()
    member.folder.rename(member.folder.with_name("disk"))


def test_member_without_its_disk_waits_for_the_operator(cluster):
    member = cluster.followers()[0]
    unmount(member)
    for _ in range(2):  # a supervisor starts it again and again
        with pytest.raises(StartupFailed, match=r"to be its member .* was empty.*--as-new-cluster"):
            member.start()
    member.start("--as-new-cluster")
    with member.connect() as conn:
        assert r.db_list().run(conn)
    member.kill()
    shutil.rmtree(member.folder)
    member.folder.with_name("disk").rename(member.folder)
    member.start()  # its disk is mounted again
    cluster.wait_for_voters(3)


def test_new_cluster_stops_when_old_members_connect(cluster):
    founder = cluster.members[0]
    for member in cluster.members:
        member.kill()
    unmount(founder)
    founder.start()
    cluster.members[1].start()
    assert founder.process.wait() == 1
    assert "was empty at startup" in founder.process.output


@pytest.mark.not_deployed("it stops its server")
def test_expect_data_refuses_an_empty_directory(start, tmp_path):
    with pytest.raises(StartupFailed, match="There are no data in"):
        start("--expect-data", data_dir=tmp_path / "empty")
    assert not (tmp_path / "empty").exists()
    start(data_dir=tmp_path / "data").kill()
    start("--expect-data", data_dir=tmp_path / "data")


@pytest.fixture(params=["file", pytest.param("s3", marks=pytest.mark.extended)])
def vault_url(request, tmp_path):
    """Returns the URL and the server's environment. S3 is configured by variables, as in the manifest."""
    if request.param == "file":
        (tmp_path / "vault").mkdir(mode=0o700)
        yield f"file://{tmp_path}/vault", os.environ
        return
    from moto.server import ThreadedMotoServer

    s3 = ThreadedMotoServer("127.0.0.1", 0)
    s3.start()
    endpoint = f"http://127.0.0.1:{s3.get_host_and_port()[1]}"
    requests.put(f"{endpoint}/my-bucket", timeout=DEADLINE_S).raise_for_status()
    variables = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "AWS_EC2_METADATA_DISABLED": "true"}
    yield "s3://my-bucket/rewinddb", os.environ | variables | {"AWS_ENDPOINT_URL": endpoint}
    s3.stop()


@pytest.mark.not_deployed("it stops its server")
def test_empty_server_restores_itself_from_its_vault(start, vault_url, tmp_path, monkeypatch):
    url, environment = vault_url
    start = partial(start, "--readers", "0", "--bootstrap-vault", url, environment=environment)
    server = start()
    with server.connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, url)
        r.db("rethinkdb").table("backups").insert({"wait": True}).run(conn)
        r.table("t").insert({"id": 1}).run(conn)
        shipped(conn)
    server.kill()
    shutil.rmtree(server.data_dir)
    for key in (2, 3):  # the second start has data, and leaves them alone
        server = start("--as-new-cluster")
        with server.connect() as conn:
            r.table("t").insert({"id": key}).run(conn)
            assert r.table("t").count().run(conn) == key
            r.db("rethinkdb").table("backups").insert({"wait": True}).run(conn)
        server.kill()
    for name, value in (environment or {}).items():
        monkeypatch.setenv(name, value)
    restored = run_cli("restore", "--to", "latest", "--vault", url, "--data-dir", tmp_path / "old", "--json")
    assert any("-after-" in warning for warning in json.loads(restored.stdout)["warnings"]), "it is not the newest"
