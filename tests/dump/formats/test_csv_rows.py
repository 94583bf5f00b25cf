"""CSV export and import: round trips, real-world variants, and malformed files."""

import csv
import io
import json
import re
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.dump.exports import encode_rows
from rewinddb.dump.formats import csv_reader
from rewinddb.dump.formats.csv_rows import csv_rows
from rewinddb.dump.projection import Projection
from rewinddb.model.errors import UnfitArchive
from tests.dump.formats.kit import rows_of


def exported(rows: list[dict[str, Any]], form: str, fields: list[str] | None = None, delimiter: str = ",") -> bytes:
    encoded = [json.dumps(row).encode() for row in rows]
    batches = iter([encoded[:1], [], encoded[1:]])
    return b"".join(encode_rows(batches, form, None if fields is None else Projection(fields), delimiter))


SPACED = [{"id": "1", "name": "Ann", "city": "Bonn, Rhein"}, {"id": "2", "name": "Bob", "city": " x"}]
texts = st.text(alphabet=st.characters(exclude_categories=["Cs"], exclude_characters="\0\r"), max_size=8)


@pytest.mark.slow
@given(
    st.lists(st.fixed_dictionaries({"a": texts, "b": texts}), max_size=5), st.integers(1, 9), st.sampled_from(",;\t|")
)
@example([{"a": "", "b": "b"}], 1, ",")
def test_strings_round_trip(rows: list[dict[str, str]], chunk: int, delimiter: str) -> None:
    data = exported(rows, "csv", ["a", "b"], delimiter)
    expected = [{key: value for key, value in row.items() if value} for row in rows if any(row.values())]
    assert rows_of(data, chunk, delimiter=delimiter, is_exported=True) == expected
    # Without the export's .info file, the header and the quoting can be ambiguous unless they are stated.
    if ("a", "b") not in [(row["a"].strip(), row["b"].strip()) for row in rows]:  # a repeated header is skipped
        assert rows_of(data, chunk, delimiter=delimiter, header=["a", "b"], quoting="csv") == expected


def test_each_row_is_read_once() -> None:
    assert rows_of(b"id\n" + b"".join(b"%d\n" % number for number in range(5000))) == [
        {"id": str(number)} for number in range(5000)
    ]


def test_cells() -> None:
    row = {"id": 1, "text": 'say "hi", you', "none": None, "yes": True, "list": [1, {"a": 2.5}], "line": "a\nb"}
    data = exported([row], "csv", ["id", "text", "none", "yes", "list", "line", "missing"])
    assert list(csv.reader(io.StringIO(data.decode(), newline="")))[1] == [
        "1",
        'say "hi", you',
        "null",
        "true",
        '[1,{"a":2.5}]',
        "a\nb",
        "",
    ]


def test_blank_lines_are_skipped() -> None:
    assert rows_of(b"id,a\n1,2\n  \n3,4\n,,\n5,6\n\n7,8\n") == [
        {"id": str(at), "a": str(at + 1)} for at in (1, 3, 5, 7)
    ]


def test_formulas_are_escaped_only_for_spreadsheets() -> None:
    """Such strings get a leading apostrophe only with --spreadsheet. Numbers never do."""
    row = {"id": -5, "a": "=1+1", "b": "@x", "c": " +49 170", "d": "a=b", "e": ""}
    plain = exported([row], "csv", list(row))
    assert plain == b"id,a,b,c,d,e\r\n-5,=1+1,@x, +49 170,a=b,\r\n"
    texts = encode_rows(iter([[json.dumps(row).encode()]]), "csv", Projection(list(row)), ",", for_spreadsheet=True)
    assert b"".join(texts) == b"\xef\xbb\xbfid,a,b,c,d,e\r\n-5,'=1+1,'@x,' +49 170,a=b,\r\n"


def test_json_and_ndjson() -> None:
    rows = [{"id": 1, "x": 2}, {"id": 2}, {"id": 3}]
    assert exported(rows, "json") == b'[\n{"id": 1, "x": 2},\n{"id": 2},\n{"id": 3}\n]\n'
    assert exported([], "json") == b"[\n]\n"
    assert exported(rows, "ndjson") == b'{"id": 1, "x": 2}\n{"id": 2}\n{"id": 3}\n'
    assert exported([], "ndjson") == b""
    assert exported(rows, "json", ["x"]) == b'[\n{"x":2},\n{},\n{}\n]\n'


def test_header_uses_the_rows_spelling() -> None:
    """In `id, name` the space may or may not be part of the field's name."""
    rows = [{"id": 1, " city": "Bonn", "age": 5}, {"id": 2, "name": "Ann"}]
    names = ["id", " name", " city", " age"]
    assert exported(rows, "csv", names) == b"id,name, city,age\r\n1,,Bonn,5\r\n2,Ann,,\r\n"
    assert exported(rows, "json", names) == b'[\n{"id":1," city":"Bonn","age":5},\n{"id":2,"name":"Ann"}\n]\n'
    fields = Projection(["id", "Name", " city"])
    b"".join(encode_rows(iter([[json.dumps(row).encode() for row in rows]]), "csv", fields, ","))
    assert fields.missing == ["Name"]


def test_headers() -> None:
    data = b"\xef\xbb\xbfa,b\r\n1,2\r\n\r\n3,\r\n"
    assert rows_of(data) == [{"a": "1", "b": "2"}, {"a": "3"}]
    assert rows_of(data, header=["x", "y"]) == [{"x": "1", "y": "2"}, {"x": "3"}]
    assert rows_of(b"1;2", header=["x", "y"], has_header=False, delimiter=";") == [{"x": "1", "y": "2"}]


def test_spreadsheet_output() -> None:
    expected = [{"a": "1", "b": "\u00e9"}]
    assert rows_of("a\tb\r\n1\t\u00e9\r\n".encode("utf-16"), delimiter="\t") == expected
    assert rows_of("a,b,\r\n1,\u00e9,\r\n   \r\n".encode()) == expected  # an empty column, and an empty line


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"Ann,,\nBob,Rome,5\n", "If names are missing, give all of them"),
        (b"2024/03/01,Bakery,-4.20\n2024/03/02,Rent,-750.00\n", "--no-header"),
        (b"Bakery,-4.20\nRent,750\n", "--no-header"),
        (b"Bakery,-4.20\n", "--no-header"),
        (b"Ann,ORD-67\n", "--no-header"),
        (b"01-Mar-2024,Bakery\n02-Apr-2024,Rent\n", "--no-header"),
        (b"ORD-1,Ann\nORD-2,Bob\n", "--no-header"),
        (b"Ann,Bonn\nBob,Bonn\n", "--no-header"),
        (b"1,Ann\n2,Bob\n", "holds values, not names of columns: ['1', 'Ann']. Name the columns: --no-header"),
        (b"1,1\n2,2\n", "holds values, not names of columns"),
        (b"ann@example.org\nbob@example.org\n", "holds values, not names of columns"),
        (b"Ann,2024-02-03\nBob,2024-02-04\n", "holds values, not names of columns"),
        (b'[{"id":1,"a":2}]', "is JSON, not CSV. Use --format json."),
        (b'{"id":1,"a":2}\n{"id":2,"a":2}\n', "is JSON, not CSV. Use --format json."),
        (b'[\n{"id":1}\n]\n', "is JSON, not CSV. Use --format json."),
        (b'{\n  "id":1\n}\n', "is JSON, not CSV. Use --format json."),
        (b'"id" "name"\n"1" 1 "Ann"\n', "write.csv(data, file, row.names = FALSE)"),
        (b"id name\n1 1 Ann\n", "write.csv(data, file, row.names = FALSE)"),
        (b"id    name\n1     Ann\n", "separated by spaces"),
        (b'"id,name"\n"1,Ann"\n', "is in quotes as a whole: 'id,name'. If all lines are, remove the quotes"),
        (b'"id;""name"""\n"1;""Ann"""\n', "is in quotes as a whole"),
    ],
)
def test_implausible_header_is_rejected(data: bytes, reason: str) -> None:
    with pytest.raises(UnfitArchive, match=re.escape(reason).replace(r"\\\\", r"\\")):
        rows_of(data, delimiter=None)


def test_column_name_containing_another_delimiter() -> None:
    assert rows_of(b"a;b\n1\n") == [{"a;b": "1"}]


@pytest.mark.parametrize("chunk", [1, 5, 1000])
@pytest.mark.parametrize(
    ("data", "delimiter", "expected"),
    [
        (b"a,b\r1,2\r\r3,4", None, [{"a": "1", "b": "2"}, {"a": "3", "b": "4"}]),  # old Macs
        (b"a,b\r\n1,2\n3,4\r", None, [{"a": "1", "b": "2"}, {"a": "3", "b": "4"}]),
        (b'a,b\n1,"x\ry\r\nz"\n', None, [{"a": "1", "b": "x\ry\r\nz"}]),
        (b",name,score\n0,Ann,3\n1,Bob,\n", None, [{"": "0", "name": "Ann", "score": "3"}, {"": "1", "name": "Bob"}]),
        (b",,\na,b,\n,,\n1,2,\n,,\n", None, [{"a": "1", "b": "2"}]),
        (b"a,b\n1,2,,\n3,,\n", None, [{"a": "1", "b": "2"}, {"a": "3"}]),
        (b"sep=;\r\na;b\r\n1;2\r\n", None, [{"a": "1", "b": "2"}]),
        (b'a,b\n1,2\na,b\n3,4\n\xef\xbb\xbf"a","b"\n5,b\n', None, [{"a": at, "b": b} for at, b in ("12", "34", "5b")]),
        (b"id,name\r\n--,----\r\n1,Ann\r\n", None, [{"id": "1", "name": "Ann"}]),
        (b"id,name\n-,-\n", None, [{"id": "-", "name": "-"}]),
        (b"a,b\n-,-\n", None, [{"a": "-", "b": "-"}]),
        (b"a\n1\na\n", None, [{"a": "1"}, {"a": "a"}]),
        (b'#TYPE System.IO.FileInfo\r\n"a"\r\n"1"\r\n', None, [{"a": "1"}]),
        (b"sep=;\r\na;b\r\n1;2\r\n", ";", [{"a": "1", "b": "2"}]),
        (b'a,b\n1,"Big" Joe\n2,12" pipe\n', None, [{"a": "1", "b": '"Big" Joe'}, {"a": "2", "b": '12" pipe'}]),
        (b'id, name , city\n1, Ann,"Bonn, Rhein"\n2, Bob, " x"\n', None, SPACED),
        (b"id ,name \n1, Ann\n", None, [{"id": "1", "name": " Ann"}]),
        (b"full name\nAnn Smith\n", None, [{"full name": "Ann Smith"}]),
        (b"land,2023,2024\nA,5,6\n", None, [{"land": "A", "2023": "5", "2024": "6"}]),
        (b"land,2024-01-01\nA,5\n", None, [{"land": "A", "2024-01-01": "5"}]),
        (b"day,mail\n2024-01-01,a@b.org\n", None, [{"day": "2024-01-01", "mail": "a@b.org"}]),
        (b"2023,2024\nA,6\n", None, [{"2023": "A", "2024": "6"}]),
        (b"a,b\n1 x,2\n", None, [{"a": "1 x", "b": "2"}]),
        (b"a,a_2,a\n1,2,3\n", None, [{"a": "1", "a_2": "2", "a_2_": "3"}]),
        (b"a;b,c,d\n1;2,3,4\n", None, [{"a;b": "1;2", "c": "3", "d": "4"}]),
        (b"a;b,c\n1;2;3,4\n", None, [{"a;b": "1;2;3", "c": "4"}]),
        (b'"a;b";c\n"1;2";3\n', ";", [{"a;b": "1;2", "c": "3"}]),
        (b"a,b,,\n1,2,,\n", None, [{"a": "1", "b": "2"}]),
        (b"a,b\n", None, []),
        (b"sep=;\na|b\n1\n", None, [{"a|b": "1"}]),
        (b"a  b\n1  2\n", " ", [{"a": "1", "b": "2"}]),
        (b"a b \n1 2 \n", " ", [{"a": "1", "b": "2"}]),
        (b"id,name\n--,----,\n", None, [{"id": "--", "name": "----"}]),
        (b"id,name\n--,---x\n", None, [{"id": "--", "name": "---x"}]),
        (b"a b\n x\n", " ", [{"b": "x"}]),
        (b"a, b,c\n1, 2,3\n", None, [{"a": "1", "b": " 2", "c": "3"}]),
        (b"a\n 1\n", None, [{"a": " 1"}]),
        (b'a, b\n1, "Big" Joe\n2, x\n', None, [{"a": "1", "b": '"Big" Joe'}, {"a": "2", "b": "x"}]),
        (b'a\n"x" y\n"x" z\n', None, [{"a": '"x" y'}, {"a": '"x" z'}]),
        (b'a,b\n"1,2" ,"Big" Joe\n', None, [{"a": "1,2", "b": '"Big" Joe'}]),
        (b"id;name;\n1;Ann;5\n", None, [{"id": "1", "name": "Ann", "column_3": "5"}]),
        (b"Bank\n\nday,,text\n1.2.2024,S,x\n", None, [{"day": "1.2.2024", "column_2": "S", "text": "x"}]),
        (b"a,,column_2\n1,2,3\n", None, [{"a": "1", "column_2_": "2", "column_2": "3"}]),
        (b"col1,col2\nval1,val2\n", None, [{"col1": "val1", "col2": "val2"}]),
        (b'a\tb\n"x"\t"y" z\n', None, [{"a": '"x"', "b": '"y" z'}]),
        (b'a\tb\n12"\tx\n"y"\tz\n', "\t", [{"a": '12"', "b": "x"}, {"a": '"y"', "b": "z"}]),
        (b'a\tb\n"x"\t"""y"" z"\n', None, [{"a": "x", "b": '"y" z'}]),
        (b'"a"\t"b"\n"x"\t1\n', None, [{"a": "x", "b": "1"}]),
        (b'a\tb\r\n"x, y"\t1\r\n', None, [{"a": "x, y", "b": "1"}]),
        (b'a\tb\n"x\ny"\t1\n', None, [{"a": "x\ny", "b": "1"}]),
    ],
)
def test_common_variants_are_accepted(data: bytes, delimiter: str | None, expected: list[Any], chunk: int) -> None:
    assert rows_of(data, chunk, delimiter=delimiter) == expected


@pytest.mark.parametrize("chunk", [1, 5, 1000])
@pytest.mark.parametrize(
    ("data", "delimiter", "reason"),
    [
        (b'a\tb\n1\t"x"\n', None, "line 2: .*--quoting none reads '\"x\"'; --quoting csv reads 'x'"),
        (b'a\tb\n1\t"x\n2\t12"\n', "\t", "line 2: .*--quoting none"),
        (b'a,b\n1,"Ann\n2,Bob\n3,Cid\n', None, "line 2: a quote is opened and never closed"),
        (b'a,b\n1,"Ann\n2,"Bob"\n3,Cid\n', None, "line 2: a quote is opened, .* in the middle of line 3"),
        (b'sep=,\na,b\n0,0\n1,"Ann\n', None, "line 4: a quote is opened and never closed"),
        (b'a,b\n1,"say \\"hi\\""\n', None, "line 2: a quote is written as"),
        (b'a,b\n1,"say "hi""\n', None, "line 2: a quoted field"),
        (b'a,b\n1,2\n"a "big" one",2\n', None, "line 3: a quoted field"),
        (b"id,name\n1,Ann\n", ";", "separated by ',', not by ';'.*Use --delimiter ','"),
        (b"id;name\n1;Ann\n", ",", "separated by ';', not by ','"),
        (b"id;price, EUR\n1;3,50\n", ",", "separated by ';', not by ','"),
        (b"sep=;\na;b\n1;2\n", ",", "says that ';' separates"),
        (b"a,b\n1,2\n1,2,3\n", None, "line 3 has an inconsistent number of columns, 3 for 2 names"),
        (b"#TYPE x\r\na,b\r\n1,2\r\n3\r\n", None, "line 4 has an inconsistent number of columns, 1 for 2 names"),
        (b'a,b\n"Big" Joe,"x\n2,y\n', None, "line 2: a (quote is opened|quoted field)"),
        (b"a,b\n1,2\n ,3,4\n", None, "line 3 has an inconsistent number"),
        (b" \n1\n", None, "has no name for column 1"),
        (b"a,b\n \t,\n--\n", None, "line 3 has an inconsistent number"),
    ],
)
def test_ambiguous_files_are_rejected(data: bytes, delimiter: str | None, reason: str, chunk: int) -> None:
    with pytest.raises(UnfitArchive, match=reason):
        rows_of(data, chunk, delimiter=delimiter)


@pytest.mark.parametrize(("quoting", "value"), [("none", '"x"'), ("csv", "x")])
@pytest.mark.parametrize("delimiter", ",\t")
def test_named_quoting_is_used(delimiter: str, quoting: str, value: str) -> None:
    data = f'a{delimiter}b\n1{delimiter}"x"\n'.encode()
    assert rows_of(data, delimiter=None, quoting=quoting) == [{"a": "1", "b": value}]


def test_exported_row_that_equals_the_header_is_kept() -> None:
    assert rows_of(b"id,to\n--,--\nid,to\n", is_exported=True) == [{"id": "--", "to": "--"}, {"id": "id", "to": "to"}]


@pytest.mark.parametrize("data", [b"", b"a,b\n1\n", b"a,b\n1,2,3\n", b"a\n\xff\n"])
def test_malformed_files_are_rejected(data: bytes) -> None:
    with pytest.raises(UnfitArchive):
        rows_of(data)


@pytest.mark.slow
def test_unclosed_quotes_are_rejected_quickly() -> None:
    assert rows_of(b'a\n"x' + b"\n" * 200_000 + b'"', chunk=5000) == [{"a": "x" + "\n" * 200_000}]
    with pytest.raises(UnfitArchive, match="never closed"):
        rows_of(b'a\n"' + b"\n" * 200_000, chunk=5000)


QUOTE_HINT = "Look for a quote or a separator that is missing or extra."
TITLE = "If the names of the columns are in line {}, add --skip-lines {}."
NUMBERED = "If each row begins with its number, as R writes them, name all columns: --custom-header NAME1,a,b."


@pytest.mark.parametrize(
    ("data", "why", "hint"),
    [
        (b"a,b\n1,x,y\n", "3 for 2 names: ['1', 'x', 'y'].", NUMBERED),
        (b"a,b\nx,x,y\n", "3 for 2 names", NUMBERED),
        (b"a,b\n1,2\nx,y,z\n", "3 for 2 names", QUOTE_HINT),
        (b"a,b\nx,y,z\n", "3 for 2 names", TITLE.format(2, 1)),
        (
            b"a\n1\n2,3\n",
            "2 for 1 names",
            "If the file has one column, put the values that contain its delimiter in quotes.",
        ),
        (b"a,b,c\nx,y\n", "2 for 3 names", QUOTE_HINT),
        (b"a,b\n" + b"1," * 100 + b"1\n", "....", QUOTE_HINT),
        (b"1,Ann\n2,Bob\n", "holds values", "Name the columns: --no-header --custom-header NAME1,NAME2. If"),
    ],
)
def test_hint_matches_the_error(data: bytes, why: str, hint: str) -> None:
    with pytest.raises(UnfitArchive) as refused:
        rows_of(data, delimiter=None, skip_lines=0)
    assert why in refused.value.message
    assert refused.value.hint.startswith(hint) if hint.endswith("If") else refused.value.hint == hint


@pytest.mark.parametrize("end", [b"\n", b"\r", b"\r\n"])
def test_lines_and_fields_are_bounded_but_files_are_not(monkeypatch: pytest.MonkeyPatch, end: bytes) -> None:
    monkeypatch.setattr(csv_reader, "MAX_LINE_CHARACTERS", 20)
    limit = csv.field_size_limit()
    try:
        for chunk in (1, 7):
            assert rows_of(b"a" + end + (b"x" * 15 + end) * 5, chunk) == [{"a": "x" * 15}] * 5
            with pytest.raises(UnfitArchive, match="has a line of more than 20 characters"):
                rows_of(b"a" + end + b"x," * 20, chunk)
            with pytest.raises(UnfitArchive, match="line 2: a quote is opened and never closed"):
                rows_of(b"a" + end + b'"' + (b"x" + end) * 20, chunk)
    finally:
        csv.field_size_limit(limit)


def test_field_may_exceed_pythons_default_limit() -> None:
    csv.field_size_limit(1 << 17)
    assert rows_of(b"a\n" + b"x" * 200_000) == [{"a": "x" * 200_000}]


def test_rows_are_streamed_in_batches() -> None:
    stream = io.BytesIO(b"id\n" + b"1000\n" * 1100)
    batches = csv_rows(lambda size: stream.read(100), "t.csv")
    assert [(len(batch), stream.tell() // 1000) for batch in batches] == [(500, 2), (500, 5), (100, 5)]
