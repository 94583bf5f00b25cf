"""An erasure that reports success has erased the selected rows, and a dropped table stays erased from its entry on."""

import json
import shlex

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, add_vault, done, ended, job, moment
from integration.kit.waiting import wait_until
from rewinddb.server.host.rethinkdb_files import FILE_MAGIC

pytestmark = pytest.mark.own_vaults

TABLE = r.table("t")


def erase(server, *arguments, expect=0):
    return run_cli("erase", "test.t", *arguments, "-c", f"127.0.0.1:{server.port}", expect=expect)


def create(conn, *keys, name="t"):
    r.table_create(name).run(conn)
    r.table(name).insert([{"id": key} for key in keys]).run(conn)


def test_typed_key_means_the_reading_that_has_versions(start):
    server = start()
    create(conn := server.connect(), "1", 2, 3, "3", 4, "4")
    assert "no version of the key 9" in erase(server, "9", expect=1).stderr
    advice = " ".join(erase(server, "3", expect=1).stderr.split()).split("Write ")[1]
    assert TABLE.count().run(conn) == 6
    as_string, _, _, _, _, other, *_ = shlex.split(advice)
    for _ in range(2):
        erase(server, "1", "2", as_string, other.replace("3", "4"))
        assert set(TABLE["id"].run(conn)) == {3, "4"}


def test_restore_reads_a_typed_key_in_the_same_way(start):
    server = start()
    create(conn := server.connect(), "1", 2)
    restore = "restore", "--to", moment(conn), "-i", "test.t", "-c", f"127.0.0.1:{server.port}"
    TABLE.delete().run(conn)
    run_cli(*restore, "--key", "1", "--key", "9", expect=1)
    assert set(TABLE["id"].run(conn)) == {"1"}
    run_cli(*restore, "--key", "2")
    assert set(TABLE["id"].run(conn)) == {"1", 2}


def test_dropped_table_stays_erased_if_its_purge_is_cancelled(start, tmp_path):
    conn = start().connect()
    create(conn, "ann@example.com", "bob@example.com")
    create(conn, "kept", name="other")
    add_vault(conn, (tmp_path / "vault").as_uri())
    done(conn)
    TABLE.insert({"id": "eve@example.com"}).run(conn)
    before = moment(conn)
    ended(conn, "restores", to=before, table="test.t", keys=["ann@example.com", "gone@example.com"])
    for name in ("t", "other"):
        r.table(name).update({"n": 1}).run(conn)
        [write, *_] = SYSTEM.table("writes").get(["-1h", "latest", {"tables": [f"test.{name}"]}])["writes"].run(conn)
        done(conn, "undos", query=write["query"], keys=["bob@example.com" if name == "t" else "kept"])
    r.table_drop("t").run(conn)

    erasures = SYSTEM.table("erasures")
    [key] = erasures.insert({"table": "test.t", "dropped": True}).run(conn)["generated_keys"]
    wait_until(lambda: erasures.get(key)["log_index"].run(conn), "the entry", pause_s=0.01)
    erasures.get(key).delete().run(conn)

    jobs = json.dumps([list(SYSTEM.table(name).run(conn)) for name in ("restores", "undos")], default=str)
    assert "@example.com" not in jobs and b"bob@".hex() not in jobs and '"kept"' in jobs
    job(conn, "restores", undrop="test.t")
    assert "t" not in r.table_list().run(conn) or TABLE.is_empty().run(conn)


@pytest.mark.not_deployed("it needs its own data directory")
def test_purge_waits_for_the_deletion_of_rethinkdbs_files(start, tmp_path):
    (outer := tmp_path / "swapped").mkdir()
    server = start(data_dir=outer / "rewinddb")
    create(conn := server.connect(), "a", "b")
    (outer / "metadata").write_bytes(FILE_MAGIC)
    assert "RethinkDB's files" in " ".join(erase(server, "a").stdout.split())
    assert "RethinkDB's files" in " ".join(erase(server, "b", "--purge", "--yes", expect=1).stderr.split())
    assert TABLE.count().run(conn) == 1
    (outer / "metadata").unlink()
    erase(server, "b", "--purge", "--yes")
    assert TABLE.is_empty().run(conn)
