"""Diffs between two recovery targets, checked against a model."""

import random
import tracemalloc
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading import key_sorter, row_versions, row_writes, spill
from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.reading.target_scan import NotFoundAtTarget
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.history.queries.diff import (
    CHANGED,
    DELETED,
    INSERTED,
    DiffPage,
    DiffResult,
    changed_fields,
    compare,
)
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import as_json, diff_targets
from tests.backup.random_history import History, Model, random_history
from tests.backup.scripted_history import (
    HIDDEN,
    HIDE,
    RecordingPipe,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_packed,
    put_row,
    rename_table,
    row_of,
)
from tests.backup.vault_kit import OfflineVault


def difference(vault: Vault, first: int, second: int, *names: TableName) -> DiffResult:
    return compare(vault_history(vault), StopPoint(index=first), StopPoint(index=second), names)


def expected(before: Model, after: Model):
    """{(old name, new name): {key: change} or, for a table that is gone, how many rows it had}"""
    out = {}
    names = [
        {at: name for name, table in model.by_name().items() for at in [_id(model, table)]} for model in (before, after)
    ]
    for at in {*before.tables, *after.tables}:
        old, new = before.tables.get(at), after.tables.get(at)
        pair = (names[0].get(at), names[1].get(at))
        if new is None:
            out[pair] = len(old.rows)
            continue
        was = old.rows if old else {}
        changes = dict.fromkeys(new.rows.keys() - was.keys(), INSERTED)
        changes |= dict.fromkeys(was.keys() - new.rows.keys(), DELETED)
        changes |= {key: CHANGED for key in was.keys() & new.rows.keys() if was[key] != new.rows[key]}
        if changes or pair[0] != pair[1]:
            out[pair] = changes
    return out


def _id(model: Model, selected) -> int:
    return next(at for at, table in model.tables.items() if table is selected)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60, 64))
def test_diff_matches_model(tmp_path: Path, seed: int) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, seed, entries=300)
    oldest = min(image.log_index for image in list_contents(vault).images)
    for _ in range(12):
        first, second = sorted(history.rng.choices(range(oldest, history.last_index + 1), k=2))
        found = difference(vault, first, second)
        reported = {}
        for table in found.tables:
            pair = (table.before and tuple(table.before), table.after and tuple(table.after))
            reported[pair] = table.deleted if table.after is None else dict(table.keys)
            if table.after is not None:
                counts = [list(reported[pair].values()).count(change) for change in (INSERTED, DELETED, CHANGED)]
                assert [table.inserted, table.deleted, table.changed] == counts
        assert reported == expected(history.states[first], history.states[second])
    history.close()


def test_json_form_and_errors(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.image(vault)
    for number in range(3):
        history.write((PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d}' % number))
    history.ship(vault)
    shown = as_json(
        compare(vault_history(vault), StopPoint(index=3), StopPoint(index=5), (), DiffPage(limit=1)).report()
    )
    assert shown == {
        "from": {"log_index": 3, "time": "1970-01-01T00:00:03.000Z"},
        "to": {"log_index": 5, "time": "1970-01-01T00:00:05.000Z"},
        "tables": [
            {
                "before": "shop.orders",
                "after": "shop.orders",
                "inserted": 2,
                "deleted": 0,
                "changed": 0,
                "keys": [{"key": 1, "change": "inserted"}],
                "more_keys": 1,
            }
        ],
        "older_tables": 0,
    }
    assert difference(vault, 5, 5).tables == ()
    assert difference(vault, 3, 5, TableName("shop")).tables[0].inserted == 2
    with pytest.raises(NotFoundAtTarget, match=r"no table shop\.notes"):
        difference(vault, 3, 5, TableName("shop", "notes"))
    with pytest.raises(BadSetting, match="before the first"):
        difference(vault, 5, 4)
    history.close()


def test_page_includes_rows_and_changed_fields(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"), (int(Kind.CREATE_TABLE), 1, "t", "d", "orders", "id", {}))

    def put(number: int, text: bytes) -> tuple:
        return (PUT_ROW, 1, primary_key_bytes(number), text)

    history.write(put(1, b'{"a":{"b":1,"c":2},"id":1}'), put(2, b'{"id":2}'), put(3, b'{"id":3}'))
    history.image(vault)
    history.write(
        put(1, b'{"a":{"b":1,"c":3},"d":[1],"id":1}'), (DELETE_ROW, 1, primary_key_bytes(2)), put(4, b'{"id":4}')
    )
    history.ship(vault)
    page = DiffPage(skip=0, limit=2, rows=True)
    found = compare(vault_history(vault), StopPoint(index=2), StopPoint(index=3), (), page)
    [table] = as_json(found.report())["tables"]
    assert (table["inserted"], table["changed"], table["deleted"], table["more_keys"]) == (1, 1, 1, 1)
    first, second = table["keys"]
    assert first["fields"] == [["a", "c"], ["d"]]
    assert (first["old_val"]["a"], first["new_val"]["a"]) == ({"b": 1, "c": 2}, {"b": 1, "c": 3})
    assert second == {"key": 2, "change": DELETED, "old_val": {"id": 2}, "new_val": None}
    found = compare(vault_history(vault), StopPoint(index=2), StopPoint(index=3), (), DiffPage(skip=2, limit=2))
    [last] = as_json(found.report())["tables"][0]["keys"]
    assert last == {"key": 4, "change": INSERTED}
    history.close()


@pytest.mark.slow
def test_memory_is_independent_of_number_of_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", 100_000)
    monkeypatch.setattr(row_versions, "BATCH_WRITES", 200)
    monkeypatch.setattr(row_writes, "MAX_HASHES", 200)
    monkeypatch.setattr(key_sorter, "FRAME_BYTES", 10_000)
    monkeypatch.setattr(key_sorter, "MERGED_RUNS", 4)
    peaks = []
    for count in (2000, 20_000):
        past = ScriptedHistory(tmp_path)
        past.image(1)
        for first in range(0, count, 200):
            past.write(*(put_row(1, number) for number in range(first, first + 200)))
            past.ship((past.last_index, past.last_index))
        tracemalloc.start()
        try:
            [table] = compared(past, 1, past.last_index, most_keys=2, skip=count - 3)["tables"]
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
        assert (table["inserted"], table["more_keys"]) == (count, 1)
        assert [one["key"] for one in table["keys"]] == [count - 3, count - 2]
    assert peaks[1] < 2 * peaks[0]


def test_page_with_too_large_rows_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(past.write(put_row(1, 1), put_row(1, 2)))
    past.write(put_row(1, 1, 1), put_row(1, 2, 1), put_row(1, 1, 2))
    past.ship()
    monkeypatch.setattr(spill, "MAX_RESULT_BYTES", 2 * len(row_of(1)))
    [table] = compared(past, 2, 3, most_keys=1, rows=True)["tables"]
    assert [(one["old_val"]["v"], one["new_val"]["v"]) for one in table["keys"]] == [(0, 2)]
    with pytest.raises(BadSetting, match="the limit is"):
        compared(past, 2, 3, most_keys=2, rows=True)


def test_pages_of_several_new_tables_have_their_rows(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(make_table(3, "a"), make_table(4, "b"), put_row(3, 1), put_row(4, 2))
    past.ship()
    tables = compared(past, 1, 2, rows=True)["tables"]
    assert [[one["new_val"]["id"] for one in table["keys"]] for table in tables] == [[1], [2]]


def test_rows_restored_before_the_base_backup_count_as_inserted(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(past.write(HIDE, make_table(8, "0_copy", HIDDEN), put_row(8, 1), put_row(8, 2)))
    past.write(put_row(8, 3), rename_table(8, "copy"))
    past.ship()
    assert counts(compared(past, 2, 3)) == [(None, "shop.copy", 3, 0, 0)]


@pytest.mark.slow
def test_memory_is_independent_of_row_size(tmp_path: Path) -> None:
    past, count, size = ScriptedHistory(tmp_path), 100, 100_000
    past.image(1)

    def write_all(letter: bytes) -> int:
        for key in range(count):
            last = past.write((PUT_ROW, 1, primary_key_bytes(key), b'{"id":%d,"x":"%b"}' % (key, letter * size)))
            past.ship((last, last))
        return last

    first, second = write_all(b"a"), write_all(b"b")
    tracemalloc.start()
    try:
        [table] = compared(past, first, second)["tables"]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert table["changed"] == count
    assert peak < count * size / 2


def compared(past: ScriptedHistory, first: int, last: int, *names: str, **fields: object) -> dict:
    job = {"vault": past.access, "from": f"index:{first}", "to": f"index:{last}", "names": names, "now_ms": 0}
    return diff_targets({**job, **fields}, RecordingPipe())


def counts(found: dict) -> list[tuple]:
    return [tuple(table[name] for name in ("before", "after", INSERTED, DELETED, CHANGED)) for table in found["tables"]]


def test_names_match_at_either_target_and_sort_by_later_name(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(past.write((int(Kind.CREATE_DATABASE), "s", "stock"), make_table(3, "items", "s"), put_row(2, 1)))
    past.write(rename_table(1, "old", "s"), make_table(4, "orders"), put_row(4, 1), put_row(3, 1), drop_table(2))
    past.ship()
    gone, new = ("shop.notes", None, 0, 1, 0), (None, "shop.orders", 1, 0, 0)
    items, moved = ("stock.items", "stock.items", 1, 0, 0), ("shop.orders", "stock.old", 0, 0, 0)
    for names, tables in (
        ((), [gone, new, items, moved]),
        (("shop",), [gone, new, moved]),
        (("shop.orders",), [new, moved]),
        (("stock.old", "shop.notes"), [gone, moved]),
    ):
        assert counts(compared(past, 2, 3, *names)) == tables


def test_dropped_table_counts_rows_at_first_target(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(past.write(*(put_row(table_id, number) for table_id in (1, 2) for number in range(4 + table_id))))
    past.write(put_row(1, 0, 1), delete_row(1, 1), delete_row(1, 9), put_row(2, 8), (int(Kind.ALTER_TABLE), 1, {}))
    past.write(put_packed(1, 5, 6, 7))
    past.write()
    past.write(put_row(1, 10), delete_row(2, 0))
    past.write(drop_table(1))
    past.ship()
    assert counts(compared(past, 5, 7)) == [("shop.notes", "shop.notes", 0, 1, 0), ("shop.orders", None, 0, 7, 0)]


def test_rows_missing_from_restored_table_count_as_deleted(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(past.write(put_row(1, 1), put_row(1, 2), put_row(1, 3)))
    first = past.write(put_row(1, 4), delete_row(1, 3))
    past.write(drop_table(1))
    last = past.write((int(Kind.CREATE_TABLE), 8, "t1", "d", "orders", "id", {}), put_row(8, 1), put_row(8, 5))
    past.ship()
    [table] = compared(past, first, last)["tables"]
    assert [(one["key"], one["change"]) for one in table["keys"]] == [(2, DELETED), (4, DELETED), (5, INSERTED)]


def test_restore_in_progress_at_first_target(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(HIDE, make_table(8, "0_copy", HIDDEN))
    past.write(put_row(8, 1), put_row(8, 2), put_row(1, 1))
    past.write(delete_row(8, 2), put_row(8, 3), rename_table(8, "copy"))
    past.ship()
    assert counts(compared(past, 3, 4)) == [(None, "shop.copy", 2, 0, 0)]


def test_truncated_log_counts_older_changed_tables(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.write(*(make_table(table_id, f"t{table_id}") for table_id in (3, 4, 5)))
    past.write(put_row(1, 1), rename_table(2, "early"), HIDE, make_table(8, "0_copy", HIDDEN))
    for effect in (rename_table(3, "late"), drop_table(4), put_row(5, 1), put_row(3, 1), drop_table(8)):
        past.write(effect)
    own = {"vault": None, "log": past.own_log(3)}
    assert [compared(past, 3, last, **own)["older_tables"] for last in range(3, 9)] == [0, 1, 2, 3, 3, 3]
    assert compared(past, 0, 1, vault=None, log=past.own_log())["from"] == {"log_index": 0, "time": None}


def test_pages_list_each_key_once(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(*(put_row(1, number) for number in reversed(range(5))))
    past.ship()
    for skip, most, keys, more in (
        (0, None, [0, 1, 2, 3, 4], 0),
        (1, 3, [1, 2, 3], 1),
        (3, 3, [3, 4], 0),
        (9, 1, [], 0),
    ):
        [table] = compared(past, 1, 2, skip=skip, most_keys=most, rows=True)["tables"]
        assert (table["inserted"], table["more_keys"]) == (5, more)
        assert table["keys"] == [
            {"key": key, "change": INSERTED, "old_val": None, "new_val": {"id": key, "v": 0}} for key in keys
        ]
    assert compared(past, 1, 2)["tables"][0]["keys"] == [{"key": key, "change": INSERTED} for key in range(5)]


def test_only_nested_objects_are_compared_by_field() -> None:
    old = {"same": 1, "gone": 1, "less": 2, "more": 1, "flat": {"a": 1}, "deep": 1, "both": {"a": {"b": 1}, "c": 1}}
    new = {"new": 1, "same": 1, "less": 1, "more": 2, "flat": 1, "deep": {"a": 1}, "both": {"a": {"b": 2}, "c": 1}}
    paths = [("gone",), ("less",), ("more",), ("flat",), ("deep",), ("both", "a", "b"), ("new",)]
    assert list(changed_fields(old, new)) == paths


def test_boolean_differs_from_number() -> None:
    assert list(changed_fields({"a": 1, "b": [0], "c": 1}, {"a": True, "b": [False], "c": 1.0})) == [("a",), ("b",)]
