"""The delimiter and the header line are detected together, or the message names the option that decides."""

import pytest

from rewinddb.model.errors import UnfitArchive
from tests.dump.formats.kit import rows_of

TITLES = [
    [],
    [["Sales report"]],
    [["Sales, 2024"], []],
    [["Sales", "", ""], ["", "", ""]],
    [["Report", "Sales"], ["Period", "2024"], ["Unit", "EUR"], []],
    [["# exported by a, b, c, d"]],
]


@pytest.mark.sampled
@pytest.mark.parametrize("count", [1, 200])
@pytest.mark.parametrize("delimiter", [",", ";", "\t", "|"])
@pytest.mark.parametrize("title", TITLES, ids=range(len(TITLES)))
def test_title_and_delimiter_are_detected_together(title, delimiter, count):
    price, cell = ("price", "3.50") if delimiter == "," else ("price, EUR", "3,50")
    rows = [{"id": str(number), price: cell, "name": "Ann"} for number in range(count)]
    text = "".join(delimiter.join(fields) + "\r\n" for fields in [*title, rows[0], *(row.values() for row in rows)])
    notes = []
    assert rows_of(text.encode(), delimiter=None, note=notes.append) == rows
    assert len(notes) == bool(title) + 1
    assert rows_of(text.encode(), delimiter=delimiter) == rows
    with pytest.raises(UnfitArchive, match="Use --delimiter"):
        rows_of(text.encode(), delimiter="|" if delimiter == "," else ",")


@pytest.mark.parametrize(
    ("data", "options", "rows"),
    [
        (b"id;last, first, title\n1;Lee, Ann, Dr\n", {}, [{"id": "1", "last, first, title": "Lee, Ann, Dr"}]),
        (b'"id";"name"\n"1";"a;b"\n', {}, [{"id": "1", "name": "a;b"}]),
        (b"id,tags\n1,a;b\n2,c|d\n", {}, [{"id": "1", "tags": "a;b"}, {"id": "2", "tags": "c|d"}]),
        (b"1;Ann\n", {"header": ["id", "name"], "has_header": False}, [{"id": "1", "name": "Ann"}]),
        (b"x,y\nid,name\n1,Ann\n", {"skip_lines": 1}, [{"id": "1", "name": "Ann"}]),
    ],
)
def test_other_marks_in_names_and_values(data, options, rows):
    assert rows_of(data, delimiter=None, **options) == rows


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"name\nAnn,Bonn\nBob,Rome\n", "--skip-lines 1"),
        (b"sep=,\nname\nAnn,Bonn\nBob,Rome\n", "--skip-lines 2"),
        (b"a;b|c\n1;2|3\n", r"--delimiter ';' reads .*; --delimiter '\|'"),
        (b"Title\n\nid;name\n1;a\n2\n3;c\n4;d\n", "line 5 has an inconsistent number of columns"),
        (b"id,name,age\nAnn,Bonn\n1,2\n3,4\n", "line 2 has an inconsistent number of columns"),
        (b"Title\n\n1,Ann\n2,Bob\n", "--skip-lines"),
    ],
)
def test_ambiguous_or_broken_file_is_refused_with_its_cause(data, reason):
    with pytest.raises(UnfitArchive, match=reason):
        rows_of(data, delimiter=None)
