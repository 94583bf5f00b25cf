"""The Cluster page follows a switchover, on the old cluster and on its successor. A standby has its own page."""

import pytest

from integration.kit.cli import run_cli
from integration.kit.console import address, capture
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, add_vault, done

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


def test_switchover_is_shown_on_both_clusters(start, browser, tmp_path):
    server, url = start(), (tmp_path / "vault").as_uri()
    with server.connect() as conn:
        add_vault(conn, url)
        done(conn)
        old_id = SYSTEM.table("succession")[0]["id"].run(conn)
    browser.open(f"{address(server)}/#/cluster")
    assert old_id in browser.until(".succession", "is current")
    with Standby(tmp_path / "standby", url) as standby:
        standby.wait_for(0)
        browser.open(f"http://127.0.0.1:{standby.port('metrics')}")
        facts = browser.until("main", r"(?s)following \(healthy\).*Lag\s+\d+ seconds?\s+Vault")
        assert url in facts and old_id in facts
        capture(browser, "standby")
        browser.open(f"{address(server)}/#/cluster")
        run_cli("demote", "-c", f"127.0.0.1:{server.port}")
        browser.until(".succession", "(?s)demoted.*rewinddb standby promote")
        run_cli("standby", "promote", "--data-dir", standby.directory)
        with standby.connect() as conn:
            new_id = SYSTEM.table("succession")[0]["id"].run(conn)
        browser.until(".succession", rf"(?s)rewinddb promote --discard.*Replaced by\s+{new_id}")
        browser.until(".headline", "not current")
        capture(browser, "replaced-cluster")
        browser.click("nav a[title=Overview]")
        browser.until("#main", "(?s)not current, and is read-only.*Reads and writes")
        assert not browser.exists(".coverage")  # it would promise an undo
        browser.open(f"{address(standby.process)}/#/cluster")
        browser.until(".succession", rf"(?s)is current.*Predecessor\s+{old_id}, up to log index \d+")
        capture(browser, "successor")
