"""`rewinddb import`: options, detection from the first rows, and notices."""

import errno
import gzip
import json
import re
import shlex
from types import SimpleNamespace

import pytest
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.cli import dump
from rewinddb.dump import imports
from rewinddb.dump.driver_client import r
from tests.dump.fake_server import ORDERS, FakeServer, fail_query, populated_server

ROWS = [{"id": "1", "a": "é"}, {"id": "2", "a": "x"}]


@pytest.fixture
def load(tmp_path):
    def load(server, name, content, *flags, code=0):
        """Imports a file and returns the messages other than the summary."""
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        into = ("-f", tmp_path / name, "--table", "test.t", "--clients", 1)
        return server.command(dump.import_, *into, *flags, code=code).stderr

    return load


@pytest.mark.parametrize(
    ("name", "content", "flags"),
    [
        ("t.json", json.dumps(ROWS), []),
        ("t.txt", "\n".join(map(json.dumps, ROWS)), ["--format", "ndjson"]),
        ("t.json", json.dumps([row | {"b": 1} for row in ROWS]), ["--fields", "a,id"]),
        ("t.csv.gz", gzip.compress("id,a\n1,é\n2,x\n".encode(), mtime=0), []),
        ("t.csv", "sep=;\nid;a\n1;é\n2;x\n", []),
        ("t.csv", "id;a\n1;é\n2;x\n".encode("cp1252"), ["--delimiter", ";", "--encoding", "windows-1252"]),
        ("t.tsv", "id\ta\n1\té\n2\tx\n", []),
        ("t.tsv", "id|a\n1|é\n2|x\n", ["--delimiter", "|"]),
        ("t.csv", "one,two\n1,é\n2,x\n", ["--custom-header", "id, a"]),
        ("t.csv", "1,é\n2,x\n", ["--no-header", "--custom-header", "id,a"]),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_format_follows_file_name_and_options(load, name, content, flags):
    server = FakeServer()
    text = "" if name.endswith(".gz") else content if isinstance(content, str) else content.decode("cp1252")
    delimiter = next((mark for mark in ";\t|" if mark in text), ",")
    note = f"NOTE: {name} is read with the delimiter {delimiter!r} and 2 columns: 'id', 'a'.\n"
    note += f"NOTE: {name} has a declaration in line 1; skipped.\n" * text.startswith("sep=")
    assert load(server, name, content, *flags) == (note if "sv" in name else "")
    assert server.run(r.table("t").order_by("id")) == ROWS


@pytest.mark.parametrize(
    ("name", "content", "flags", "why"),
    [
        ("t.json", '{"id": {"0": 1, "1": 2}}', [], "t.json holds columns, not rows, as pandas writes them."),
        ("t.json", '{"a": [{"n": 1}], "b": [{"n": 1}]}', ["--pkey", "n"], "--format ndjson"),
        ("t.json", '[{"id": 1e400}]', [], "infinity"),
        ("t.ndjson", "", [], "The file t.ndjson is empty."),
        ("t.csv", "id;a\n1;2\n", ["--delimiter", "|"], "--delimiter ';'"),
        ("t.csv", b"id\nPlze\xf2\n", [], "--encoding windows-1250"),
        ("t.json", '[{" ID": 1}]', ["--pkey", "id"], "No row of t.json has the field 'id'. Use --pkey ' ID'."),
        ("t.json", '[{"id": "too long"}]', ["--max-document-size", 10], "has a row of"),
    ],
)
def test_bad_first_rows_are_rejected_before_creating_tables(load, name, content, flags, why):
    server = FakeServer()
    before = server.machine.applied_index
    assert why in load(server, name, content, *flags, code=1)
    assert server.machine.applied_index == before


@pytest.mark.parametrize(
    ("content", "flags", "notes"),
    [
        ('{"id": 1, "_id": 2}\n{"_id": 3}\n', [], []),
        ('{"n": 1}\n', ["--pkey", "key"], []),
        ('{"id": 1, "a": {"$oid": "5f", "b": 1}, "b": {"c": 1}, "c": ["$oid"]}\n', [], []),
        ("[]", ["--fields", "a"], []),
        ('{"id": 1, "a": {"$date": 1}, "b": {"$date": 2}}\n', [], ["MongoDB's $date"]),
        ('{"ID": 1}\n{"ID": 2}', [], ["'ID', not 'id'"]),
    ],
)
def test_likely_mistake_is_reported_once(load, content, flags, notes):
    lines = load(FakeServer(), "t.json", content, *flags).splitlines()
    assert len(lines) == len(notes)
    assert all(line.startswith(f"NOTE: t.json has {note}") for line, note in zip(lines, notes, strict=True))


@pytest.mark.parametrize(("content", "is_doubled"), [('{"id": 1}\n{"id": 2}', False), ('{"id": 1}\n{"a": 2}', True)])
def test_force_hint_warns_of_duplicates(load, content, is_doubled):
    server = FakeServer()
    server.make_table("t", [])
    assert ("duplicated" in load(server, "t.json", content, code=1)) == is_doubled


@pytest.mark.parametrize(
    ("name", "content", "notes"),
    [
        ("t.csv", "Sales, 2024\r\n\r\nid;a\r\n1;é\r\n2;x\r\n".encode("utf-16-le"), 3),
        ("t.json", json.dumps({"people": ROWS}), 1),
        ("t.geojson", json.dumps({"type": "FeatureCollection", "name": "x", "features": ROWS}), 1),
    ],
    ids=["csv", "wrapped", "geojson"],
)
def test_detected_settings_are_used_and_reported_once(load, name, content, notes):
    server = FakeServer()
    assert len(load(server, name, content).splitlines()) == notes
    assert server.run(r.table("t").order_by("id")) == ROWS


def test_hint_for_an_ambiguous_object_works(load):
    server, content = FakeServer(), json.dumps({"people": {row["id"]: {"a": row["a"]} for row in ROWS}})
    assert "--rows-in people" in load(server, "t.json", content, code=1)
    load(server, "t.json", content, "--rows-in", "people")
    assert server.run(r.table("t").order_by("id")) == ROWS


@pytest.mark.parametrize(("name", "form"), [("t.jsonl", "{}\n"), ("t.json", "[{}]")])
def test_only_record_of_a_list_of_records_is_never_unwrapped(load, name, form):
    server, record = FakeServer(), {"club": "Owls", "count": 2, "data": [{"city": "Leeds"}, {"city": "York"}]}
    load(server, name, form.format(json.dumps(record)))
    assert server.run(r.table("t").without("id").coerce_to("array")) == [record]


@pytest.mark.parametrize(("flags", "count"), [("--rows-in data", 2), ("--format ndjson", 1)])
def test_only_record_that_may_hold_several_rows_needs_an_option(load, flags, count):
    server, name, text = FakeServer(), "t.jsonl", '{"data": [{"id": 1}, {"id": 2}]}\n'
    assert flags in load(server, name, text, code=1)
    load(server, name, text, *flags.split())
    assert server.run(r.table("t").count()) == count


def test_array_of_one_wrapper_is_one_row(load):
    server = FakeServer()
    load(server, "t.json", '[{"data": [{"id": 1}, {"id": 2}]}]')
    assert server.run(r.table("t").count()) == 1


SUGGESTED_FLAGS = re.compile(r"(?:--no-header |--(?:delimiter|skip-lines|custom-header|quoting) (?:'.*?'|[\w,]+) ?)+")


@pytest.mark.parametrize(
    ("content", "cause", "counts"),
    [
        ("03.01.2024;Tea, milk;-2,50\n04.01.2024;Jam;-3,10\n05.01.2024;Ham;-4,00\n", "holds values", [3]),
        ("tool,shed,,\nSaw,North,,\nAxe,East,,Count\nHoe,West,,4\nAwl,South,,\n", "may belong to the table", [4, 2]),
        ("tool;;\nSaw;;\nAxe;;Count\nHoe;;4\nAwl;;\n", "may belong to the table", [4, 2]),
        ("Run 7,Probe A,late\nnm,counts\n400,17\n410,19\n", "line 2 has", [2]),
        ("Run,Probe,late\n400,17\n410,19\n", "line 2 has", [2]),
        ("a;b\n1;x;y\n2;z;w\n", "line 2 has", [2, 2]),
        ('a,b\n"x, y",1\n"5\\" nail",2\n', "a quote is written as", []),
        ("Staff\nVorname;Ort\nAnn;Oslo\nBob;Rome\n", "does not fit", [2, 3]),
        ("Costs\nRent;2000\nFood;350\n", "does not fit", [2, 2]),
        ('North,,South,\nx,y,x,"y\nz"\n1,2,3,4\n', "several lines", [1]),
        ("a;b|c\n1;2|3\n", "more than one way", [1, 1]),
        ("a,b\n0,1\n\nc,d,e\ny,2,3\nz,4,5\n", "several tables", [2]),
        ('a,b\n1,"x\n2,y\n', "never closed", [2]),
    ],
)
def test_each_suggestion_of_a_refusal_works(load, content, cause, counts):
    error = load(FakeServer(), "t.csv", content, code=1).partition("Error:")[2]
    assert cause in error
    for flags, count in zip(SUGGESTED_FLAGS.findall(error), counts, strict=True):
        load(server := FakeServer(), "t.csv", content, *shlex.split(flags))
        assert server.run(r.table("t").count()) == count, flags


def test_rows_written_beside_a_violation_are_counted(load):
    server = FakeServer()
    server.make_table("t", [{"id": 0, "email": 2}])
    server.run(r.table("t").index_create("email", unique=True))
    rows = [{"id": number, "email": number} for number in range(1, 10)]
    assert "test.t (8)" in load(server, "t.json", json.dumps(rows), "--force", code=1)
    assert server.run(r.table("t").count()) == 9


def test_forced_import_counts_the_rows_that_it_replaces(load):
    server = FakeServer()
    server.make_table("t", [{"id": 1, "name": "tea"}, {"id": 2, "name": None}])
    assert "1 row replaced in test.t" in load(server, "t.json", '{"id": 1, "price": 4}\n{"id": 3}', "--force")
    assert "replaced" not in load(server, "t.json", '{"id": 4}', "--force")


def test_duplicate_key_suggests_another_primary_key(load):
    server = FakeServer()
    assert "--pkey" in load(server, "t.csv", "id,n\n1,a\n1,b\n", code=1)
    assert server.is_untouched()


@pytest.mark.parametrize("delimiter", [",", ";"])
@pytest.mark.parametrize("row", [{"2024": "10", "id": "a"}, {"2024-01-01": "2024-02-02", "id": "a"}])
def test_own_csv_export_is_imported_whatever_its_fields_are_named(tmp_path, row, delimiter):
    old, new = FakeServer(), FakeServer()
    old.make_table("t", [row])
    flags = ("-e", "test.t", "--format", "csv", "--fields", ",".join(row), "--delimiter", delimiter)
    old.command(dump.export, "-d", tmp_path / "files", *flags)
    new.command(dump.import_, "-d", tmp_path / "files")
    assert new.run(r.table("t").get("a")) == row


def test_adjacent_info_sets_primary_key(load, tmp_path):
    (tmp_path / "t.info").write_text('{"primary_key": "n"}')
    server = FakeServer()
    assert "t.json is empty" in load(server, "t.json", "", code=1)
    assert load(server, "t.json", '{"n": 1, "items": [{"a": 1}]}') == ""
    assert server.run(r.table("t").get(1)["items"]) == [{"a": 1}]
    assert "twice" not in load(server, "t.json", '{"n": 1}', code=1)


def test_unrelated_directory_has_nothing_to_import(tmp_path):
    (tmp_path / "notes.txt").touch()
    assert "There is nothing to import" in FakeServer().command(dump.import_, "-d", tmp_path, code=1).stderr


def test_partial_rows_are_kept_only_with_keep_partial(load):
    server, content = FakeServer(), "".join(f'{{"id": {at}}}\n' for at in range(6)) + '{"id": }'
    assert "see line 7" in load(server, "t.json", content, code=1)
    assert server.is_untouched()
    assert "incomplete: test.t." in load(server, "t.json", content, "--keep-partial", "--batch-size", 1, code=1)
    assert server.run(r.table("t").count()) == 6


def test_empty_list_of_fields_does_not_select_all(load):
    server = FakeServer()
    assert "list of field names is empty" in load(server, "t.json", '{"id": 1}', "--fields", "", code=2)
    assert server.is_untouched()


def test_unreadable_file_is_reported(load, tmp_path, monkeypatch):
    def fail(*arguments, **options):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(imports, "open_decompressed", fail)
    assert load(FakeServer(), "t.json", "[]", code=1) == f"Error: Cannot read {tmp_path}/t.json: Input/output error.\n"


@pytest.mark.slow
@pytest.mark.parametrize("form", ["json", "ndjson"])
def test_directory_and_summary(tmp_path, form):
    old, server = populated_server(), FakeServer()
    old.command(dump.export, "-d", tmp_path / "files", "--format", form)
    for flags in (["--clients", 1], ["--clients", 3, "--force"]):
        assert server.json_output(dump.import_, "-d", tmp_path / "files", *flags) == {
            "rows": 7,
            "tables": 3,
            "indexes": 1,
            "hooks": 1,
            "users": 0,
            "is_verified": False,
            "seconds": len(server.queries),
            "warnings": [],
        }
        assert server.tables() == old.tables()
        assert server.kinds().count("Sync") == 3 and "Insert" not in server.kinds()[server.kinds().index("Sync") :]
    server = FakeServer()
    (tmp_path / "files" / "notes.txt").touch()
    summary = server.json_output(dump.import_, "-d", tmp_path / "files", "-i", "shop", "--no-secondary-indexes", code=2)
    assert (summary["tables"], summary["indexes"], summary["warnings"]) == (
        2,
        0,
        [f"Not imported: {tmp_path}/files/notes.txt"],
    )
    assert server.run(ORDERS.index_list()) == []
    (tmp_path / "files" / "shop" / f"empty.{form}").write_text("x")
    output = FakeServer().command(dump.import_, "-d", tmp_path / "files", code=1).stderr
    assert f"The file {tmp_path}/files/shop/empty.{form} begins neither" in output


@pytest.mark.slow
def test_any_query_failure_leaves_all_rows_or_none(tmp_path):
    populated_server().command(dump.export, "-d", tmp_path / "files", "-e", "shop.orders")
    server, arguments = FakeServer(), ("-d", tmp_path / "files", "--clients", 1)
    server.command(dump.import_, *arguments)
    kinds = server.kinds()
    for number in range(len(kinds)):
        server = FakeServer()
        server.before = fail_query(number, ReqlOpFailedError("Not now."))
        done = server.command(dump.import_, *arguments, code=None)
        assert done.exit_code != 0 and "Not now." in done.stderr
        assert server.is_untouched() if number <= kinds.index("Count") else server.run(ORDERS.count()) == 5


def test_key_that_stays_an_object_is_refused_with_a_remedy(load):
    row = '{"_id": {"$binary": {"base64": "AAAA", "subType": "03"}}}'
    assert "--pkey FIELD" in load(FakeServer(), "t.ndjson", row, "--pkey", "_id", code=1)


def test_terminal_asks_once_for_an_ambiguous_encoding(tmp_path, monkeypatch):
    server, terminal = FakeServer(), SimpleNamespace(isatty=lambda: True)
    server.make_table("t", [])
    monkeypatch.setattr(dump, "sys", SimpleNamespace(stdin=terminal, stderr=terminal))
    (tmp_path / "t.csv").write_bytes("id,name\n1,Muñoz\n".encode("cp1252"))
    command = (dump.import_, "-f", tmp_path / "t.csv", "--table", "test.t", "--force")
    offer = server.command(*command, standard_input="0\n", code=1).stderr
    (number,) = re.findall(r"(\d)  --encoding windows-1252 gives 'Muñoz'", offer)
    server.command(*command, standard_input=f"{number}\n")
    assert server.run(r.table("t").get("1")["name"]) == "Muñoz"
