"""The Cluster page shows the checks of a server's storage and their findings."""

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.console import address, capture
from integration.kit.damage import TABLE, flip_bit, largest_file, make_rows

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]


def test_cluster_page_shows_damage(start, browser):
    with (server := start()).connect() as conn:
        r.table_create("t").run(conn)
        TABLE.insert(make_rows(200)).run(conn)
    server.stop()
    server = start()
    browser.open(f"{address(server)}/#/cluster")
    browser.until("#main", "Last data check")
    flip_bit(path := largest_file(server.data_dir / "rows"))
    run_cli("verify", "--storage", "-c", f"127.0.0.1:{server.port}", expect=1)
    browser.until("#main", rf"(?s)Damaged storage on .*Damage\s+rows/{path.name}: the block")
    capture(browser, "damage")
