"""An import stores the values that its file means, and names each line that it skips."""

import json

import pytest

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.dump.imports import ImportOptions, read_rows
from rewinddb.dump.projection import Projection
from rewinddb.dump.table_files import describe_file
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import TableName

BIG = 1234567890123456789


@pytest.fixture
def read(tmp_path):
    def read(text, name="t.json", notes=None, **options):
        (path := tmp_path / name).write_text(text)
        given = ImportOptions(target=ConnectionParams(), file=path, **options)
        file, fields = describe_file(path, TableName("test", "t"), None), given.fields and Projection(given.fields)
        batches = read_rows(given, file, fields, lambda size: None, ([] if notes is None else notes).append)
        return [json.loads(row) for batch in batches for row in batch]

    return read


@pytest.mark.parametrize("value", [BIG, -BIG, 2**53 + 1, 10**30 + 1, {"$numberLong": str(BIG)}])
def test_inexact_integer_is_refused_with_its_line_and_field(read, value):
    text = json.dumps([{"id": 1}, {"id": 2, "a": {"b": [value]}}], indent=1)
    line = next(number for number, one in enumerate(text.splitlines(), 1) if sum(map(str.isdigit, one)) > 9)
    with pytest.raises(UnfitArchive, match=rf"'a\.b\[0\]'.* line {line}\."):
        read(text)
    assert read(text, as_strings=True)[1]["a"]["b"] == [str(BIG if isinstance(value, dict) else value)]
    assert read(text, fields=("id",)) == [{"id": 1}, {"id": 2}]


def test_exact_numbers_and_long_strings_stay(read):
    rows = [{"id": 2**53, "a": 2**60, "b": str(BIG), "c": 0.12345678901234568, "d": 1e300}] * 2
    assert read(json.dumps(rows)) == rows


def test_extended_json_of_mongodb_is_converted(read):
    time = {"$reql_type$": "TIME", "epoch_time": 1.5, "timezone": "+00:00"}
    values = [
        ({"$oid": "0a"}, "0a"),
        ({"$numberInt": "4"}, 4),
        ({"$numberDouble": "1.5"}, 1.5),
        ({"$numberDecimal": "9.95"}, 9.95),
        ({"$date": {"$numberLong": "1500"}}, time),
        ({"$date": "1970-01-01T00:00:01.500Z"}, time),
        ({"$oid": "0a", "other": 1}, {"$oid": "0a", "other": 1}),
    ]
    assert read(json.dumps([{"a": [given for given, _ in values]}])) == [{"a": [stored for _, stored in values]}]
    for inexact in ({"$numberDecimal": "0.12345678901234567890123"}, {"$numberDouble": "NaN"}):
        with pytest.raises(UnfitArchive, match="field 'a'"):
            read(json.dumps([{"a": inexact}]))


def test_skipped_csv_lines_are_named(read):
    notes = []
    assert len(read("id,name\n1,Ann\nid,name\n2,Bob\n,\n,\n3,Cy\n", "t.csv", notes)) == 3
    assert "names of the columns in line 3" in str(notes) and "no values in lines 5 to 6" in str(notes)
