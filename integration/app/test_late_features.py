"""Features that a server loads on first use: on the member that needs them, and after a package upgrade."""

from contextlib import closing

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.not_deployed("it starts a cluster of its own")

TARGET = {"name": "team", "url": "http://127.0.0.1:1/", "enabled": False}
SOURCE = {"id": "main", "url": "rethinkdb://127.0.0.1:1"}
REINSTALLED = "RewindDB was reinstalled after this server started"


def upgradable(marker):
    return ["env", f"REINSTALLED={marker}", *patched(COMMAND, "reinstalled")]


def test_first_use_after_an_upgrade_fails_and_stores_nothing(tmp_path):
    marker = tmp_path / "reinstalled"
    with closing(Cluster(tmp_path, is_proxied=False, commands=[upgradable(marker)])) as cluster:
        conn = cluster.add().connect()
        r.table_create("items").run(conn)
        feed = SYSTEM.table("sources").changes().run(conn)
        marker.touch()

        for table, row in (("alert_targets", TARGET), ("sources", SOURCE), ("cut_overs", {"dry_run": True})):
            assert REINSTALLED in SYSTEM.table(table).insert(row).run(conn)["first_error"]
            assert SYSTEM.table(table).count().run(conn) == 0
        with pytest.raises(ReqlOpFailedError, match=REINSTALLED):
            r.table("items").count().run(conn, at="latest")
        assert r.table("items").insert({}).run(conn)["inserted"] == 1

        marker.unlink()
        assert r.table("items").count().run(conn, at="latest") == 1
        assert SYSTEM.table("sources").insert(SOURCE).run(conn)["inserted"] == 1
        assert feed.next(wait=30)["new_val"]["url"] == SOURCE["url"]


def test_member_that_cannot_load_a_feature_in_use_is_reported(tmp_path):
    marker = tmp_path / "reinstalled"
    with closing(Cluster(tmp_path, is_proxied=False, commands=[COMMAND, upgradable(marker), COMMAND])) as cluster:
        founder, upgraded, _ = cluster.grow(3).members
        cluster.make_leader(founder)
        conn = founder.connect()

        def unloaded():
            issues = SYSTEM.table("current_issues").filter({"type": "feature_not_loaded", "critical": True})
            return sorted((one["server"], one["feature"]) for one in issues["info"].run(conn))

        marker.touch()
        assert SYSTEM.table("alert_targets").insert(TARGET).run(conn)["inserted"] == 1
        assert SYSTEM.table("sources").insert(SOURCE).run(conn)["inserted"] == 1
        expected = [(upgraded.name, "alerts"), (upgraded.name, "migration from RethinkDB")]
        wait_until(lambda: unloaded() == expected, "the issues")

        # A job must fail here, because without that code it would treat replicas as ordinary tables.
        cluster.make_leader(upgraded)
        conn = upgraded.connect()
        undo = SYSTEM.table("undos").insert({"query": "1", "dry_run": True, "wait": True}).run(conn)
        assert "Cannot load the code for migration from RethinkDB" in undo["first_error"]

        marker.unlink()
        wait_until(lambda: not unloaded(), "the end of the issues")
        assert list(SYSTEM.table("alert_targets")["name"].run(conn)) == ["team"]
        assert list(SYSTEM.table("sources")["url"].run(conn)) == [SOURCE["url"]]
