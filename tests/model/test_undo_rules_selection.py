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
