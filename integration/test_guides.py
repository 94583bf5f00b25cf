"""The examples of the manual work as written, in the order of their page. CONTRIBUTING.md explains how to add one."""

import subprocess
import sys
from dataclasses import replace

import pytest

from integration import DEADLINE_S
from integration.guide_kit import Guide
from integration.server_watch import expect_exit
from tests.manual.code_blocks import OUTPUTS_CHECKED, parse, read_blocks, written_pages

PAGES = [page for page in written_pages() if any(block.is_run for block in read_blocks(page))]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.removeprefix("docs/").removesuffix(".md"))
def test_examples(page, tmp_path, monkeypatch, request):
    expect_exit("This server was removed from its cluster")
    Guide(page, tmp_path, monkeypatch, request.addfinalizer).run(read_blocks(page))


def test_pages_can_be_followed_on_one_server(tmp_path, monkeypatch, request):
    """No page takes a name that an earlier one has used. Outputs differ here, as they include earlier data."""
    guide = Guide("README.md", tmp_path, monkeypatch, request.addfinalizer)
    names = "quick-start schemas live-queries time-travel-queries backup retention verification point-in-time-recovery"
    for page in ["README.md", *(f"docs/{name}.md" for name in names.split())]:
        guide.page = page
        guide.run([replace(block, is_output_checked=False) for block in read_blocks(page)])


def test_wrong_examples_fail(tmp_path, monkeypatch, request):
    guide = Guide("README.md", tmp_path, monkeypatch, request.addfinalizer)
    guide.run(parse("```python\nr.table_create('t').run(conn)\n```"))
    for language, code, message in [
        ("sh", "rewinddb undrop test.missing", "test.missing"),
        ("sh", "cat missing | cat", "No such file"),
        ("sh", "true", "may not run"),
        ("sh", "echo smtp://mail.example.org", "with a server of the test"),
        ("python", "r.table('t').insert([{'id': 1}, {'id': 1}]).run(conn)", "Duplicate primary key"),
    ]:
        [block] = parse(f"```{language}\n{code}\n```")
        with pytest.raises(AssertionError, match=message):
            guide.run([block])
        guide.run([replace(block, reason_not_run="it is wrong")])
    for example in ("```console\n$ echo 1 row\n2 rows\n```", "```python\nprint(1)\n```\n```text\n2\n```"):
        with pytest.raises(AssertionError, match="The page shows"):
            guide.run(parse(f"{OUTPUTS_CHECKED}\n{example}"))


def test_demo():
    """The demo checks each of its results."""
    command = [sys.executable, "-m", "rewinddb.cli.demo"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "$ rewinddb undo " in done.stdout
