"""`rewinddb replicate`, `cutover` and `rollback`."""

import json

from integration.kit.cli import run_cli
from integration.kit.cutovers import Front, compare, make_shop
from integration.kit.replication import SHOP, in_sync
from integration.kit.vaults import add_vault

TABLES = ("shop.rows", "shop.counters")


def test_cutover_rollback_and_finish(source, tmp_path):
    with source.connect() as there, Front(tmp_path / "front", source) as front, front.connect() as conn:

        def command(line, expect=0):
            return run_cli(*line.split(), "-c", f"127.0.0.1:{front.port}", expect=expect).stdout

        def source_accepts_writes():
            return not SHOP.table("rows").insert({}).run(there)["errors"]

        make_shop(there)
        command(f"replicate rethinkdb://admin@127.0.0.1:{source.port} --full-speed")
        in_sync(conn, *TABLES)
        assert all(table in command("replicate --status") for table in TABLES)

        # There is no backup and no comparison yet, which even --yes does not override.
        problems = json.loads(command("cutover --dry-run --json", expect=1))["problems"]
        assert problems[0]["fatal"] and problems[0]["remedy"] in command("cutover --yes", expect=1)

        add_vault(conn, f"file://{tmp_path}/vault")
        command("backup")
        command("replicate --compare")
        command("cutover --dry-run --yes")
        assert source_accepts_writes()

        assert "rewinddb rollback" in command("cutover --yes")
        assert not source_accepts_writes()
        assert str(source.port) in command("replicate --status", expect=(0, 1))
        SHOP.table("rows").insert({"id": "after the cutover"}).run(conn)

        assert json.loads(command("rollback --yes --json"))["action"] == "cut_back"
        assert SHOP.table("rows").get("after the cutover").run(there) is not None
        assert source_accepts_writes()

        compare(conn, *TABLES)
        command("cutover --yes")
        command("cutover --finish --yes")
        command("rollback --yes", expect=1)
