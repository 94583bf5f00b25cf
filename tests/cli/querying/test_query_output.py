"""How results are printed to a terminal and to a pipe."""

import sys

import pytest
from rich.cells import cell_len

from rewinddb.cli.querying.query_output import print_result

ROWS = [{"id": 1, "note": "one two three four five six seven", "tags": ["a"]}, {"id": 2}]


@pytest.fixture
def printed(capsys, monkeypatch):
    def print_to(value, width):
        monkeypatch.setenv("COLUMNS", str(width or 20))
        monkeypatch.setattr(sys.stdout, "isatty", lambda: width is not None)
        print_result(value, "table")
        return capsys.readouterr().out.splitlines()

    return print_to


def test_wide_table_has_one_field_per_line(printed):
    assert printed(ROWS, 30) == [
        "id    1",
        "note  one two three four five",
        "      six seven",
        'tags  ["a"]',
        "",
        "id    2",
        "",
        "(2 rows)",
    ]


def test_pipe_gets_the_table_whatever_its_width(printed):
    assert printed(ROWS, None) == printed(ROWS, 44)
    assert len(printed(ROWS, None)) == 4


@pytest.mark.parametrize("width", [10, 11, 37])
def test_wrapping_loses_nothing(printed, width):
    row = {"a": "界é" * 40, "n" * 50: "x" * 90}
    lines = printed(row, width)
    assert max(map(cell_len, lines)) <= width
    assert "".join("".join(lines).split()) == "".join(name + value for name, value in row.items())


def test_binary_is_one_line_of_base64(printed):
    assert printed({"$reql_type$": "BINARY", "data": "QUJD\r\nREVG"}, None) == ["QUJDREVG"]
