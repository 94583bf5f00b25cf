"""An undo with a selection of fields changes only those, and leaves the rest to another undo."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.model.field_selection import FieldSelection
from tests.history.rules.kit import FLAT_ROWS, FREE, ITEMS, OPTIONS, ROWS, RowLog, positions, text

NAMES = st.sets(st.sampled_from(["a", "b", "a.x", "a.y", "a.0.p", "a.x.y"]), max_size=2)
SELECTIONS = st.builds(FieldSelection, NAMES, NAMES)
NESTED = st.recursive(st.sampled_from([None, 1, 2]), lambda inner: st.dictionaries(st.sampled_from("xy"), inner))
ALL_ROWS = st.one_of(ROWS, st.lists(st.dictionaries(st.sampled_from("ab"), NESTED), min_size=2, max_size=4))


def only(*names):
    return FieldSelection(only=names)


def ignore(*names):
    return FieldSelection(ignore=names)


@given(st.lists(FLAT_ROWS, min_size=2, max_size=7), st.sampled_from([only("a"), ignore("b", "c")]), st.data())
def test_selected_field_ends_as_in_a_whole_undo_and_others_stay(rows, fields, draws):
    whole, part = RowLog(*rows), RowLog(*rows)
    targets, options = draws.draw(positions(whole)), draws.draw(OPTIONS)
    conflicts = whole.undo(*targets, **options)
    assert part.undo(*targets, fields=fields, **options) == [name for name in conflicts if name == "a"]
    assert [part.row.get(name) for name in "abc"] == [whole.row.get("a"), rows[-1].get("b"), rows[-1].get("c")]


@pytest.mark.slow
@given(ALL_ROWS, st.lists(SELECTIONS, min_size=1, max_size=3))
@example([{"a": 2}, {"a": {"x": {"x": 1, "y": 2}, "y": 1}}], [only("a.x.y"), only("a.x")])
def test_another_undo_reverts_the_rest(rows, selections):
    log = RowLog(*rows[:2])
    for fields in selections:
        assert log.undo(1, fields=fields) == []
    for _ in range(2):
        assert log.undo(1) == [] and text(log.row) == text(rows[0])


@pytest.mark.slow
@given(ALL_ROWS, SELECTIONS, st.data())
def test_undo_can_be_repeated_and_undone(rows, fields, draws):
    log = RowLog(*rows)
    targets, options = draws.draw(positions(log)), draws.draw(OPTIONS)
    log.undo(*targets, fields=fields, **options)
    undone = text(log.row)
    assert log.plan(*targets, fields=fields, **options).row == undone
    if len(log.versions) > len(rows):
        assert log.undo(len(rows)) == [] and text(log.row) == text(rows[-1])
        assert log.plan(*targets, fields=fields, **options).row == undone


XY = {"a": {"x": 1, "y": 2}}
CASES = {
    "nested": (only("a.x"), [XY, {"a": {"x": 0, "y": 0}}], {"a": {"x": 1, "y": 0}}, []),
    "an exception": (FieldSelection(["a"], ["a.x"]), [XY, {"a": {}, "b": 1}], {"a": {"y": 2}, "b": 1}, []),
    "of a removed object": (only("a.x"), [XY, {}], {"a": {"x": 1}}, []),
    "of an object that became null": (only("a.x"), [XY, {"a": None}], {"a": {"x": 1}}, []),
    "of a new object": (only("a.x"), [{}, XY], {"a": {"y": 2}}, []),
    "of an item": (only("i.0.p"), [{"i": ITEMS}, {"i": FREE}], {"i": [ITEMS[0], FREE[1]]}, []),
    "a name with a dot": (only("a"), [{"a": 1, "a.x": 1}, {"a": 2, "a.x": 2}], {"a": 1, "a.x": 2}, []),
    "an insert stays": (only("a"), [None, XY], XY, []),
    "a delete stays": (only("a"), [XY, None], None, []),
    "deleted later": (only("a"), [{"a": 1}, {"a": 2}, None], None, [""]),
    "deleted later, other field": (only("b"), [{"a": 1}, {"a": 2}, None], None, []),
    "ignored in an insert": (ignore("t"), [None, {"t": 1}, {"t": 2}], None, []),
    "ignored in a new object of an insert": (ignore("a.x"), [None, {"b": 1}, {"a": {"x": 1}, "b": 1}], None, []),
    "not ignored in an insert": (ignore("t"), [None, {"a": 1}, {"a": 2}, {"a": 1, "t": 2}], {"a": 1, "t": 2}, [""]),
    "inserted again": (ignore("t"), [None, {"t": 1}, None, {"t": 2}], {"t": 2}, [""]),
    "a deleted row returns whole": (ignore("a"), [XY, None], XY, []),
    "a deleted row is back": (ignore("t"), [{"a": 1, "t": 1}, None, {"a": 1, "t": 2}], {"a": 1, "t": 2}, []),
    "another row is back": (ignore("t"), [{"a": 1, "t": 1}, None, {"a": 2, "t": 2}], {"a": 2, "t": 2}, [""]),
    "a removed object is back": (only("a.x"), [XY, {"a": None}, {"a": {"x": 1, "y": 0}}], {"a": {"x": 1, "y": 0}}, []),
}


@pytest.mark.parametrize("name", CASES)
def test_examples(name):
    fields, versions, expected, conflicts = CASES[name]
    log = RowLog(*versions)
    assert log.undo(1, fields=fields) == conflicts
    assert log.row == expected


def test_overwrite_stays_within_the_selection():
    versions = {"a": 1, "b": 1}, {"a": 2, "b": 2}, None, {"a": 3, "b": 3}
    assert RowLog(*versions).plan(1, overwrite="*", fields=only("a")).row == text({"a": 1, "b": 3})
    assert RowLog(*versions[:3]).undo(1, overwrite="*", fields=only("a")) == [""]


def test_ignored_field_keeps_its_value_in_a_row_that_a_targeted_write_inserted_again():
    log = RowLog({"a": 1, "t": 1}, {"a": 2, "t": 2}, None, {"a": 3, "t": 3})
    assert log.undo(1, 3, overwrite="*", fields=ignore("t")) == [] and log.row == {"a": 1, "t": 3}


OLD, HALF, BAD = {"a": 1, "b": 1}, {"a": 2, "b": 1}, {"a": 2, "b": 2}
OVERWRITES = {
    "an object that became null": (only("a.x"), [XY, {"a": {"x": 0, "y": 0}}, {"a": None}], [1]),
    "a deleted row": (ignore("b"), [OLD, BAD, None], [1]),
    "a row that was inserted again": (only("a"), [OLD, BAD, None, {"a": 3, "b": 3}], [1]),
    "a field of an older query": (only("a"), [OLD, HALF, None, HALF, BAD, None, BAD], [1, 4]),
    "a value that an ignored field displaced": (ignore("a.x"), [{"a": 2}, {}, XY], [1]),
    "a deleted row with another value": (ignore("b"), [OLD, None, BAD], [1]),
    "an object that was created again": (only("a"), [{"a": {}}, XY, {}, {"a": {"x": 1}}, XY], [1, 3]),
}


@pytest.mark.parametrize("name", OVERWRITES)
def test_another_overwrite_reverts_the_rest(name):
    fields, versions, targets = OVERWRITES[name]
    log = RowLog(*versions)
    log.undo(*targets, overwrite="*", fields=fields)
    for _ in range(2):
        assert log.undo(*targets, overwrite="*") == [] and log.row == versions[0]


@pytest.mark.slow
@given(st.lists(FLAT_ROWS, min_size=2, max_size=2), st.lists(st.none() | FLAT_ROWS, max_size=3), SELECTIONS)
def test_overwrite_in_two_steps_gives_each_changed_field_its_old_value(rows, later, fields):
    log = RowLog(*rows, *later)
    log.undo(1, overwrite="*", fields=fields)
    assert log.undo(1, overwrite="*") == []
    for name in "abc":
        before, after = (text(row.get(name)) for row in rows)
        assert before == after or text(log.row.get(name)) == before


@pytest.mark.parametrize("old", [{}, {"a": None}, {"a": "text"}])
@pytest.mark.parametrize("steps", [[(1,), (1, 2)], [(1, 2), (2,), (1,)]])
def test_old_value_returns_after_its_object_was_emptied_in_steps(old, steps):
    log = RowLog(old, {"a": {"x": 1}}, XY)
    assert log.undo(*steps[0], fields=only("a.x")) == [] and log.row == {"a": {"y": 2}}
    for targets in steps[1:]:
        assert log.undo(*targets) == []
    assert log.row == old


def test_conflict_shows_the_whole_old_value():
    [conflict] = RowLog(XY, {"a": {"x": 0, "y": 0}}, {"a": None}).plan(1, fields=only("a.x")).conflicts
    assert conflict.before == XY["a"]


def test_object_restored_in_steps_is_a_conflict_until_it_is_restored_in_one():
    log = RowLog(XY, {"a": {"x": 0, "y": 0}}, {"a": None})
    assert log.undo(2, fields=only("a.x")) == log.undo(2) == []
    assert log.undo(1) == ["a"]
    assert log.undo(4) == log.undo(3) == log.undo(2) == log.undo(1) == [] and log.row == XY


def test_steps_can_be_undone_and_replaced_by_a_single_undo():
    versions = {"b": 1, "c": 1}, {"a": {"x": 1}}, XY
    log = RowLog(*versions)
    for fields in (only("a"), ignore("c"), only("c")):
        log.undo(1, fields=fields)
    assert log.undo(5) == log.undo(4) == log.undo(3) == [] and log.row == XY
    assert log.undo(1) == [] and log.row == {"a": {"y": 2}, "b": 1, "c": 1}
