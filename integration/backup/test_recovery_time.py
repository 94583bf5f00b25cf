"""Restored data is served only with its indexes, which are built in bulk, and new members join by snapshot."""

import json
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.aging import AgingCluster
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault, done, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.history.restore.index_builds import MIN_ENTRIES

TABLE, LOCAL = r.table("t"), r.table("t", read_mode="outdated")
INDEXES = {f"mod{divisor}": r.row["id"] % divisor for divisor in range(2, 12)}
ROWS = MIN_ENTRIES // len(INDEXES)
SHORT_LOG = """
log: {segment_bytes: 1_048_576, retain_bytes: 0, catch_up_bytes: 1_048_576}
storage: {flush_interval_ms: 500, cache_bytes: 67_108_864}
"""


def back_up(conn, vault):
    add_vault(conn, f"file://{vault}")
    done(conn)
    shipped(conn)


def create_table(conn):
    r.table_create("t").run(conn)
    TABLE.insert(r.range(ROWS).map(lambda number: {"id": number})).run(conn)
    for name, function in INDEXES.items():
        TABLE.index_create(name, function).run(conn)
    TABLE.index_wait().run(conn)


def wait_for_local_indexes(conn):
    """Each member builds its indexes by itself."""
    for name in INDEXES:
        wait_until(lambda name=name: LOCAL.get_all(0, index=name).nth(0).run(conn), "the member's index")


def assert_indexed(conn, table=TABLE, rows=ROWS):
    assert table.index_status()["ready"].run(conn) == [True] * len(INDEXES)
    for divisor in (2, 11):
        found = table.get_all(1, index=f"mod{divisor}")["id"].coerce_to("array").run(conn)
        assert sorted(found) == list(range(1, rows, divisor))


@pytest.mark.not_deployed("it stops its server")
def test_restored_directory_is_ready_with_its_indexes(start, tmp_path):
    server = start()
    with server.connect() as conn:
        create_table(conn)
        back_up(conn, tmp_path / "vault")
    server.kill()
    vault = ("--vault", f"file://{tmp_path}/vault")
    drill = json.loads(run_cli("drill", *vault, "--json").stdout)
    assert drill["indexes"] == len(INDEXES) and drill["restore_seconds"] > drill["index_seconds"] > 0
    restored = run_cli("restore", "--to", "latest", *vault, "--data-dir", tmp_path / "new")
    assert f"{len(INDEXES)} indexes built in" in restored.stdout
    with ServerProcess(tmp_path / "new") as new, new.connect() as conn:
        assert_indexed(conn)


def test_every_member_builds_the_indexes_of_an_undropped_table(tmp_path):
    with closing(Cluster(tmp_path, "--log-level", "info")) as cluster:
        cluster.grow(2)
        with cluster.leader().connect() as conn:
            create_table(conn)
            with cluster.followers()[0].connect() as follower:  # it takes the backup, with the entries that it has
                wait_for_local_indexes(follower)
            back_up(conn, tmp_path / "vault")
            r.table_drop("t").run(conn)
            done(conn, "restores", undrop="test.t", vault="main")
            assert_indexed(conn)
            TABLE.between(ROWS - 100, ROWS).delete().run(conn)  # possibly during the follower's build
        wait_until(
            lambda: "built 10 indexes of restored tables, 10 from stored entries" in cluster.output(), "a bulk build"
        )
        with cluster.followers()[0].connect() as conn:
            wait_until(lambda: "t" in r.table_list().run(conn, read_mode="outdated"), "the table on the follower")
            wait_until(lambda: LOCAL.count().run(conn) == ROWS - 100, "the deletion on the follower")
            wait_for_local_indexes(conn)
            assert_indexed(conn, LOCAL, ROWS - 100)
        assert "one core" not in cluster.output()


def test_undrop_takes_the_entries_from_a_checkpoint(tmp_path):
    with closing(AgingCluster(tmp_path)) as cluster, cluster.add("--log-level", "info").connect() as conn:
        cluster.aging.set_up()  # its only base backup is older than the table
        create_table(conn)
        cluster.aging.expire_checkpoints()
        TABLE.insert(r.range(ROWS, ROWS + 100).map({"id": r.row})).run(conn)
        r.table_drop("t").run(conn)
        done(conn, "restores", undrop="test.t")
        assert_indexed(conn, rows=ROWS + 100)
        wait_until(lambda: "indexes of restored tables" in cluster.output(), "a bulk build")
        assert "10 from stored entries" in cluster.output()


def test_two_members_join_by_snapshot_one_after_the_other(tmp_path):
    (tmp_path / "settings.yaml").write_text(SHORT_LOG)
    flags = ("--config", str(tmp_path / "settings.yaml"))
    with closing(Cluster(tmp_path, *flags)) as cluster:
        [first] = cluster.grow(1).members
        with first.connect() as conn:
            r.table_create("t").run(conn)
            for number in range(8):
                TABLE.insert({"id": number, "text": "x" * 600_000}).run(conn)
        wait_until(lambda: not list(first.folder.glob("log/*-0000000000000001.wal")), "a shorter log")
        for member in cluster.grow(3).members[1:]:
            wait_until(lambda member=member: "installed a snapshot" in member.process.output, "a snapshot")
            with member.connect() as conn:
                assert r.table("t", read_mode="outdated").count().run(conn) == 8
