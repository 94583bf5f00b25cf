"""The log scan up to a recovery target, and table selection."""

from itertools import combinations
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.target_scan import (
    MAX_SUGGESTED,
    NotFoundAtTarget,
    scan_to_target,
    select_tables,
    touching,
)
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.log.effect import Kind
from rewinddb.model.selection import parse_name
from tests.backup.scripted_history import (
    HIDDEN,
    HIDE,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_packed,
    put_row,
    second,
)


@pytest.fixture
def past(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ScriptedHistory:
    """Every two entries form a bucket."""
    monkeypatch.setattr("rewinddb.backup.recovery.reading.target_scan.BUCKET_ENTRIES", 2)
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(put_row(1, 1))
    past.write(make_table(3, "logs"))
    past.write(delete_row(2, 1))
    past.fill(7).write(put_packed(3, 1))
    past.write(drop_table(2))
    past.write(put_row(3, 2))
    past.fill(13).write(put_row(3, 3))
    past.ship((2, 3), (4, 4), (5, 7), (8, 8), (9, 14))
    return past


def test_scan_records_touched_buckets(past: ScriptedHistory) -> None:
    found = scan_to_target(past.source())
    assert found.touched == {1: {1, 2, 3, 5, 6}, 2: {2}, 3: {4, 5, 7}}
    assert (found.catalog_buckets, found.dropped) == ({1, 4}, {2})
    assert (found.state.log_index, found.state.raft_term, found.state.time_ms) == (14, 1, 14_000)


@pytest.mark.parametrize("last", [14, 10, 8, 4])
def test_narrowed_plan_keeps_only_touched_segments(past: ScriptedHistory, last: int) -> None:
    source = past.source(second(last))
    found = scan_to_target(source)
    for table_ids in (ids for count in range(4) for ids in combinations((1, 2, 3), count)):
        for with_catalog in (False, True):
            buckets = {bucket for table_id in table_ids for bucket in found.touched.get(table_id, ())}
            buckets |= found.catalog_buckets if with_catalog else set()
            segments = [range(step.first_index, min(step.last_index, last) + 1) for step in source.plan.replays]
            needed = [index for part in segments if any(at // 2 in buckets for at in part) for index in part]
            only = rows_of(table_ids, within=touching(source, found, table_ids, with_catalog))
            assert [entry[0] for entry in source.entries(only)] == needed
    assert list(touching(source, found, [])) == []


def test_names_select_each_table_once(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.write((int(Kind.CREATE_DATABASE), "s", "stock"), make_table(4, "orders", "s"), make_table(3, "items", "s"))
    past.image(past.write((int(Kind.CREATE_DATABASE), "e", "empty"), HIDE, make_table(5, "orders", HIDDEN)))
    found = scan_to_target(past.source())
    for names, table_ids in (
        ([], [1, 2, 3, 4]),
        (["stock"], [3, 4]),
        (["stock.orders", "shop.notes"], [2, 4]),
        (["shop.notes", "shop"], [1, 2]),
        (["empty"], []),
    ):
        assert [table.table_id for table in select_tables(found, list(map(parse_name, names)))] == table_ids


def test_unknown_name_suggests_existing_ones(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    names = [f"t{number:02}" for number in range(MAX_SUGGESTED + 1)]
    past.write(*((int(Kind.CREATE_DATABASE), name, name) for name in ("many", "some", "empty")), HIDE)
    past.write(*(make_table(at, name, "many") for at, name in enumerate(reversed(names), 10)))
    past.image(past.write(*(make_table(at, name, "some") for at, name in enumerate(names[:-1], 30))))
    found = scan_to_target(past.source())
    for name, hint in (
        ("shop.order", "Did you mean `shop.orders`?"),
        ("shopp.orders", "Did you mean `shop`?"),
        ("shop.xyz", "Existing tables: shop.notes, shop.orders."),
        ("xyz", "Existing databases: empty, many, shop, some."),
        ("empty.xyz", "There were no tables."),
        ("some.xyz", f"Existing tables: {', '.join(f'some.{name}' for name in names[:-1])}."),
        ("many.xyz", f"Existing tables: {', '.join(f'many.{name}' for name in names[:-1])}, ...."),
    ):
        with pytest.raises(NotFoundAtTarget) as caught:
            select_tables(found, [parse_name(name)])
        assert caught.value.hint == hint
