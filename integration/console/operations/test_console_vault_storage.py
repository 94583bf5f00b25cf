"""The console and `status` promise no more than the vaults can keep, and a vault hides no local history."""

import tempfile

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.console import address, capture
from integration.kit.vaults import SYSTEM, add_vault, done, vault
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


def test_vault_on_the_disk_of_the_data(start, browser, tmp_path):
    server = start()
    conn = server.connect()

    def status(expect=0):
        return run_cli("status", "-c", f"127.0.0.1:{server.port}", expect=expect).stdout

    def show(path, selector, pattern):
        browser.open("about:blank")
        browser.open(f"{address(server)}/#/{path}")
        return browser.until(selector, pattern)

    r.table_create("items").run(conn)
    r.table("items").insert([{"price": 1}] * 50).run(conn)
    r.table("items").update({"price": 0}).run(conn)
    r.table("items").insert({}).run(conn)
    assert "There is no vault" in status()
    add_vault(conn, (tmp_path / "vault").as_uri())
    show("overview", ".coverage", r"All databases, since .*\s+Undo\s+Writes since .* can be undone")
    wait_until(lambda: (vault(conn)["inventory"] or {}).get("ranges"))
    assert "The vault main is on the same disk" in status()
    headline = show("overview", ".headline", "same disk")
    assert "All good" not in headline and "were lost now" not in headline
    capture(browser, "same-disk")
    show("time", "#main", "50 rows of test.items")
    assert "everything is kept" in show("backups", ".cards", "same disk")
    capture(browser, "same-disk-vault")

    with tempfile.TemporaryDirectory(dir="/dev/shm") as other_file_system:
        add_vault(conn, f"file://{other_file_system}", "other")
        done(conn)
        assert "were lost now" not in show("overview", ".headline", "The vault other is in memory")
        assert "in memory" in status(expect=1)  # the issue is critical
        SYSTEM.table("vaults").filter({"name": "other"}).update({"pause": True}).run(conn)
        show("overview", ".headline", "same disk")
        server.kill()


def test_partial_backup_is_not_taken_for_a_whole_one(start, browser, tmp_path):
    server = start()
    conn = server.connect()
    r.table_create("items").run(conn)
    add_vault(conn, (tmp_path / "vault").as_uri(), state="paused", pause=True)  # or it gets a whole backup at once
    done(conn, databases=["test"], vaults=["main"])
    browser.open(f"{address(server)}/#/overview")
    browser.until(".headline", "only a part")
    browser.until(".coverage", "Only the database test, since")
    capture(browser, "partial-backup")
