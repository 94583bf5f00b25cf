"""The command line's types match the server's structs. With WRITE_DOCS=1, as in `make docs`, they are rewritten."""

import ast
import os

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
