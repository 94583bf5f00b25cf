"""While a vault hangs, the jobs that wait for it can be cancelled, and local work goes on."""

import os

import pytest
from rethinkdb import r

from integration.kit.vaults import SYSTEM, add_vault, done, moment, shipped
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.own_vaults

ITEMS = r.table("items")


@pytest.fixture
def conn(start, tmp_path):
    conn = start().connect()
    r.table_create("items").run(conn)
    ITEMS.insert({"id": 1, "price": 10}).run(conn)
    add_vault(conn, (tmp_path / "vault").as_uri())
    done(conn)
    shipped(conn)
    return conn


def hang(vault_folder):
    """Blocks whoever opens the vault or a base backup."""
    for file in (vault_folder / "vault.json", *vault_folder.glob("images/*/manifest*")):
        os.mkfifo(vault_folder / "pipe")
        (vault_folder / "pipe").replace(file)


def begin(conn, jobs, phase, /, **row):
    """Returns the selection of a new job, once it has reached a phase."""
    job = SYSTEM.table(jobs).get(SYSTEM.table(jobs).insert(row).run(conn)["generated_keys"][0])
    wait_until(lambda: job["phase"].run(conn) == phase)
    return job


def undo_a_mistake(conn):
    moment(conn)
    since = moment(conn)
    ITEMS.update({"price": 0}).run(conn)
    assert done(conn, "undos", user="admin", since=since)["changed"] == 1


def test_erasure_that_waits_for_a_vault_holds_up_nothing_and_can_be_cancelled(conn, tmp_path):
    hang(tmp_path / "vault")
    erasure = begin(conn, "erasures", "finding the tables", table="test.items", key=1)
    undo_a_mistake(conn)
    assert done(conn, "restores", to="latest", table="test.items", replace=True)["rows"] == 1
    assert erasure["phase"].run(conn) == "finding the tables"
    erasure.delete().run(conn)
    SYSTEM.table("vaults").delete().run(conn)
    assert done(conn, "erasures", table="test.items", key=1)["rows"] == 1
    assert not SYSTEM.table("logs").filter(r.row["message"].match("reading history from")).count().run(conn)


def test_erasure_that_waits_for_a_restore_holds_up_no_undo(conn, tmp_path):
    SYSTEM.table("vaults").delete().run(conn)
    hang(tmp_path / "vault")
    url = (tmp_path / "vault").as_uri()
    restore = begin(conn, "restores", f"reading from vault {url}", to="latest", vault={"url": url}, dry_run=True)
    erasure = begin(conn, "erasures", "waiting for restores and undos", table="test.items", key=1)
    undo_a_mistake(conn)
    assert restore["state"].run(conn) == "running"
    restore.delete().run(conn)
    wait_until(lambda: erasure["state"].run(conn) == "successful")
    assert ITEMS.count().run(conn) == 0


def test_restore_that_waits_for_a_vault_lets_an_undrop_pass(conn, tmp_path):
    hang(tmp_path / "vault")
    request = {"to": "latest", "vault": "main", "table": "test.items", "as": {"test.items": "test.copy"}}
    restore = begin(conn, "restores", "reading from vault main", **request)
    r.table_drop("items").run(conn)
    assert done(conn, "restores", undrop="test.items")["rows"] == 1
    assert restore["finished"].run(conn) is None
    wait_until(lambda: restore["phase"].run(conn) == "reading from vault main")
    assert restore.delete().run(conn)["deleted"] == 1
    assert r.table_list().run(conn) == ["items"]
