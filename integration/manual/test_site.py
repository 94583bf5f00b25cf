"""Searching the site that `make site` builds leads to the page about each subject."""

import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

import pytest

from integration import ROOT
from integration.kit.installation import run

pytestmark = pytest.mark.needs("chromedriver")

RESULT = "#mkdocs-search-results a"
FIRST_RESULTS = {
    "point-in-time recovery": "point-in-time-recovery",
    "PITR": "point-in-time-recovery",
    "RPO": "guarantees",
    "RTO": "guarantees",
    "disaster recovery": "disaster-recovery",
    "replication": "live-replication",
    "quorum": "cluster",
    "failover": "standby",
    "high availability": "cluster",
    "write-ahead": "architecture",
    "WAL": "architecture",
    "authentication": "users",
    "consistency": "guarantees",
    "transaction": "atomic-queries",
    "GDPR": "erasure",
    "throughput": "performance",
}


@pytest.fixture(scope="module")
def site():
    run("make", "site", cwd=ROOT)
    handler = partial(SimpleHTTPRequestHandler, directory=ROOT / "build/site")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_first_search_result_is_the_page_about_the_term(site, browser):
    found = {}
    for term in FIRST_RESULTS:
        browser.open(f"{site}/search.html?q={quote(term)}")
        browser.until(RESULT)
        link = browser.js("return find(arguments[0]).pathname", RESULT)
        found[term] = link.removeprefix("/docs/").removesuffix(".html")
    assert found == FIRST_RESULTS
