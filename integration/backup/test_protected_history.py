"""On a disk whose share for history is too small for an accident, the accident can be undone all the same."""

import json
from contextlib import closing

import pytest
import yaml
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, done
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = [pytest.mark.own_vaults, pytest.mark.not_deployed("it needs its own disks")]

TABLE, ROWS = r.table("t"), 4000
DELETED = "deleted the local history before"


@pytest.fixture
def settings(tmp_path):
    """The log is released as soon as it can be, and the history's share is 1 % of the disk."""
    values = {
        "log": {"segment_bytes": 1 << 20, "retain_bytes": 0},
        "storage": {"flush_interval_ms": 200},
        "checkpoints": {"disk_percent": 1},
    }
    (file := tmp_path / "settings.yaml").write_text(yaml.safe_dump(values))
    return "--config", str(file)


def fill(conn):
    """The rows take 20 MB in the log, and almost nothing in storage."""
    r.table_create("t").run(conn)
    TABLE.insert(r.range(ROWS).map(lambda key: {"id": key, "total": 5, "text": "x" * 5000, "note": None})).run(conn)


def newest_query(conn):
    return SYSTEM.table("writes").get(["-1h", "latest", {"tables": ["test.t"]}])["writes"][0]["query"].run(conn)


@pytest.mark.needs("mounts")
def test_accident_outlasts_the_share_a_restart_and_a_failover(tmp_path, settings):
    command = patched(COMMAND, "frequent_checkpoints")
    with closing(Cluster(tmp_path, *settings, commands=[command], disk_megabytes=300, is_proxied=False)) as cluster:
        leader, follower = cluster.add(), cluster.add()
        fill(conn := leader.connect())
        for member in (leader, follower):  # inserts are no accident, so the share applies to them
            wait_until(lambda member=member: DELETED in member.process.output, "the deletion of history")
            checkpoints = member.disk.visible(member.folder / "checkpoints")
            wait_until(
                lambda folder=checkpoints: [*folder.glob("0*")] and not [*folder.glob("log/0*")][1:], "a checkpoint"
            )

        TABLE.update({"total": 0}).run(conn)
        wait_until(lambda: "destructive query" in leader.process.output, "the report")
        follower.process.stop()
        follower.start()
        cluster.make_leader(follower)
        undo = done(conn, "undos", query=newest_query(conn))
        assert (undo["changed"], undo["warnings"]) == (ROWS, [])
        assert TABLE.sum("total").run(conn) == 5 * ROWS


def test_undo_names_the_part_that_it_cannot_reach(start, settings):
    """A purge of another table deletes the history while the query is waiting between two of its batches."""
    server = start(*settings)
    fill(conn := server.connect())
    r.table_create("other").run(conn)
    r.table("other").insert({"id": 1}).run(conn)
    purge = SYSTEM.table("erasures").insert({"table": "test.other", "key": 1, "purge": True, "wait": True})
    r.expr([TABLE.between(0, 100).update({"total": 0}), purge, TABLE.between(100, 150).update({"total": 0})]).run(conn)

    at = "-c", f"127.0.0.1:{server.port}"
    for code, arguments in enumerate((["--dry-run"], [])):
        warned = " ".join(run_cli("undo", newest_query(conn), *arguments, *at, expect=code).stderr.split())
        assert "incomplete" in warned and "because a purge removed erased rows" in warned
    assert TABLE.filter({"total": 0}).count().run(conn) == 100
    assert "because a purge" in json.loads(run_cli("undrop", "test.gone", "--json", *at, expect=1).stdout)["error"]
