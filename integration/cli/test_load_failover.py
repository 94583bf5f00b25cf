"""Imports and restores into a cluster that loses a member."""

import json
import subprocess

from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import add_vault, done
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

ROWS = 20_000


def test_forced_import_through_a_follower_is_complete_or_fails(tmp_path):
    file = tmp_path / "rows.ndjson"
    file.write_text("".join(json.dumps({"id": key}) + "\n" for key in range(ROWS)))
    cluster = Cluster(tmp_path)
    try:
        leader = cluster.grow(3).leader()
        follower = cluster.followers()[0]
        with follower.connect() as conn:
            r.table_create("t", durability="soft").run(conn)
            flags = ["-c", f"127.0.0.1:{conn.port}", "--table", "test.t", "--force", "--batch-size", "20"]
            with subprocess.Popen([*COMMAND, "import", "-f", file, *flags], stderr=subprocess.PIPE, text=True) as load:
                wait_until(lambda: r.table("t").get(100).run(conn), "the first rows", pause_s=0.05)
                leader.kill()
                _, errors = load.communicate(timeout=DEADLINE_S)
        with cluster.leader().connect() as conn:
            stored = r.table("t").count().run(conn)
        assert (load.returncode, stored) == (0, ROWS) or (load.returncode == 1 and "Error: " in errors), errors
        assert "Traceback" not in errors
    finally:
        cluster.close()


def test_tables_are_restored_while_a_member_is_down(tmp_path):
    table, rows = r.table("t"), [{"id": 1, "n": 5}, {"id": 2, "n": None}, {"id": 3}]
    archive, export, vault = tmp_path / "dump.tar.gz", tmp_path / "export", (tmp_path / "vault").as_uri()
    cluster = Cluster(tmp_path)
    try:
        with cluster.grow(3).leader().connect() as conn:
            address = f"127.0.0.1:{conn.port}"
            for query in (r.table_create("t"), table.index_create("n"), table.index_wait(), table.insert(rows)):
                query.run(conn)
            add_vault(conn, vault)
            cluster.followers()[0].kill()
            wait_until(lambda: not table.status()["status"]["all_replicas_ready"].run(conn))
            target = ("--to", f"index:{done(conn)['log_index']}")
            run_cli("dump", "-f", archive, "-c", address)
            run_cli("export", "-d", export, "-c", address)
            for command in (
                ("restore", archive, "-c", address),
                ("import", "-d", export, "-c", address),
                ("restore", *target, "--vault", vault, "--into", f"rethinkdb://{address}"),
                ("restore", *target, "-i", "test.t", "-c", address),
            ):
                r.table_drop("t").run(conn)
                run_cli(*command)
                table.index_wait().run(conn)
                assert table.order_by("id").run(conn) == rows
                assert list(table.get_all(5, index="n").run(conn)) == rows[:1]
    finally:
        cluster.close()
