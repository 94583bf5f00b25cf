"""Finding table files and inferring their formats from their names."""

import io
import zipfile
from pathlib import Path

import pytest

from rewinddb.dump import table_files
from rewinddb.dump.table_files import describe_file, scan_export_directory
from rewinddb.model.errors import ToolFailed, UnfitArchive
from rewinddb.model.selection import Selection, TableName

TABLE = TableName("shop", "orders")


@pytest.mark.parametrize(
    ("name", "form"),
    [
        ("orders.csv", "csv"),
        ("ORDERS.CSV", "csv"),
        ("orders.csv.gz", "csv"),
        ("orders.tsv", "tsv"),
        ("orders.2024.jsonl.zst", "ndjson"),
        ("orders.json.xz", "json"),
    ],
)
def test_format_follows_file_name(tmp_path: Path, name: str, form: str) -> None:
    assert describe_file(tmp_path / name, TABLE, None).file_format == form
    assert describe_file(tmp_path / name, TABLE, "ndjson").file_format == "ndjson"


def test_info_next_to_compressed_file(tmp_path: Path) -> None:
    (tmp_path / "orders.info").write_text('\ufeff{"primary_key": "number"}')
    info = describe_file(tmp_path / "orders.csv.gz", TABLE, None).info
    assert info is not None
    assert info.primary_key == "number"


def test_unrecognized_name_is_rejected(tmp_path: Path) -> None:
    book = io.BytesIO()
    with zipfile.ZipFile(book, "w") as file:
        file.writestr("xl/workbook.xml", "")
    (tmp_path / "book.xlsx").write_bytes(book.getvalue())
    with pytest.raises(UnfitArchive, match="CSV UTF-8"):
        describe_file(tmp_path / "book.xlsx", TABLE, None)
    (tmp_path / "orders.txt").write_text("id\n1\n")
    with pytest.raises(ToolFailed, match="--format"):
        describe_file(tmp_path / "orders.txt", TABLE, None)
    with pytest.raises(ToolFailed, match=f"rewinddb restore {tmp_path}/all"):
        describe_file(tmp_path / "all.tar.gz", TABLE, None)


def test_selected_tables_of_a_directory(tmp_path: Path) -> None:
    for database in ("a", "b", "c"):
        (tmp_path / database).mkdir()
        for table in ("one", "two"):
            (tmp_path / database / f"{table}.json").write_text("[]")
    files, others = scan_export_directory(tmp_path, Selection.parse(["a.two", "c"]))
    assert [str(file.table) for file in files] == ["a.two", "c.one", "c.two"]
    assert others == []


def test_directory(tmp_path: Path) -> None:
    for name in ("shop/orders.csv.gz", "shop/orders.info", "shop/._orders.csv.gz", "shop/.DS_Store", "read.me"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(b"{}")
    files, others = scan_export_directory(tmp_path, Selection())
    assert [(file.table, file.file_format) for file in files] == [(TABLE, "csv")]
    assert others == [tmp_path / "read.me"]
    (tmp_path / "shop/orders.json").write_bytes(b"[]")
    assert scan_export_directory(tmp_path, Selection.parse(["shop.other"]))[0] == []
    with pytest.raises(UnfitArchive, match="Duplicate db"):
        scan_export_directory(tmp_path, Selection())


@pytest.mark.parametrize("name", ["shop/or ders.json", "rethinkdb/users.json", "my shop/orders.json"])
def test_invalid_table_name_is_rejected(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).write_bytes(b"[]")
    with pytest.raises(UnfitArchive, match="does not name a database and a table"):
        scan_export_directory(tmp_path, Selection())


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("all.tgz", "rewinddb restore {path}"),
        ("all.tar", "rewinddb restore {path}"),
        ("rows.txt", "Unrecognized file format: txt."),
        ("rows", "Unrecognized file format: rows."),
    ],
)
def test_unknown_suffix_needs_format_option(tmp_path: Path, name: str, hint: str) -> None:
    with pytest.raises(ToolFailed) as failed:
        describe_file(tmp_path / name, TABLE, None)
    assert hint.format(path=tmp_path / name) in str(failed.value)
    assert describe_file(tmp_path / name, TABLE, "csv").file_format == "csv"


def test_misplaced_or_unknown_files_are_not_tables(tmp_path: Path) -> None:
    names = ["a.json", "shop/deeper/b.json", "shop/c.txt", "shop/d.json"]
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    files, others = scan_export_directory(tmp_path, Selection())
    assert [(str(file.table), file.info) for file in files] == [("shop.d", None)]
    assert others == sorted(tmp_path / name for name in names[:3])


def test_info_size_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_files, "MAX_INFO_BYTES", 10)
    (tmp_path / "orders.info").write_text("{}".ljust(11))
    with pytest.raises(UnfitArchive, match="is larger than 10 bytes"):
        describe_file(tmp_path / "orders.csv", TABLE, None)
