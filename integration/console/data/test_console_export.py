"""Downloads of results and tables as CSV and JSON."""

import csv
import io
import json
import shlex
import tarfile

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.console import capture, download, now, run
from integration.kit.vaults import SYSTEM, add_vault, done, shipped

pytestmark = [pytest.mark.needs("chromedriver"), pytest.mark.not_deployed("it needs the web port of a single server")]

FORMULAS = ["=1+1", "+1", "-1", "@SUM(A1)", "\t=1", " \r\n=1", "\uff1d1"]
DOWNLOAD = ".dialog footer .main"


def csv_rows(text):
    assert text.startswith("\ufeff")
    return list(csv.DictReader(io.StringIO(text[1:], newline="")))


def test_csv_cells_stay_text(conn, page):
    rows = [{"id": n, "=name": text} for n, text in enumerate([*FORMULAS, 'a,"b"\nc;=1', "Jürgen"])]
    rows.append({"id": -1.5, "late": {"a": [1]}, "at": r.iso8601("2026-03-01T12:00:00+01:00")})
    r.table_create("texts").run(conn)
    r.table("texts").insert(rows).run(conn)
    browser = page("explore")
    run(browser, "r.table('texts').orderBy(r.desc('id'))")
    browser.until(".results [role=status]", "^10 rows")
    capture(browser, "result")
    *texts, other = csv_rows(download(browser, "text=Save CSV"))
    assert [row["'=name"] for row in reversed(texts)] == [*(f"'{text}" for text in FORMULAS), 'a,"b"\nc;=1', "Jürgen"]
    assert other == {"id": "-1.5", "'=name": "", "late": '{"a":[1]}', "at": "2026-03-01T12:00:00.000+01:00"}
    run(browser, "r.range(3).group(n => n.mod(2)).count()")
    browser.until(".results [role=status]", "^2 groups")
    groups = csv_rows(download(browser, "text=Save CSV"))
    assert groups == [{"group": "0", "reduction": "2"}, {"group": "1", "reduction": "1"}]


def test_result_that_fails_halfway_is_not_saved(conn, page):
    browser = page("explore")
    run(browser, "r.range(9000).map(n => r.branch(n.lt(8000), n, r.error('late')))")
    browser.until(".results [role=status]", "and more")
    browser.click("text=Save CSV")
    assert "saved" not in browser.until(".toasts", "failed before all of its rows were read: late")


def test_all_matching_documents_are_exported(conn, page):
    r.table_create("many").run(conn)
    r.table("many").insert(r.range(3000).map(lambda n: {"id": n})).run(conn)
    browser = page("data/test/many?value=10..2509")
    browser.until(".grid .line")
    browser.click("text=Export")
    assert [int(row["id"]) for row in csv_rows(download(browser, DOWNLOAD))] == list(range(10, 2510))


def test_past_is_exported_by_download_and_by_the_printed_command(conn, people, page, tmp_path):
    add_vault(conn, f"file://{tmp_path}/it's")
    try:
        done(conn)
        before, then = list(people.order_by("id").run(conn)), now()
        people.delete().run(conn)
        shipped(conn)
        browser = page(f"time?at={then}")
        browser.until("#main .pill", "test.people")
        browser.click("text=Export …")
        browser.click("text=All tables as a dump archive")
        program, *words = shlex.split(browser.until(".dialog pre", "export"))
        capture(browser, "export")
        browser.click("text=JSON")
        assert sorted(json.loads(download(browser, DOWNLOAD)), key=lambda row: row["id"]) == before

        assert program == "rewinddb"
        run_cli(*words, cwd=tmp_path)
        with tarfile.open(tmp_path / words[-1]) as archive:
            [rows] = [name for name in archive.getnames() if name.endswith("people.json")]
            assert len(json.load(archive.extractfile(rows))) == len(before)
    finally:
        SYSTEM.table("vaults").delete().run(conn)
