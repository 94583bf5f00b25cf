"""Selections in rows that the targets inserted, and the identity of array items."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.history.rules.undo_rules import MOVED_ITEM, HistoryBuilder, WriteSelection, undo_row
from rewinddb.history.rules.undo_units import undo_units
from rewinddb.model.errors import BadSetting
from rewinddb.model.field_selection import FieldSelection
from tests.history.rules.kit import FLAT_ROWS, RowLog, log_of, text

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
        builder.add(text({"a": balance}), position, is_target=True, unit="7")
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
        ({"name": "pen", "price": 2}, ["items.0.price"], [], ["name"]),
        ({"name": "pen", "price": 2}, [], ["items.0.price"], ["price"]),
    ],
)
def test_selection_divides_an_item(written, only, ignore, kept):
    item = {"name": "desk", "owner_id": 1, "price": 90, "qty": 1}
    log = log_of("items", [item], [item | written])
    assert log.undo(1, fields=FieldSelection(only, ignore)) == []
    assert log.row["items"] == [item | {name: written[name] for name in kept}]


UNKNOWN_NAMES = st.text("bfgjz", min_size=1, max_size=5)
NAMES = UNKNOWN_NAMES | st.sampled_from(["id", "sku", "name", "email", "user_id", "qty", "price"])
VALUES = st.sampled_from([None, 0, 1, 2, "a", "b", "c"])


def history_of(first, *versions, unit=""):
    """The first write to the array is targeted."""
    builder = HistoryBuilder(text({"items": first}))
    for position, items in enumerate(versions, 1):
        builder.add(text({"items": items}), position, is_target=position == 1, unit=unit if position == 1 else "")
    return builder.history


@pytest.mark.slow
@given(st.lists(NAMES, min_size=2, max_size=4, unique=True), st.sampled_from(["", "*"]), st.data())
def test_flags_are_obeyed_whatever_the_fields_are_called(names, overwrite, draws):
    item = st.fixed_dictionaries(dict.fromkeys(names, VALUES))
    edits = st.dictionaries(st.sampled_from(names), VALUES, max_size=2)
    versions = [draws.draw(st.lists(item, min_size=1, max_size=3))]
    for _ in range(draws.draw(st.integers(1, 3))):
        edited = [one | draws.draw(edits) for one in versions[-1]]
        versions.append(draws.draw(st.sampled_from([edited, edited[::-1], edited[1:], [draws.draw(item), *edited]])))
    at, name = draws.draw(st.integers(0, 1)), draws.draw(st.sampled_from(names))

    def value(items):
        return [one[name] for one in items[at : at + 1]]

    def undo(fields, versions):
        history = history_of(*versions)
        result = undo_row(history, overwrite, fields=fields)
        return json.loads(result.row)["items"], history.skip_reason(fields) == MOVED_ITEM

    ignored, selected = FieldSelection(ignore=[f"items.{at}.{name}"]), FieldSelection([f"items.{at}.{name}"])
    assert value(undo(ignored, versions)[0]) == value(versions[-1])
    before, after = versions[:2]
    for fields, base, source in (ignored, before, after), (selected, after, before):
        items, is_skipped = undo(fields, [before, after])
        if is_skipped:
            assert items == after and value(before) != value(after)
        else:
            assert value(items) == value(source)
            assert items == [one | {name: source[at][name]} if n == at else one for n, one in enumerate(base)]


@pytest.mark.slow
@given(st.lists(UNKNOWN_NAMES | st.just("user_id"), min_size=3, max_size=3, unique=True), st.sampled_from([int, str]))
def test_distinct_unchanged_field_identifies_several_items(names, key_type):
    def team(roles, visits):
        return [dict(zip(names, (key_type(n), roles[n], visits[n]), strict=True)) for n in range(3)]

    log = log_of("team", team("abb", "xxx"), team("ggg", "xxx"), team("ggg", "xyx"))
    assert log.undo(1) == [] and log.row["team"] == team("abb", "xyx")


def test_renumbered_position_does_not_identify_reordered_items():
    def books(isbns, prices):
        return [{"isbn": isbns[at], "price": prices[at], "position": at} for at in range(2)]

    log = log_of("books", books("AB", (10, 20)), books("AB", (0, 0)), books("BA", (0, 0)))
    assert log.undo(1) != [] and log.row["books"] == books("BA", (0, 0))


LAMP, SPOILED = {"sku": "LAMP", "qty": 1, "price": 10}, {"sku": "lamp", "qty": 1, "price": 12}


def test_identifier_that_a_flag_names_is_an_ordinary_field():
    log = log_of("items", [LAMP], [SPOILED])
    for _ in range(2):
        log.undo(1, fields=FieldSelection(["items.0.sku"]))
        assert log.row["items"] == [LAMP | {"price": 12}]


@pytest.mark.parametrize("fields", [FieldSelection(["items.0.price"]), FieldSelection(ignore=["items.0.price"])])
def test_skipped_row_keeps_its_atomic_query(fields):
    histories = [history_of([LAMP], [item], unit="7") for item in (SPOILED, LAMP | {"qty": 2, "price": 12})]
    results, kept = undo_units(histories, (), (), (), lambda: None, fields=fields)
    assert kept == {"7"} and [one.row for one in results] == [one.row for one in histories]


def test_conflict_in_an_array_with_an_ignored_position_spares_other_fields():
    builder = HistoryBuilder(text({"total": 49, "items": [{"qty": 1, "price": 23}]}))
    for position, price in enumerate((0, 77), 1):
        builder.add(text({"total": 0, "items": [{"qty": 9, "price": price}]}), position, is_target=position == 1)
    result = undo_row(builder.history, "", fields=FieldSelection(ignore=["items.0.qty"]))
    assert json.loads(result.row) == {"total": 49, "items": [{"qty": 9, "price": 77}]}
    assert result.conflicts
