"""Checks that the generated reference pages are current, and that the manual's indexes are complete.

With WRITE_DOCS=1, as in `make docs`, the generated pages are rewritten first.
"""

import os
import re
import subprocess
import sys

import click
import pytest

from rewinddb.cli.main import main
from rewinddb.server.system_tables import SystemTables
from tests.manual import reference
from tests.manual.reference import ROOT
from tests.whole_server import whole_server

DOCS = ROOT / "docs"


def commands_page():
    """In a new process: click caches a command's help option, whose names depend on how a test first invoked it."""
    code = "from tests.manual.reference import commands; print(commands(), end='')"
    return subprocess.check_output([sys.executable, "-X", "utf8", "-c", code], cwd=ROOT, encoding="utf-8")


PAGES = {
    "commands.md": commands_page,
    "issues.md": reference.issues,
    "metrics.md": reference.metrics,
    "python-api.md": reference.python_api,
    "settings.md": reference.settings,
}


def check_page(name, text):
    if os.environ.get("WRITE_DOCS"):
        (DOCS / name).write_text(text, encoding="utf-8")
    assert (DOCS / name).read_text(encoding="utf-8") == text, f"docs/{name} is stale: run `make docs`"


@pytest.fixture
def system_tables(tmp_path, monkeypatch):
    """All system tables that a server registers, including unlisted ones."""
    tables = []
    add = SystemTables.add

    def record(self, *added):
        tables.extend(added)
        add(self, *added)

    monkeypatch.setattr(SystemTables, "add", record)
    with whole_server(tmp_path / "data"):
        yield tables


@pytest.mark.parametrize("name", PAGES)
def test_generated_page_is_current(name):
    check_page(name, PAGES[name]())


def test_system_tables_page_is_current(system_tables):
    check_page("system-tables.md", reference.system_tables(system_tables))


@pytest.mark.parametrize(
    ("name", "entry"),
    [
        ("commands.md", r"command (rewinddb.*)"),
        ("metrics.md", r"metric (rewinddb_\w+):.*"),
        ("python-api.md", r"python ((?:r|db|table)\.\w+)"),
        ("settings.md", r"setting (?!sources\.)([\w.]+)"),  # the fields of `sources` are shown as an example
        ("system-tables.md", r"table (\w+)"),
    ],
)
def test_page_covers_the_recorded_public_surface(name, entry):
    """Guards against a generator that overlooks a declaration."""
    recorded = re.findall(rf"^{entry}$", (ROOT / "integration/public_surface.txt").read_text(), re.MULTILINE)
    text = (DOCS / name).read_text(encoding="utf-8")
    assert recorded
    assert [one for one in recorded if not re.search(rf"(`|## ){re.escape(one)}\b", text)] == []


def test_commands_page_names_each_option_under_its_command():
    sections = dict(part.split("\n", 1) for part in (DOCS / "commands.md").read_text("utf-8").split("\n## "))
    _, *helps = reference.help_texts(click.Context(main, info_name="rewinddb", **main.context_settings))
    missing = [
        (name, flag)
        for name, text in helps
        for flag in re.findall(r"^  (?:-\w, )?(--[\w-]+)", text, re.MULTILINE)
        if flag not in sections.get(name, "") + sections["Shared options"]
    ]
    assert len(helps) > 50
    assert missing == []


def test_tests_named_in_the_guarantees_exist():
    page = (DOCS / "development/guarantee-tests.md").read_text(encoding="utf-8")
    named = re.findall(r"`([\w/]+\.py)::(\w+)`", page)
    assert named
    assert all((ROOT / file).match("test_*.py") for file, _ in named)
    assert [(file, test) for file, test in named if f"def {test}(" not in (ROOT / file).read_text()] == []


def test_contents_and_navigation_list_every_page_in_the_same_order():
    contents = re.findall(r"^- \[.+\]\(([\w-]+\.md)\)$", (DOCS / "contents.md").read_text("utf-8"), re.MULTILINE)
    navigation = re.findall(r": docs/([\w-]+\.md)$", (ROOT / "mkdocs.yml").read_text("utf-8"), re.MULTILINE)
    assert navigation == ["contents.md", *contents]
    assert sorted(navigation) == sorted(path.name for path in DOCS.glob("*.md"))
