"""Chains of base backups on a real server."""

import json
import os

import pytest
from rethinkdb import r

import rewinddb  # noqa: F401  (adds `r.backup`)
from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, add_vault, done
from integration.kit.waiting import wait_until

TABLE = r.table("t")


def rows(conn, table=TABLE):
    return list(table.order_by(index="id").run(conn))


@pytest.mark.not_deployed("it stops its server")
def test_chain_survives_a_crash_and_is_restored_consolidated_and_expired(start, tmp_path):
    server = start()
    conn = server.connect()

    def command(*words, expect=0):
        return run_cli(*words, "-c", f"localhost:{server.port}", expect=expect)

    def listed():
        return json.loads(command("backups", "--json").stdout)["vaults"][0]["images"]

    run_cli("vault", "key", tmp_path / "key")
    r.table_create("t").run(conn)
    TABLE.insert([{"id": at, "text": os.urandom(500).hex()} for at in range(2000)]).run(conn)
    add_vault(conn, f"file://{tmp_path}/vault", key_file=str(tmp_path / "key"))
    [full] = SYSTEM.table("backups")[0]["images"].run(conn)
    TABLE.get_all(*range(0, 2000, 100)).update({"seen": True}).run(conn)
    TABLE.get_all(7, 1999).delete().run(conn)
    server.kill()
    server = start()
    conn = server.connect()
    assert f"incremental, depends on {full['image']}" in command("backup").stdout
    first, second = listed()
    assert (first["kind"], second["kind"], second["rows"]) == ("full", "incremental", 1998)
    assert second["stored_bytes"] < 0.02 * first["stored_bytes"]
    done(
        conn, "restores", to=f"image:{second['image']}", vault="main", tables=["test.t"], **{"as": {"test.t": "test.u"}}
    )
    assert rows(conn, r.table("u")) == rows(conn)
    preview = command("expire", "--image", first["image"], "--dry-run").stdout
    assert f"would consolidate base backup {second['image']}" in preview
    SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(conn)
    command("consolidate")
    wait_until(lambda: [(image["kind"], image["parent"]) for image in listed()] == [("full", second["image"])])
    assert r.backup().run(conn)["images"][0]["kind"] == "incremental"
    parent, child = (image["image"] for image in listed())
    command("expire", "--image", parent)
    assert [(image["image"], image["kind"]) for image in listed()] == [(child, "full")]
    command("verify", "--depth", "rows")
    assert r.backup(full=True).run(conn)["images"][0]["kind"] == "full"
    assert json.loads(command("backup", "--full", "--json").stdout)["images"][0]["kind"] == "full"
