"""A load that exits with 0 has stored every row, although the leader was replaced behind its connections."""

import json
import subprocess

from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.clusters import Cluster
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
                wait_until(lambda: r.table("t").get(100).run(conn), "the first rows")
                leader.kill()
                _, errors = load.communicate(timeout=DEADLINE_S)
        with cluster.leader().connect() as conn:
            stored = r.table("t").count().run(conn)
        assert (load.returncode, stored) == (0, ROWS) or (load.returncode == 1 and "Error: " in errors), errors
        assert "Traceback" not in errors
    finally:
        cluster.close()
