"""`log show` and `log verify` on an intact, damaged or live log."""

import json

import pytest

from rewinddb.model.errors import Corrupt
from rewinddb.model.log.effect import Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.wal import show
from rewinddb.wal.files import OsFiles
from rewinddb.wal.inspection import describe, scan, verify
from rewinddb.wal.reader import open_log
from rewinddb.wal.record import Kind as RecordKind
from rewinddb.wal.record import Record, StopReason
from rewinddb.wal.synced_end import NAME as SYNCED_NAME
from rewinddb.wal.writer import LogWriter

TIME_MS = 1_700_000_000_123


def batch(*effects):
    return encode(list(effects), TIME_MS)


ROW = b'{"id":"a","n":1}'
BATCHES = [
    b"",
    batch((Kind.CREATE_DATABASE, "db-uuid", "shop"), (Kind.CREATE_TABLE, 1, "t-uuid", "db-uuid", "orders", "id", {})),
    batch((Kind.PUT_ROW, 1, primary_key_bytes("a"), ROW), (Kind.DELETE_ROW, 1, primary_key_bytes([1, "b"]))),
    batch((Kind.ALTER_TABLE, 1, {"name": "sales"})),
    batch((Kind.PUT_ROW, 1, primary_key_bytes(7), ROW), (Kind.PUT_ROW, 9, b"Sx", ROW)),
    batch((Kind.PUT_SYSTEM, "users", "bob", {"password": "secret"})),
]


@pytest.fixture
def directory(tmp_path):
    directory = tmp_path / "log"
    writer = LogWriter(open_log(directory), segment_bytes=400)
    writer.append([Record(RecordKind.ENTRY, 1, 1, b"void")])
    writer.append([Record(RecordKind.TRUNCATE, 0, 0)])
    writer.append([Record(RecordKind.ENTRY, 2, index, payload) for index, payload in enumerate(BATCHES, 1)])
    writer.append([Record(RecordKind.CONF_ENTRY_V2, 2, len(BATCHES) + 1, b"\x90")])
    writer.append([Record(RecordKind.HARD_STATE, 2, 3, bytes(8))])
    writer.start()
    writer.close()
    return directory


def test_one_dict_per_effect_with_historical_names(directory):
    rows = list(describe(directory))
    assert [(line["index"], line["kind"], line["table"], line["key"], line["bytes"]) for line in rows] == [
        (1, "leader", None, None, 0),
        (2, "create_database", None, None, 0),
        (2, "create_table", "shop.orders", None, 0),
        (3, "put_row", "shop.orders", "a", len(ROW)),
        (3, "delete_row", "shop.orders", [1, "b"], 0),
        (4, "alter_table", "shop.sales", None, 0),
        (5, "put_row", "shop.sales", 7, len(ROW)),
        (5, "put_row", 9, "0x5378", len(ROW)),
        (6, "put_system", None, "bob", 0),
        (7, "membership", None, None, 1),
    ]
    assert rows[1]["detail"] == {"fields": ["db-uuid", "shop"]}
    assert {line["time"] for line in rows} == {None, "2023-11-14T22:13:20.123+00:00"}
    assert {line["raft_term"] for line in rows} == {2}
    assert "secret" not in json.dumps(rows)


def test_partial_listing_resolves_earlier_names(directory):
    assert [(line["index"], line["table"]) for line in describe(directory, from_index=5, limit=1)] == [
        (5, "shop.sales")
    ]
    assert len(list(describe(directory, limit=4))) == 4


def test_a_log_that_is_read_in_many_chunks_is_shown_whole(directory, monkeypatch):
    whole = list(describe(directory))
    monkeypatch.setattr("rewinddb.wal.reader._BATCH_BYTES", 1)
    assert list(describe(directory)) == whole
    assert list(describe(directory, limit=0)) == []


def test_show_prints_a_line_per_effect_or_one_json_document(directory):
    lines = list(show.show(directory, as_json=False))
    assert len(lines) == 11
    assert lines[4].split()[:4] == ["3", "2", "2023-11-14T22:13:20.123+00:00", "put_row"]
    assert lines[4].endswith('shop.orders "a"')
    document = json.loads("\n".join(show.show(directory, as_json=True)))
    assert document == list(describe(directory))
    assert json.loads("\n".join(show.show(directory, as_json=True, from_index=100))) == []


def log_of(directory, *payloads):
    """A log with one entry per payload. None starts a new segment."""
    writer, index = LogWriter(open_log(directory)), 0
    writer.start()
    for payload in payloads:
        if payload is None:
            writer.roll()
        else:
            index += 1
            writer.append([Record(RecordKind.ENTRY, 1, index, payload)])
    writer.close()
    return directory


def test_names_are_historical_and_unescaped(tmp_path):
    directory = log_of(
        tmp_path / "läden",
        batch(
            (Kind.CREATE_DATABASE, "db-1", "shop"),
            (Kind.CREATE_DATABASE, "db-2", "склад"),
            (Kind.CREATE_TABLE, 1, "t-1", "db-1", "orders", "id", {}),
            (Kind.CREATE_TABLE, 2, "t-2", "db-0", "old", "id", {}),
        ),
        batch((Kind.RENAME_DATABASE, "db-1", "läden"), (Kind.PUT_ROW, 1, primary_key_bytes("é"), ROW)),
        batch((Kind.ALTER_TABLE, 1, {"database": "db-2"}), (Kind.DELETE_ROW, 1, primary_key_bytes("é"))),
        batch((Kind.ALTER_TABLE, 7, {"name": "unknown"}), (Kind.CREATE_INDEX, 1, 3, "größe", {"multi": True})),
        batch((Kind.PUT_SYSTEM, "users", "zoë", {"password": "secret"}), (Kind.DELETE_SYSTEM, "users", "zoë")),
        batch((Kind.DROP_TABLE, 1), (Kind.DROP_DATABASE, "db-2")),
    )
    lines = [line.split(maxsplit=5) for line in show.show(directory, as_json=False)]
    assert [(line[3], line[4], *line[5:]) for line in lines[1:]] == [
        ("create_database", "0", '{"fields": ["db-1", "shop"]}'),
        ("create_database", "0", '{"fields": ["db-2", "склад"]}'),
        ("create_table", "0", 'shop.orders {"fields": [1, "t-1", "db-1", "orders", "id", {}]}'),
        ("create_table", "0", 'db-0.old {"fields": [2, "t-2", "db-0", "old", "id", {}]}'),
        ("rename_database", "0", '{"fields": ["db-1", "läden"]}'),
        ("put_row", "16", 'läden.orders "é"'),
        ("alter_table", "0", 'склад.orders {"fields": [1, {"database": "db-2"}]}'),
        ("delete_row", "0", 'склад.orders "é"'),
        ("alter_table", "0", '7 {"fields": [7, {"name": "unknown"}]}'),
        ("create_index", "0", 'склад.orders {"fields": [1, 3, "größe", {"multi": true}]}'),
        ("put_system", "0", '{"collection": "users"} "zoë"'),
        ("delete_system", "0", '{"collection": "users"} "zoë"'),
        ("drop_table", "0", 'склад.orders {"fields": [1]}'),
        ("drop_database", "0", '{"fields": ["db-2"]}'),
    ]
    assert '"läden.orders", "key": "é"' in "".join(show.show(directory, as_json=True))
    assert str(directory) in show.verify(directory, as_json=True)[1]


def test_verify_reports_each_segment(tmp_path):
    directory = log_of(tmp_path, b"", b"", None, b"")
    report = verify(directory)
    assert [(each["first_index"], each["last_index"], each["records"]) for each in report["segments"]] == [
        (1, 2, 3),
        (3, 3, 2),
    ]
    first, second = report["segments"]
    assert show.verify(directory, as_json=False)[1].splitlines() == [
        f"{first['file']}: 3 records, {first['bytes']} bytes",
        f"{second['file']}: 2 records, {second['bytes']} bytes",
        f"2 segments, entries 1 to 3, 5 records, {first['bytes'] + second['bytes']} bytes",
        "The log is intact.",
    ]


def test_verify_names_a_file_that_cannot_be_read_and_counts_the_others(tmp_path):
    directory = log_of(tmp_path, b"", None, b"")
    path = max(directory.glob("*.wal"))
    path.unlink()
    path.mkdir()
    is_whole, text = show.verify(directory, as_json=False)
    assert not is_whole
    assert f"DAMAGED: {path.name}: " in text
    assert f"{min(directory.glob('*.wal')).name}: 2 records" in text


class Moved(OsFiles):
    """A file system on which some files disappear before they are opened."""

    def __init__(self, gone, error=FileNotFoundError):
        self.gone = gone
        self.error = error

    def open(self, path, *, writable, create=False):
        assert not writable, "a reader may lack write permission"
        if path.suffix == ".wal" and self.gone:
            self.gone -= 1
            raise self.error(str(path))
        return super().open(path, writable=writable, create=create)


def test_scan_is_retried_after_concurrent_release(directory):
    for error in (FileNotFoundError, Corrupt):  # a concurrently recycled file looks damaged
        assert scan(directory, Moved(3, error)).log_state.last_index == 7
    with pytest.raises(FileNotFoundError):
        scan(directory, Moved(gone=1000))


def test_verify_accepts_intact_log(directory):
    report = verify(directory)
    assert (report["first_index"], report["last_index"], report["problems"]) == (1, 7, [])
    assert len(report["segments"]) > 1
    for figure in ("records", "bytes"):
        assert report[figure] == sum(segment[figure] for segment in report["segments"]) > 0
    is_whole, text = show.verify(directory, as_json=False)
    assert is_whole
    assert text.endswith("The log is intact.")
    assert json.loads(show.verify(directory, as_json=True)[1]) == report


def test_verify_names_damage_and_reading_refuses_it(directory):
    path = min(directory.glob("*.wal"))
    content = bytearray(path.read_bytes())
    content[60] ^= 1
    path.write_bytes(content)
    is_whole, text = show.verify(directory, as_json=False)
    assert not is_whole
    assert path.name in text
    assert "offset 0" in text
    assert text.endswith("The log is damaged.")
    report = verify(directory)
    assert (report["first_index"], report["last_index"]) == (None, None)
    assert [each["file"] for each in report["segments"]] == sorted(each.name for each in directory.glob("*.wal"))
    with pytest.raises(Corrupt):
        list(describe(directory))
    assert path.read_bytes() == content


def test_verify_names_the_damage_of_each_file(tmp_path):
    directory = log_of(tmp_path, b"one", None, b"two", None, b"")
    paths = sorted(directory.glob("*.wal"))[:2]
    for path in paths:
        path.write_bytes(b"?" + path.read_bytes()[1:])
    lines = show.verify(directory, as_json=False)[1].splitlines()
    assert lines[-4].startswith(f"DAMAGED: the log: The log is damaged: file {paths[0]}, offset 0")
    assert lines[-3:-1] == [f"DAMAGED: {path.name}, offset 0: {StopReason.DAMAGED.value}" for path in paths]


def test_keys_of_every_kind_are_shown(tmp_path):
    keys = [True, 1.5, "é", make_binary(b"\xff"), [1, [make_time(5)]]]
    directory = log_of(tmp_path, batch(*((Kind.DELETE_ROW, 1, primary_key_bytes(key)) for key in keys)))
    shown = [effect["key"] for effect in json.loads("".join(show.show(directory, as_json=True)))]
    assert shown == keys
    assert len(list(show.show(directory, as_json=False))) == 1 + len(keys)


def test_verify_detects_lost_tail(directory):
    path = max(directory.glob("*.wal"))
    with path.open("r+b") as file:
        file.truncate(verify(directory)["segments"][-1]["bytes"] - 3)
    is_whole, text = show.verify(directory, as_json=False)
    assert (is_whole, path.name in text, "were on disk" in text) == (False, True, True)


def test_verify_reports_torn_tail_without_repair(directory):
    (directory / SYNCED_NAME).unlink()
    path = max(directory.glob("*.wal"))
    content = path.read_bytes().rstrip(b"\0")[:-3]
    path.write_bytes(content)
    is_whole, text = show.verify(directory, as_json=False)
    assert is_whole
    assert f"({path.name}, offset" in text
    assert path.read_bytes() == content


def test_verify_reports_missing_files(directory, tmp_path):
    names = sorted(path.name for path in directory.glob("*.wal"))
    (directory / names[1]).unlink()
    is_whole, text = show.verify(directory, as_json=False)
    assert not is_whole
    assert "has no segment 00000002" in text
    is_whole, text = show.verify(tmp_path / "nothing", as_json=False)
    assert not is_whole


def test_an_open_log_can_be_shown_while_it_is_written(tmp_path):
    directory = tmp_path / "log"
    writer = LogWriter(open_log(directory), segment_bytes=3000)
    writer.start()
    for index in range(1, 40):
        writer.append([Record(RecordKind.ENTRY, 1, index, BATCHES[1])])
        if index % 10 == 0:
            rows = [line["index"] for line in describe(directory)]
            assert rows == sorted(rows)
            assert verify(directory)["problems"] == []
    writer.close()
    assert max(line["index"] for line in describe(directory)) == 39


@pytest.mark.parametrize("is_open", [False, True])
def test_verify_leaves_out_a_segment_that_is_recycled_meanwhile(directory, is_open):
    first, *rest = sorted(directory.glob("*.wal"))

    class Recycling(OsFiles):
        def open(self, path, **options):
            handle = super().open(path, **options) if is_open else None
            if path == first:
                first.rename(directory / "recycled").write_bytes(rest[-1].read_bytes())
            return handle or super().open(path, **options)

    report = verify(directory, Recycling())
    assert (report["problems"], report["last_index"]) == ([], 7)
    assert [segment["file"] for segment in report["segments"]] == [path.name for path in rest]
