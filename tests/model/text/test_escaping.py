"""Escaping invisible characters for terminals and logs."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.text.escaping import escape_indented, escape_invisible, escape_line


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("before the change", "before the change"),
        ("Köln 東京 👩‍🔧 שלום", "Köln 東京 👩‍🔧 שלום"),
        ("a\nError: b", "a\\nError: b"),
        ("\x1b[2J\x9b2J\r\t\b", "\\u001b[2J\\u009b2J\\r\\t\\u0008"),
        ("\u202egpj.exe\u2066\u200f\ufeff", "\\u202egpj.exe\\u2066\\u200f\\ufeff"),
        ("a\u2028b\x85c\ud800", "a\\u2028b\\u0085c\\ud800"),
        ("\U000e0041", "\\udb40\\udc41"),
    ],
)
def test_one_line(text: str, shown: str) -> None:
    assert escape_line(text) == shown


def test_several_lines() -> None:
    assert escape_invisible("a\n\tb\x1b") == "a\n\tb\\u001b"
    assert escape_indented("a\nError: b") == "a\n    Error: b"


@pytest.mark.slow
@given(st.text())
def test_json_stays_json(text: str) -> None:
    document = json.dumps({"name": text}, ensure_ascii=False)
    assert json.loads(escape_invisible(document)) == {"name": text}
    assert len(escape_line(text).splitlines()) <= 1
