"""Selections in rows that the targets inserted, and the identity of array items."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import BadSetting
from rewinddb.model.field_selection import FieldSelection
from rewinddb.model.undo_rules import HistoryBuilder, WriteSelection
from rewinddb.model.undo_units import undo_units
from tests.model.test_undo_rules import FLAT_ROWS, RowLog, log_of, text

ONLY_A = FieldSelection(["a"])


@given(st.lists(st.none() | FLAT_ROWS, max_size=4), st.lists(FLAT_ROWS, min_size=1, max_size=4))
def test_field_returns_to_its_value_at_the_last_insertion(earlier, rows):
    log = RowLog(None, *earlier, None, *rows)
    targets = range(1, len(log.versions))
    for _ in range(2):
        assert log.undo(*targets, fields=ONLY_A) == []
        assert [log.row.get(name) for name in "abc"] == [rows[0].get("a"), rows[-1].get("b"), rows[-1].get("c")]
    assert log.undo(*targets) == [] and log.row is None


def test_value_may_not_divide_an_atomic_query():
    builders = [HistoryBuilder(text({"a": 5}), (), WriteSelection(("a",), b"0")) for _ in range(2)]
    for position, (builder, balance) in enumerate(zip(builders, (0, 10), strict=True), 1):
        builder.add(text({"a": balance}), position, True, unit="7")
    with pytest.raises(BadSetting, match="Query 7 is atomic"):
        undo_units([one.history for one in builders], (), (), (), lambda: None, fields=ONLY_A)


def undone_discount(item, later, others):
    """A query clears the discount of the first item, and a later write changes that position."""
    firsts = (item | {"off": 5}, item | {"off": 0}, item | {"off": 0} | later)
    log = log_of("items", *([first, *others] for first in firsts))
    return log.undo(1), log.row["items"][0]["off"]


@pytest.mark.parametrize("name", ["id", "sku", "name", "product", "product_id"])
@pytest.mark.parametrize("has_others", [False, True])
@pytest.mark.parametrize("names", [("desk", "pen", "ink"), (17, 18, 19)])
def test_value_does_not_land_on_a_replacement(name, has_others, names):
    item = {name: names[0], "qty": 1, "price": 90}
    others = [{name: names[2], "qty": 2, "price": 3}] * has_others
    assert undone_discount(item, {name: names[1]}, others) == (["items"], 0)
    assert undone_discount(item | {"unit": "pc"}, {name: names[1], "price": 2}, others) == (["items"], 0)


@pytest.mark.parametrize("identity", [{"id": 1}, {"sku": "a"}, {"name": "a"}, {"product": "a"}, {"product_id": 1}])
def test_item_with_another_quantity_gets_its_value(identity):
    assert undone_discount(identity | {"qty": 1, "price": 90}, {"qty": 2}, []) == ([], 5)


ORDINARY_EDITS = [
    {"qty": 2, "lineTotal": 180},
    {"status": "shipped"},
    {"status": "shipped", "is_paid": True, "updated_at": "2026-03-02", "tracking": "Z1"},
]
LINE = {"qty": 1, "lineTotal": 90, "status": "open", "is_paid": False, "updated_at": "2026-03-01", "tracking": None}


@pytest.mark.parametrize("name", ["name", "title", "product_id", "article"])
@pytest.mark.parametrize("names", [("desk", "pen", "ink"), (17, 18, 19)])
@pytest.mark.parametrize("has_others", [False, True])
def test_ordinary_edit_is_told_from_a_replacement(name, names, has_others):
    item, others = LINE | {name: names[0]}, [LINE | {name: names[2], "qty": 3}] * has_others
    for edit in ORDINARY_EDITS:
        assert undone_discount(item, edit, others) == ([], 5)
        assert undone_discount(item, edit | {name: names[1]}, others) == (["items"], 0)


@pytest.mark.parametrize("name", ["name", "email", "productId"])
def test_named_item_may_change_in_anything_but_a_reference(name):
    item = {name: "a", "shelf": "B4", "weeks": 1, "variant_id": 1}
    assert undone_discount(item, {"shelf": "C1", "weeks": 2}, []) == ([], 5)
    assert undone_discount(item, {"variant_id": 2}, []) == (["items"], 0)


def test_doubt_about_one_item_does_not_block_another():
    task, line = {"title": "a", "owner_id": 1}, {"title": "b", "price": 5, "qty": 1}
    handed_on = task | {"owner_id": 2}
    log = log_of("items", [task, line], [task, line | {"price": 0}], [handed_on, line | {"price": 0, "qty": 2}])
    assert log.undo(1) == [] and log.row["items"] == [handed_on, line | {"qty": 2}]


def test_item_that_was_replaced_and_added_again_is_a_conflict():
    desk, pen = {"product_id": 1, "qty": 1, "off": 0}, {"product_id": 2, "qty": 1, "off": 0}
    assert log_of("items", [desk | {"off": 5}], [desk], [pen], [desk]).undo(1) == ["items"]


@pytest.mark.parametrize(
    ("written", "only", "ignore", "kept"),
    [
        ({"owner_id": 2, "price": 0}, ["items.0.owner_id"], [], ["price"]),
        ({"owner_id": 2, "price": 0}, [], ["items.0.owner_id"], ["owner_id"]),
        ({"name": "pen", "price": 2}, ["items.0.price"], [], ["name", "price"]),
        ({"name": "pen", "price": 2}, [], ["items.0.price"], []),
    ],
)
def test_selection_divides_an_item_unless_that_would_mix_two(written, only, ignore, kept):
    item = {"name": "desk", "owner_id": 1, "price": 90, "qty": 1}
    log = log_of("items", [item], [item | written])
    assert log.undo(1, fields=FieldSelection(only, ignore)) == []
    assert log.row["items"] == [item | {name: written[name] for name in kept}]
