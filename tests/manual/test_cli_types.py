"""The command line's types match the server's structs. With WRITE_DOCS=1, as in `make docs`, they are rewritten."""

import ast
import os
import re

from tests.manual.cli_types import TYPES_FILE, render
from tests.manual.reference import ROOT


def test_types_are_current():
    file, text = ROOT / TYPES_FILE, render()
    if os.environ.get("WRITE_DOCS"):
        file.write_text(text, encoding="utf-8")
    assert file.read_text(encoding="utf-8") == text, f"{TYPES_FILE} is stale: run `make docs`"


def test_commands_do_not_load_the_types():
    """An import under TYPE_CHECKING is not a statement of the module's own body."""
    for path in (ROOT / "cli").rglob("*.py"):
        body = ast.parse(path.read_text(encoding="utf-8")).body
        imports = [one for one in body if isinstance(one, ast.ImportFrom)]
        names = {name for one in imports for name in (one.module, *(f"{one.module}.{a.name}" for a in one.names))}
        assert "rewinddb.cli.rows" not in names, f"{path.name}: import the row types under TYPE_CHECKING"


def test_optional_fields_that_commands_read_exist():
    """mypy accepts `row.get("name")` and `"name" in row` for any name, so it would miss a renamed field there."""
    fields = set(re.findall(r'^ +"?(\w+)"?: ', (ROOT / TYPES_FILE).read_text(encoding="utf-8"), re.MULTILINE))
    other_keys = {"applied", "last", "resilient_parsing"}  # of a member's `log`, and of click
    for path in (ROOT / "cli").glob("*.py"):
        text = path.read_text(encoding="utf-8")
        if "rewinddb.cli.rows" in text or "rewinddb.cli.system_tables" in text or path.name == "output.py":
            read = re.findall(r'\.get\("([a-z_]+)"|"([a-z_]+)" (?:not )?in [a-z]', text)
            unknown = {got or tested for got, tested in read} - fields - other_keys
            assert not unknown, f"{path.name} reads fields that no row has"
