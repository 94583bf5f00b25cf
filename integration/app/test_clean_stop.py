"""After a clean stop under load, the vault has every acknowledged write. Nothing here waits for the archiver."""

import itertools
import os
import re
import signal
import threading
from contextlib import contextmanager, suppress

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault, done, remount, restored_rows
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("it stops its server")

ELECTION_MS = 5000  # a busy machine must not depose the leader, which may lose soft writes
WARNING = re.compile(r"warning .* may lack.*")  # a wait of some seconds logs the same words, but not as a warning


@contextmanager
def writers(servers):
    """Inserts rows through each server, hard and soft, until it is gone. Yields the acknowledged keys."""
    acknowledged, keys = [], itertools.count()

    def write(conn, durability):
        with suppress(errors.ReqlDriverError, OSError):
            while conn.is_open():
                key = next(keys)
                with suppress(errors.ReqlAvailabilityError):
                    if r.table("t").insert({"id": key}, durability=durability).run(conn)["inserted"]:
                        acknowledged.append(key)

    threads = [
        threading.Thread(target=write, args=(server.connect(), durability), daemon=True)
        for server in servers
        for durability in ("hard", "soft")
    ]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(acknowledged) > 100)
    yield acknowledged
    for thread in threads:
        thread.join()


def prepare(server, vault):
    with server.connect() as conn:
        add_vault(conn, f"file://{vault}")
        r.table_create("t").run(conn)
        done(conn)


def missing(acknowledged, tmp_path):
    return set(acknowledged) - {row["id"] for row in restored_rows(tmp_path / "vault", tmp_path / "restored")}


def test_single_server_archives_every_acknowledged_write(start, tmp_path):
    server = start("--no-http")
    prepare(server, tmp_path / "vault")
    with writers([server]) as acknowledged:
        assert server.stop() == 0
    assert WARNING.findall(server.output) == []
    assert not missing(acknowledged, tmp_path)


@pytest.mark.extended
@pytest.mark.parametrize("order", ["together", "leader last", "leader first"])
def test_cluster_archives_every_acknowledged_write(tmp_path, order):
    """In CI, the chaos test stops its clusters in these ways."""
    cluster = Cluster(tmp_path, is_proxied=False, election_timeout_ms=ELECTION_MS)
    try:
        prepare(cluster.grow(3).any(), tmp_path / "vault")
        members = [cluster.leader(), *cluster.followers()][:: -1 if order == "leader last" else 1]
        with writers(members) as acknowledged:
            for member in members:
                os.kill(member.process.pid, signal.SIGTERM)
                if order != "together":
                    member.process.wait()
            assert [member.process.wait() for member in members] == [0, 0, 0]
        assert WARNING.findall(cluster.output()) == []
        assert not missing(acknowledged, tmp_path)
    finally:
        cluster.close()


@pytest.mark.extended
def test_missing_range_is_logged_and_archived_by_following_the_advice(start, tmp_path):
    server = start("--no-http")
    prepare(server, tmp_path / "vault")
    (tmp_path / "vault").rename(tmp_path / "unmounted")
    with writers([server]) as acknowledged:
        assert server.stop() == 0
    [warning] = WARNING.findall(server.output)
    assert re.search(r"vault main may lack the log entries \d+ to \d+\..* start the server", warning)
    remount(tmp_path / "unmounted", tmp_path / "vault")
    assert start("--no-http").stop() == 0
    assert not missing(acknowledged, tmp_path)
