"""The examples of the manual work as written, in the order of their page. CONTRIBUTING.md explains how to add one."""

import re
import subprocess
import sys
from copy import replace
from functools import partial

import pytest

from integration import DEADLINE_S, ROOT
from integration.kit.server_watch import expect_exit
from integration.manual.guide import Guide, has_own_network, needs_own_network, run_in_own_network
from tests.manual.code_blocks import parse, read_blocks
from tests.manual.pages import written_pages
from tests.manual.steps import read_with_steps, steps_file

PAGES = [page for page in written_pages() if any(block.is_run for block in read_blocks(page))]
WITH_OWN_SERVERS = re.compile(r"guide\.machine\(|^\w+\$ |^# (?:Deployment|Upgrading|RethinkDB.s command line)$", re.M)
"""Matches a page that needs several machines, or installs a service."""


def has_own_servers(page):
    files = [file for file in (ROOT / page, steps_file(page)) if file.exists()]
    return any(WITH_OWN_SERVERS.search(file.read_text(encoding="utf-8")) for file in files)


def case_of(page):
    needs = ["jq"] * any(block.is_run and re.search(r"\bjq ", block.code) is not None for block in read_blocks(page))
    needs += ["networks"] * needs_own_network(read_blocks(page))
    return pytest.param(page, id=page.removeprefix("docs/").removesuffix(".md"), marks=pytest.mark.needs(*needs))


@pytest.mark.parametrize("page", [case_of(page) for page in PAGES])
def test_examples(page, tmp_path, monkeypatch, request):
    if needs_own_network(read_blocks(page)) and not has_own_network():
        run_in_own_network(request.node.nodeid, tmp_path / "inner")
        return
    expect_exit("This server was removed from its cluster")
    guide = Guide(tmp_path, monkeypatch, request.addfinalizer)
    guide.run(page, read_with_steps(page))
    if password := guide.main.environment.get("RETHINKDB_PASSWORD"):
        guide.main.connect(password=password).close()  # `--check-recovery` knows only the logins of a driver


@pytest.mark.timeout(3600)  # four minutes of CPU time, beside other tests
def test_pages_can_be_followed_on_one_server(tmp_path, monkeypatch, request):
    """No page takes a name that an earlier one has used. Outputs differ here, as they include earlier data."""
    navigation = re.findall(r": (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"), re.MULTILINE)
    pages = sorted(PAGES, key=navigation.index)
    pages = [page for page in pages if not has_own_servers(page) and not needs_own_network(read_blocks(page))]
    pages.remove("docs/backup.md")
    pages.insert(pages.index("docs/point-in-time-recovery.md"), "docs/backup.md")  # which sends the reader there
    guide = Guide(tmp_path, monkeypatch, request.addfinalizer, checks_outputs=False)
    for page in pages:
        guide.run(page, read_with_steps(page))


def test_wrong_examples_fail(tmp_path, monkeypatch, request):
    guide = Guide(tmp_path, monkeypatch, request.addfinalizer)
    run = partial(guide.run, "README.md")
    run(parse("```python\nr.table_create('t').run(conn)\n```"))
    for language, code, message in [
        ("sh", "rewinddb undrop test.missing", "test.missing"),
        ("sh", "cat missing | cat", "No such file"),
        ("sh", "true", "may not run"),
        ("sh", "echo smtp://mail.example.org", "with a server of the test"),
        ("python", "r.table('t').insert([{'id': 1}, {'id': 1}]).run(conn)", "Duplicate primary key"),
    ]:
        [block] = parse(f"```{language}\n{code}\n```")
        with pytest.raises(AssertionError, match=message):
            run([block])
        run([replace(block, reason_not_run="it is wrong")])
    for example in ("```console\n$ echo 1 row\n2 rows\n```", "```python\nprint(1)\n```\n```text\n2\n```"):
        with pytest.raises(AssertionError, match="The output is"):
            run(parse(example))
    guide.replace("--purge", "--purge --yes")
    with pytest.raises(AssertionError, match="is replaced"):
        guide.sh("rewinddb erase test.t 1 --purge")


def test_demo():
    """The demo checks each of its results."""
    command = [sys.executable, "-m", "rewinddb.cli.demo"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "$ rewinddb undo " in done.stdout
