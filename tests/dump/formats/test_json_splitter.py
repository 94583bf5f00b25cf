"""Splitting JSON files into rows, for any layout and chunking. Only valid objects are returned."""

import json
import tracemalloc
from io import BytesIO
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.dump.formats.json_splitter import JsonRowSplitter, json_rows
from rewinddb.model.errors import UnfitArchive

values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=6) | st.sampled_from(['"', "}{", "],[", "\\", "\n"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)
rows = st.lists(st.dictionaries(st.text(max_size=4), values, max_size=3), max_size=8)


def rethinkdb_layout(rows: list[Any]) -> str:
    return "[" + ",".join("\n" + json.dumps(row) for row in rows) + "\n]\n"


LAYOUTS = {
    "rethinkdb": rethinkdb_layout,
    "unicode": lambda rows: "[\n" + ",\n".join(json.dumps(row, ensure_ascii=False) for row in rows) + "\n]\n",
    "one line": json.dumps,
    "indented": lambda rows: json.dumps(rows, indent=2),
    "indented with tabs": lambda rows: " \r\n" + json.dumps(rows, indent="\t").replace("\n", "\r\n"),
    "commas first": lambda rows: "[" + "\n,".join(json.dumps(row) for row in rows) + "]",
    "one by line": lambda rows: "".join(json.dumps(row) + "\n" for row in rows),
    "one by line without the last": lambda rows: "\n".join(json.dumps(row) for row in rows),
    "blank lines": lambda rows: "\n\n".join(json.dumps(row) for row in rows),
    "side by side": lambda rows: "".join(json.dumps(row) for row in rows),
}


def cut(data: bytes, sizes: list[int] | None = None, **options: Any) -> list[bytes]:
    cutter = JsonRowSplitter("t.json", **options)
    found = []
    sizes = sizes or [len(data) or 1]
    place = turn = 0
    while place < len(data):
        size = sizes[turn % len(sizes)]
        found += cutter.feed(data[place : place + size])
        place += size
        turn += 1
    return found + cutter.finish()


@pytest.mark.slow
@given(rows, st.sampled_from(sorted(LAYOUTS)), st.lists(st.integers(1, 40), max_size=6))
def test_any_layout_and_chunking(rows: list[Any], layout: str, sizes: list[int]) -> None:
    data = LAYOUTS[layout](rows).encode()
    if not data.strip():
        with pytest.raises(UnfitArchive, match="is empty"):
            cut(data, sizes)
        return
    assert [json.loads(row) for row in cut(data, sizes)] == rows


@pytest.mark.slow
@given(rows, st.integers(0, 400), st.integers(1, 50))
def test_truncated_array_is_detected(rows: list[Any], size: int, chunk: int) -> None:
    data = rethinkdb_layout(rows).encode().rstrip()
    with pytest.raises(UnfitArchive):
        cut(data[: min(size, len(data) - 1)], [chunk])


@pytest.mark.slow
@given(st.binary(max_size=80) | st.text('[]{},:"\\ \n\t1ae', max_size=60).map(str.encode), st.integers(1, 20))
@example(b'[{"a":1},{}]', 3)
def test_every_result_is_an_object(data: bytes, chunk: int) -> None:
    try:
        found = cut(data, [chunk])
    except UnfitArchive:
        return
    assert all(isinstance(json.loads(row.decode("utf-8", "replace")), dict) for row in found)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"  \n",
        b"5",
        b'"x"',
        b"null",
        b"[1]",
        b'[{"a":1}',
        b'[{"a":1},,{"b":2}]',
        b'[,{"a":1}]',
        b"[,]",
        b'[{"a":1},,]',
        b'[[{"a":1}]]',
        b'[["a"],{"a":1}]',
        b'[{"a":1}] {"b":2}',
        b'[{"a":1}]]',
        b'{"a":1} [',
        b'{"a":1}, 5',
        b'[{"a":1},\n5\n]',
        b'[{"a":1},\n"x"\n]',
        b'[{"a":1}],[57,["evil"]],[1,{}',
        b'[\n{"a":1}],[57,["evil"]],[1,{}\n]\n',
        b'[{"a":tru}]',
        b'[{"a":"x\ny"}]',
        b'[{"a":1]}',
        b'{"a":1}}',
        b'[{"a":"}',
        b"\xef\xbb",
    ],
)
@pytest.mark.parametrize("chunk", [1, 7, 1000])
def test_non_rows_are_rejected(data: bytes, chunk: int) -> None:
    with pytest.raises(UnfitArchive):
        cut(data, [chunk])


@pytest.mark.parametrize("chunk", [1, 7, 1000])
@pytest.mark.parametrize("end", [b",]", b",\n]\n", b",\n" + b"\n" * 50 + b"]\n", b"\n]"])
@pytest.mark.parametrize("between", [b",", b" ", b"\n"])
def test_lenient_commas_as_in_rethinkdb(between: bytes, end: bytes, chunk: int) -> None:
    assert cut(b'[{"a":1}' + between + b'{"b":2}' + end, [chunk]) == [b'{"a":1}', b'{"b":2}']


@pytest.mark.parametrize("chunk", [1, 7, 1000])
@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b'[\n{"id":1},\n{"id":2,\n"x":NaN}\n]\n', "at 'NaN' .*: see line 4. Write null"),
        (b'{"a":1}\n{"a":None}', "at 'None' .*: see line 2. Write null"),
        (b'[\n{"a":1},\n\n"x"\n]', "string where a row should be: see line 4"),
        (b'[\n{"a":1},\n{"a":"b\n]\n', "a row has no end: see line 3"),
    ],
)
def test_error_names_the_line(data: bytes, reason: str, chunk: int) -> None:
    with pytest.raises(UnfitArchive, match=reason):
        cut(data, [chunk])


def test_row_size_is_bounded() -> None:
    data = b'[{"a":"' + b"x" * 5000 + b'"}]'
    assert len(cut(data, [100], row_bytes_max=6000)) == 1
    for chunk in (100, 10000):
        with pytest.raises(UnfitArchive, match="bytes"):
            cut(data, [chunk], row_bytes_max=4000)
    with pytest.raises(UnfitArchive, match="more than 1000 bytes"):
        cut(b'[{"a":"' + b"x" * 100000, [100], row_bytes_max=1000)


def test_nesting_is_bounded() -> None:
    for levels in (901, 5000):
        deep = b'{"a":' * levels + b"1" + b"}" * levels
        for file in (b"[\n" + deep + b"\n]\n", b"[" + deep + b"]"):
            with pytest.raises(UnfitArchive, match="nested too deep"):
                cut(file)
    fits = b'{"a":' * 450 + b"[" * 450 + b'"{["' + b"]" * 450 + b"}" * 450
    assert cut(b"[\n" + fits + b"\n]\n") == [fits]
    wide = b'{"a":[' + b",".join([b"{}"] * 2000) + b"]}"
    assert cut(b"[\n" + wide + b"\n]\n") == [wide]


def test_endless_white_space_is_not_buffered() -> None:
    cutter = JsonRowSplitter("t.json", row_bytes_max=1000)
    for _ in range(100):
        assert cutter.feed(b" " * 1000) == []
    assert cutter.feed(b"[") == []


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (b'[{"id":1} x {"id":2}]', "is not a list of rows: see line 1"),
        (b'{"id":1}\nnull\n{"id":2}', "is not a list of rows: see line 2"),
        (b"// people\n[{}]", "begins neither with an array nor with an object, but with '// people': see line 1"),
        (b'{"id":1}\n' + b"x" * 50, rf"holds something other than objects: '{'x' * 40}\.\.\.': see line 2"),
        (b'[{"id":1}]\n[{"id":2}]\n', r"""continues after its end with '\[{"id":2}\]': see line 2\. Write each row"""),
        (b'[{"id":1},\n{"id":"' + b"x" * 1000 + b'"}]', "has a row of 1009 bytes; the limit is 1000: see line 2"),
        (b'[{"id":1},\n{"id":"' + b"x" * 1000, "has a row of more than 1000 bytes: see line 2"),
    ],
)
def test_invalid_row_is_reported_with_its_line(text: bytes, why: str) -> None:
    with pytest.raises(UnfitArchive, match=why):
        cut(text, row_bytes_max=1000)


@pytest.mark.slow
def test_row_spanning_many_chunks() -> None:
    row = b'{"a":"' + b"x" * 3_000_000 + b'"}'
    assert cut(b"[\n" + row + b",\n" + row + b"\n]\n", [10_000]) == [row, row]
    assert cut(b"[" + row + b"," + row + b"," + row + b"]", [100_000]) == [row, row, row]


LONG = 6 << 20


@pytest.mark.slow
@pytest.mark.parametrize("text", [b"x", b'\\"', b"\\u0041", b"ab\\n"])
@pytest.mark.parametrize("layout", [b'{"id":1,"text":"%s"}', b'{"id":\n1,\n"text":"%s"\n}'])
def test_memory_is_linear_in_string_length(text, layout):
    file = BytesIO(b"[" + layout % (text * (LONG // len(text))) + b'\n,{"id":2}]')
    tracemalloc.start()
    try:
        rows = [row for batch in json_rows(file.read, "t.json") for row in batch]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert [len(row) > LONG - 9 for row in rows] == [True, False]
    assert peak < 8 * LONG


def test_unclosed_brackets_are_rejected_early():
    file = BytesIO(b'[{"id":1,"list":' + b"[" * (9 << 20))
    with pytest.raises(UnfitArchive, match="nested too deep"):
        list(json_rows(file.read, "t.json"))
    assert file.tell() < 8 << 20


@pytest.mark.slow
def test_rows_after_a_long_row_are_found():
    file = BytesIO(b'[\n{"id":0,"text":"' + b"x" * (9 << 20) + b'"},\n' + b'{"id":1},\n' * 200_000 + b'{"id":2}\n]')
    cutter = JsonRowSplitter("t.json")
    rows = 0
    while chunk := file.read(1 << 20):
        rows += len(cutter.feed(chunk))
    assert rows + len(cutter.finish()) == 200_002


@pytest.mark.parametrize(
    "text", [r"\ud83d", r"\ud83d\ude00\ud83d", r"\ude00", r"\n\ud83d", r"\\\uD83D", r"\ud83d\u0041"]
)
def test_unpaired_surrogate_is_reported(text: str) -> None:
    """JavaScript can cut a string within an emoji; the parser then wrongly reports a truncated file."""
    with pytest.raises(UnfitArchive, match=r"surrogate, \\u[dD].*see line 2\. Remove it"):
        cut(f'[{{"a": 1}},\n{{"a": "{text}"}}]'.encode())


def test_surrogate_pairs_are_accepted() -> None:
    rows = cut(rb'[{"a": "\ud83d\ude00"}, {"a": "\\ud83d"}]')
    assert [json.loads(row)["a"] for row in rows] == ["\U0001f600", "\\ud83d"]


@pytest.mark.parametrize("layout", sorted(LAYOUTS))
def test_row_limit_applies_to_every_layout(layout: str) -> None:
    data = LAYOUTS[layout]([{"id": 1}, {"a": "x" * 100}, {"id": 2}]).encode()
    rows = cut(data)
    for sizes in ([1], [7], [50], [1000]):
        assert cut(data, sizes, row_bytes_max=len(rows[1]) + 5) == rows
        with pytest.raises(UnfitArchive, match=r"has a row of .*bytes"):
            cut(data, sizes, row_bytes_max=len(rows[1]) - 1)


@pytest.mark.parametrize("layout", [b"[\n%s\n]\n", b"[%s]", b"%s\n"])
def test_nesting_limit_is_900(layout: bytes) -> None:
    for levels in (900, 901):
        row = b'{"a":[[]],"b":' + b"[" * (levels - 1) + b"]" * (levels - 1) + b"}"
        if levels == 900:
            assert cut(layout % row) == [row]
        else:
            with pytest.raises(UnfitArchive, match="nested too deep"):
                cut(layout % row)


@pytest.mark.parametrize("chunk", [1, 1000])
@pytest.mark.parametrize(
    ("data", "why", "line", "hint"),
    [
        (b'[\n{"a":1},\n{"a":\n-Infinity}\n]', "has a row that is not JSON at ", 4, "Write null"),
        (b'[\n{"a":1},\n{"a":\nword}\n]', "has a row that is not JSON at 'word'", 4, ""),
        (b'[\n{"a":1},\n{"a":1,\n}\n]', "has a row that is not JSON (", 4, ""),
        (b'[\n{"a":1},\n,\n{"a":2}\n]', "has an extra comma", 3, ""),
        (b'[\n{"a":1},\n,\n]', "has an extra comma", 3, ""),
        (b'[\n,\n{"a":1}\n]', "has an extra comma", 2, ""),
        (b'{"a":1}\n,{"a":2}\n', "has an extra comma", 2, ""),
        (b'[\n{"a":1},\n[1]\n]', "holds an array where a row should be", 3, ""),
        (b'{"a":1}\n]\n', "holds something other than objects: ']'", 2, ""),
        (b'[\n{"a":1}\n]\n\nx', "continues after its end with 'x'", 5, ""),
        (b'[\n{"a":1}\n]\n[{"a":2}]', "continues after its end with '[", 4, "Write each"),
    ],
)
def test_each_error_names_its_cause(data: bytes, why: str, line: int, hint: str, chunk: int) -> None:
    with pytest.raises(UnfitArchive) as refused:
        cut(data, [chunk])
    assert refused.value.message.startswith(f"The file t.json {why}")
    assert refused.value.message.endswith(f": see line {line}.") and refused.value.hint[:10] == hint


@pytest.mark.parametrize("layout", ["rethinkdb", "indented", "one by line"])
def test_rows_are_streamed(layout: str) -> None:
    data, cutter = LAYOUTS[layout]([{"id": at} for at in range(100)]).encode(), JsonRowSplitter("t.json")
    counts = [len(cutter.feed(data[start : start + 100])) for start in range(0, len(data), 100)]
    assert all(counts[:-1]) and (sum(counts), cutter.finish()) == (100, [])
