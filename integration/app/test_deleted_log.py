"""A server whose WAL files are deleted stops, and loses no acknowledged write."""

import itertools
from contextlib import closing

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.server_watch import expect_exit
from integration.kit.waiting import wait_until

ALONE = ("--readers", "0")
ROWS = r.table("rows")


def write_until_refused(conn):
    """Returns the keys of the acknowledged rows."""
    acknowledged, keys = set(), itertools.count(1000)

    def is_refused():
        try:
            if ROWS.insert({"id": (key := next(keys))}).run(conn)["inserted"]:
                acknowledged.add(key)
        except ReqlError:
            return True
        return False

    wait_until(is_refused, "a refused write")
    return acknowledged


def keys_of(server):
    with server.connect() as conn:
        return set(ROWS["id"].run(conn))


@pytest.mark.not_deployed("it stops its server")
@pytest.mark.parametrize(
    "what", ["all", *(pytest.param(what, marks=pytest.mark.extended) for what in ("middle", "directory", "at a stop"))]
)
def test_server_stops_and_starts_again_with_every_write(start, tmp_path, what):
    (tmp_path / "small.yaml").write_text("log: {segment_bytes: 1048576}")
    server = start(*ALONE, "--config", str(tmp_path / "small.yaml"))
    expect_exit("exited with code 1")
    conn, log, acknowledged = server.connect(), server.data_dir / "log", set(range(7))
    r.table_create("rows").run(conn)
    for key in acknowledged:
        ROWS.insert({"id": key, "text": "x" * 400_000}).run(conn)
    if what == "directory":
        log.rename(tmp_path / "moved")
    else:
        for file in [sorted(log.glob("*.wal"))[1]] if what == "middle" else list(log.iterdir()):
            file.unlink()
    if what == "at a stop":
        server.stop()
    acknowledged |= write_until_refused(conn)
    conn.close(noreply_wait=False)
    assert server.wait() == 1 and "must never be deleted" in server.output
    assert keys_of(start(*ALONE, data_dir=server.data_dir)) >= acknowledged


@pytest.mark.not_deployed("it uses its server's data directory")
@pytest.mark.extended
def test_vault_gets_the_writes_of_the_deleted_segment(start, tmp_path):
    server, vault = start("--readers", "1"), f"file://{tmp_path}/vault"
    expect_exit("exited with code 1")
    conn = server.connect()
    r.table_create("rows").run(conn)
    run_cli("vault", "add", "main", vault, "-c", f"127.0.0.1:{server.port}")
    run_cli("backup", "-c", f"127.0.0.1:{server.port}")
    ROWS.insert({"id": 0}).run(conn)
    for file in list((server.data_dir / "log").iterdir()):
        file.unlink()
    acknowledged = {0} | write_until_refused(conn)
    conn.close(noreply_wait=False)
    assert server.wait() == 1
    run_cli("restore", "--to", "latest", "--vault", vault, "--data-dir", tmp_path / "restored")
    assert keys_of(start(*ALONE, data_dir=tmp_path / "restored")) >= acknowledged


@pytest.mark.extended
def test_leader_stops_and_rejoins_its_cluster(tmp_path):
    expect_exit("exited with code 1")
    with closing(Cluster(tmp_path)) as cluster:
        cluster.grow(3, *ALONE)
        leader = cluster.leader()
        conn = leader.connect()
        r.table_create("rows").run(conn)
        for file in list((leader.process.data_dir / "log").iterdir()):
            file.unlink()
        acknowledged = write_until_refused(conn)
        conn.close(noreply_wait=False)
        assert leader.process.wait() == 1
        with cluster.leader().connect() as conn:
            ROWS.insert({"id": 0}).run(conn)
        leader.start(*ALONE)
        with leader.connect() as conn:
            wait_until(lambda: set(ROWS["id"].run(conn, read_mode="outdated")) >= {0, *acknowledged}, "its rows")
