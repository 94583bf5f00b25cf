"""Which edits make a released test run again."""

import pytest

from integration.previous_release.changes import changed_in

RELEASED = {
    "test_a.py": """
from test_b import check, unused
ROWS = 10
@pytest.fixture(autouse=True)
def always(): prepare()
@pytest.fixture
def table(): return make(ROWS)
def test_one(table): "A comment."; assert first
@pytest.mark.parametrize("n", [1, 2])
def test_two(n): check(n)
""",
    "test_b.py": "def check(n): assert n > 0",
}


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ("A comment", "Another", []),
        (", unused", "", []),
        ("def test_one", "@pytest.mark.needs('cc')\ndef test_one", []),
        ("def test_one", "@pytest.mark.skip\ndef test_one", ["test_one"]),
        ("assert first", "assert second", ["test_one"]),
        ("test_one", "test_renamed", ["test_one"]),
        ("ROWS = 10", "ROWS = 1", ["test_one"]),
        ("[1, 2]", "[1]", ["test_two"]),
        ("n > 0", "n >= 0", ["test_two"]),
        ("prepare()", "wait()", ["test_one", "test_two"]),
    ],
)
def test_edit_selects_the_tests_that_it_affects(old, new, changed):
    current = {path: source.replace(old, new) for path, source in RELEASED.items()}
    assert changed_in("test_a.py", RELEASED, current) == changed
