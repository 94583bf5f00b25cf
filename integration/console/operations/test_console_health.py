"""Each statement of health changes when the thing that it is about breaks."""

import re
import time
from contextlib import closing
from urllib.parse import quote

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.console import address, capture, now
from integration.kit.degraded import ROWS, DegradableCluster
from integration.kit.faults.own_clock import OwnClock
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.vaults import SYSTEM, add_vault, done, job, shipped
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

DAY_S = 86_400
ITEMS = r.table("items")


def show(browser, base, path):
    browser.emulate()
    browser.open("about:blank")
    browser.open(f"{base}/#/{path}")


def fill(conn, rows=300):
    r.table_create("items").run(conn)
    ITEMS.insert([{"id": n, "price": n} for n in range(rows)]).run(conn)


def test_failed_drill_ends_every_claim_of_a_tested_recovery(start, browser, tmp_path):
    server = start()
    with server.connect() as conn:
        fill(conn)
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn, "backup_tasks", task="drill")
        show(browser, address(server), "overview")
        browser.until(".headline", "(?s)You can restore any point in time.*Recovery was tested")
        browser.click("nav a[title=Backups]")
        browser.until("#main", "The last drill of main passed")
        for block in (tmp_path / "vault").glob("images/*/*/0*"):
            block.write_bytes(b"x" * block.stat().st_size)
        assert job(conn, "backup_tasks", task="drill")[1]
        began_s = time.monotonic()
        browser.until(
            ".cards", r"(?s)may not restore.*(its last drill failed|damaged files).*Earliest restore\s+unknown"
        )
        assert time.monotonic() - began_s < 5
        assert "passed" not in browser.until("#main", "The last drill of main failed")
        capture(browser, "failed-drill")
        browser.click("nav a[title=Overview]")
        assert not re.search("was tested|You can restore|All databases", browser.until("#main", "may fail"))
        capture(browser, "failed-drill-overview")
        status = run_cli("status", "-c", f"127.0.0.1:{server.port}", expect=1).stdout
        assert "A restore from the vault main may fail" in status and "The last drill of backups failed" in status
        done(conn, full=True)
        browser.click("text=Run a drill")
        browser.until(".dialog [role=status]", "The drill passed|problem|damaged|checksum")
        SYSTEM.table("vaults").delete().run(conn)
        add_vault(conn, (tmp_path / "new").as_uri())
        browser.until(".headline", "Recovery is not tested yet")


def test_accident_appears_within_five_seconds_and_its_mark_undoes_all_of_it(start, browser):
    server = start()
    with server.connect() as conn:
        fill(conn, 2001)
        show(browser, address(server), "time")
        browser.until("#main", "No query has changed or deleted")
        while ITEMS.limit(100).delete().run(conn)["deleted"]:
            pass
        began_s = time.monotonic()
        browser.until(".marks a:not(.over)", "2,001 deleted")
        assert time.monotonic() - began_s < 5
        capture(browser, "batched-accident")
        browser.click(".marks a")
        browser.click("text=Undo 2,001 rows")
        browser.until("#main", "Done: 2,001 rows")
        assert ITEMS.count().run(conn) == 2001

        browser.click("nav a[title=Users]")
        browser.until("[aria-label=admin]")
        time.sleep(4)  # for the news of the undo
        browser.js("performance.clearResourceTimings()")
        time.sleep(9)
        assert browser.js("return performance.getEntriesByType('resource').length") <= 5

        browser.click("nav a[title=Queries]")
        browser.until(".shapes")
        server.kill()
        browser.until(".outdated", "not responding.\nAnything shown below is from")
        capture(browser, "outdated")


def test_slow_stalled_and_lost_members(browser, tmp_path):
    with closing(DegradableCluster(tmp_path / "cluster", 3, {})) as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        base = f"http://127.0.0.1:{leader.http_port}"
        show(browser, base, "cluster")
        browser.until(".headline:not(.bad)", "One server failure can be tolerated")
        with leader.connect() as conn:
            with cluster.slow_syncs(*followers, seconds=1.2):
                wait_until(
                    lambda: ROWS.insert({}).run(conn)["inserted"] and browser.text("#main header").count(": slow") == 2,
                    deadline_s=120,
                )
                assert browser.text(".headline.bad") == "One server failure can be tolerated"
                capture(browser, "slow-followers")
            with cluster.hanging_syncs(followers[0]):
                ROWS.insert({}).run(conn)
                browser.until("#main header", f"{followers[0].name}: stalled")
                capture(browser, "stalled-disk")
        followers[0].kill()
        browser.until(".headline", "No further failure")
        browser.click("nav a[title=Overview]")
        shown = browser.until("#main", rf"(?s){followers[0].name}: unreachable since \d.*Servers\s+2 of 3.*unreachable")
        assert "replica" not in shown and "All good" not in shown
        capture(browser, "member-down")
        followers[1].kill()
        browser.click("nav a[title=Cluster]")
        assert "accepts writes" not in browser.until("#main", "No quorum: writes are unavailable")
        capture(browser, "no-quorum")


@pytest.mark.needs("mounts")
def test_low_disk(start, browser, tmp_path):
    with closing(SmallDisk(tmp_path / "disk", 400)) as disk:
        server = start(data_dir=disk.folder / "data", command=disk.server)
        with server.connect() as conn:
            fill(conn)
        show(browser, address(server), "cluster")
        browser.until(".cards", r"Health\s+ok")
        disk.fill(leave_bytes=15 << 20)
        browser.until("#main header", "disk nearly full")
        assert browser.exists(".headline.bad")
        browser.click("nav a[title=Overview]")
        browser.until("#main [role=alert]", "disk")
        capture(browser, "low-disk")
        server.kill()


def test_history_of_several_days_is_read_and_restored_from_a_vault(browser, tmp_path, from_vaults):
    clock = OwnClock(tmp_path, -4 * DAY_S)
    with clock.server(tmp_path / "data", *from_vaults) as server, server.connect() as conn:
        fill(conn)
        r.table_create("gone").run(conn)
        r.table("gone").insert({"id": 1}).run(conn)
        add_vault(conn, (tmp_path / "vault").as_uri())
        for day, query in enumerate((ITEMS.between(0, 50).update({"price": -1}), r.table_drop("gone")), 1):
            clock.set((day - 4) * DAY_S, day * DAY_S)
            query.run(conn)
            done(conn)
        clock.set(0, 4 * DAY_S)
        timestamp = now()
        ITEMS.between(100, 130).delete().run(conn)
        shipped(conn)
        show(browser, address(server), "time")
        browser.until("ul.writes", r"deleted 30 rows[\s\S]*changed 50 rows")
        browser.until("#main", r"Dropped tables\s+test.gone")
        capture(browser, "several-days")
        browser.click("text=Undrop")
        browser.until(".dialog", "1 table restored")
        browser.click("text=Close")
        browser.until_gone("text=Dropped tables")
        browser.click("ul.writes li:last-child a")
        browser.click("text=Undo 50 rows")
        browser.until("#main", "Done: 50 rows")
        show(browser, address(server), "data/test/items?doc=7")
        browser.until(".versions li", "newest")
        if browser.exists("text=Show older versions"):
            browser.click("text=Show older versions")
        browser.until(".versions", r"price\s+7 -1")
        show(browser, address(server), f"time?at={quote(timestamp)}")
        browser.click("#main a.main + button")
        browser.until(".dialog option:nth-child(3)")
        browser.fill(".dialog select", "test.items")
        browser.fill(".dialog input", "_then")
        browser.until(".dialog [aria-live]", "to insert: 300")
        browser.click(".dialog footer .main")
        browser.until(".dialog a", "test.items_then")
        assert r.table("items_then").filter({"price": -1}).count().run(conn) == 50
