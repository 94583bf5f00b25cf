"""The rules of docs/undo.md for one row: conflicts come from the log, and no write is reverted twice."""

import cProfile
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.history.rules.undo_rules import FieldConflict, HistoryBuilder, Reverted, undo_row
from rewinddb.model import field_changes
from rewinddb.model.field_changes import MISSING
from rewinddb.model.values import datum as d
from tests.history.rules.kit import FLAT_ROWS, FREE, ITEMS, OPTIONS, ROWS, RowLog, log_of, positions, text
from tests.laws.data import data

# --- properties


@given(st.lists(FLAT_ROWS, min_size=2, max_size=7))
def test_a_field_is_reverted_only_if_no_later_write_changed_it(rows):
    log, expected, conflicts = RowLog(*rows), dict(rows[-1]), []
    for field in "abc":
        before, after, *later = (text(row.get(field)) for row in rows)
        if before != after and all(value == after for value in later):
            expected[field] = rows[0].get(field)
        elif before != after and later[-1] != before:
            conflicts.append(field)
    assert log.undo(1) == conflicts
    assert text(log.row) == text({field: value for field, value in expected.items() if value is not None})


@pytest.mark.slow
@given(ROWS, st.data())
def test_a_repeated_undo_changes_nothing(rows, draws):
    """Whatever other undos came before, and also if it then covers its own first run, as `--by` does."""
    log = RowLog(*rows)
    for _ in range(3):
        targets, options = draws.draw(positions(log)), draws.draw(OPTIONS)
        known = len(log.versions)
        log.undo(*targets, **options)
        for own in ((), range(known, len(log.versions))):
            assert log.plan(*targets, *own, **options).row == text(log.row)


@given(ROWS, st.data())
def test_undoing_an_undo_restores_the_row_and_makes_the_undo_possible_again(rows, draws):
    log = RowLog(*rows)
    targets, options = draws.draw(positions(log)), draws.draw(OPTIONS)
    conflicts = log.undo(*targets, **options)
    if len(log.versions) > len(rows):
        undone = text(log.row)
        assert log.undo(len(rows)) == [] and text(log.row) == text(rows[-1])
        assert set(log.undo(*targets, **options)) == set(conflicts) and text(log.row) == undone


@pytest.mark.slow
@given(ROWS)
def test_writes_can_be_undone_one_by_one_newest_first(rows):
    log = RowLog(*rows)
    for position in reversed(range(1, len(rows))):
        assert log.undo(position) == [] and text(log.row) == text(rows[position - 1])


@given(ROWS)
def test_the_short_path_for_an_untouched_row_equals_the_general_one(rows):
    before, after = rows[:2]
    assert RowLog(before, after).plan(1)[:2] == RowLog(before, after, after).plan(1)[:2] == (text(before), [])


MAYBE = st.one_of(st.none(), st.dictionaries(st.sampled_from("abc"), data, max_size=3))


def leaves(value: Any) -> set[bytes]:
    if value.__class__ is list or (value.__class__ is dict and d.PTYPE_KEY not in value):
        items = value if value.__class__ is list else value.values()
        return {leaf for item in items for leaf in leaves(item)}
    return {d.dumps(value)}


@pytest.mark.slow
@given(MAYBE, MAYBE, MAYBE, st.sampled_from([(), ("a",), ("*",)]))
def test_every_value_is_an_old_or_a_current_one(before, after, now, overwrite):
    log = RowLog(before, after, now)
    assert not log.undo(1, overwrite=overwrite) or overwrite != ("*",)
    assert leaves(log.row or {}) <= leaves(before or {}) | leaves(now or {})


# --- examples

CASES = {
    "a field": ({"price": 9, "n": 1}, {"price": 0, "n": 1}, {"price": 0, "n": 2}, {"price": 9, "n": 2}, []),
    "changed again": ({"price": 9}, {"price": 0}, {"price": 7}, {"price": 7}, ["price"]),
    "put right by hand": ({"price": 9}, {"price": 0}, {"price": 9}, {"price": 9}, []),
    "a counter that went on": ({"n": 5}, {"n": 0}, {"n": 1}, {"n": 1}, ["n"]),
    "a field that the query made": ({}, {"x": 1}, {"x": 1, "y": 2}, {"y": 2}, []),
    "a field that it removed": ({"x": 1}, {}, {"y": 2}, {"x": 1, "y": 2}, []),
    "inside an object": ({"a": {"b": 1}}, {"a": {"b": 2}}, {"a": {"b": 2, "c": 3}}, {"a": {"b": 1, "c": 3}}, []),
    "an object that it made": ({}, {"a": {"b": 1}}, {"a": {"b": 1, "c": 2}}, {"a": {"c": 2}}, []),
    "an object that is empty since": ({}, {"a": {"b": 1, "c": 2}}, {"a": {"b": 1}}, {}, []),
    "an object that it removed": ({"a": {"b": 1}}, {}, {"a": {"c": 2}}, {"a": {"c": 2}}, ["a"]),
    "an object that is gone since": ({"a": {"b": 1}}, {"a": {"b": 2}}, {}, {}, ["a"]),
    "a conflict inside": ({"a": {"b": 1}}, {"a": {"b": 2}}, {"a": {"b": 3}}, {"a": {"b": 3}}, ["a.b"]),
    "replaced": ({"a": 1, "b": 2}, {"c": 3}, {"c": 3, "d": 4}, {"a": 1, "b": 2, "d": 4}, []),
    "inserted": (None, {"a": 1}, {"a": 1}, None, []),
    "inserted, then changed": (None, {"a": 1}, {"a": 2}, {"a": 2}, [""]),
    "deleted": ({"a": 1}, None, None, {"a": 1}, []),
    "deleted, then recreated": ({"a": 1}, None, {"a": 2}, {"a": 2}, [""]),
    "changed, then deleted": ({"a": 1}, {"a": 2}, None, None, [""]),
    "appended later": ({"t": ["a"]}, {"t": ["b"]}, {"t": ["b", "c"]}, {"t": ["a", "c"]}, []),
    "put in front later": ({"t": ["a"]}, {"t": ["b"]}, {"t": ["c", "b"]}, {"t": ["c", "a"]}, []),
    "emptied, then appended": ({"t": ["a", "b"]}, {"t": []}, {"t": ["c"]}, {"t": ["a", "b", "c"]}, []),
    "removed, then inserted there": ({"t": [1, 2, 3]}, {"t": [1, 3]}, {"t": [1, 4, 3]}, {"t": [1, 4, 3]}, ["t"]),
    "appended by the query": ({"t": [1]}, {"t": [1, 2]}, {"t": [1, 2, 3]}, {"t": [1, 3]}, []),
    "the same item": ({"t": [1]}, {"t": [2]}, {"t": [3]}, {"t": [3]}, ["t"]),
    "objects in an array": (
        {"i": ITEMS},
        {"i": FREE},
        {"i": [{**FREE[0], "q": 4}, FREE[1]]},
        {"i": [{**ITEMS[0], "q": 4}, ITEMS[1]]},
        [],
    ),
    "one of them changed again": (
        {"i": ITEMS},
        {"i": FREE},
        {"i": [{**FREE[0], "p": 4}, FREE[1]]},
        {"i": [{**FREE[0], "p": 4}, ITEMS[1]]},
        ["i.0.p"],
    ),
    "objects that changed places": ({"i": ITEMS}, {"i": FREE}, {"i": FREE[::-1]}, {"i": FREE[::-1]}, ["i"]),
    "an item put back manually": ({"t": [1, 2]}, {"t": [1]}, {"t": [1, 2, 3]}, {"t": [1, 2, 3]}, []),
    "an item put back elsewhere": ({"t": [1, 2]}, {"t": [1]}, {"t": [2, 1]}, {"t": [2, 1]}, ["t"]),
    "one of two items put back": ({"t": [1, 2, 3]}, {"t": [1]}, {"t": [1, 3]}, {"t": [1, 3]}, ["t"]),
    "an added item removed manually": ({"t": [1]}, {"t": [1, 2]}, {"t": [1, 3]}, {"t": [1, 3]}, []),
    "duplicates": ({"t": [1, 2, 1]}, {"t": [1]}, {"t": [3, 1]}, {"t": [3, 1]}, ["t"]),
    "true is not 1": ({"a": True}, {"a": 1}, {"a": 1}, {"a": True}, []),
    "times are whole": (
        {"t": {"$reql_type$": "TIME", "epoch_time": 1, "timezone": "+00:00"}},
        {"t": {"$reql_type$": "TIME", "epoch_time": 2, "timezone": "+00:00"}},
        {"t": {"$reql_type$": "TIME", "epoch_time": 2, "timezone": "+01:00"}},
        {"t": {"$reql_type$": "TIME", "epoch_time": 2, "timezone": "+01:00"}},
        ["t"],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_one_write_and_one_later_write(name):
    before, after, now, expected, fields = CASES[name]
    log = RowLog(before, after, now)
    assert log.undo(1) == fields
    assert text(log.row) == text(expected)


@pytest.mark.parametrize(
    ("versions", "field"),
    [
        ([{"a": True}, {"a": False}, {"a": True}, {"a": False}], "a"),
        ([{"a": 1}, None, {"a": 2}, None], ""),
        ([None, {"a": 1}, None, {"a": 1}], ""),
        ([None, {"a": 1}, {"a": 2}, {"a": 1}], ""),
        ([{"a": 1}, {"a": 2}, None, {"a": 2}], ""),
        ([{"a": {"b": 1}}, {"a": {"b": 2}}, {}, {"a": {"b": 2}}], "a"),
        ([{"t": [1, 2]}, {"t": [1]}, {"t": [1, 2]}, {"t": [1]}], "t"),
        ([{"t": [1, 2]}, {"t": [1]}, {"t": [1, 2, 3]}, {"t": [1, 3]}], "t"),
        ([{"i": ITEMS}, {"i": FREE}, {"i": FREE[::-1]}, {"i": FREE}], "i"),
    ],
)
def test_later_writes_that_end_at_the_value_of_the_query_are_a_conflict(versions, field):
    log = RowLog(*versions)
    assert log.undo(1) == [field] and log.row == versions[-1]


def test_an_unrelated_item_that_came_and_went_does_not_prevent_a_merge():
    log = log_of("t", [1, 2], [1], [3, 1], [1])
    assert log.undo(1) == [] and log.row == {"t": [1, 2]}


@pytest.mark.parametrize("overwrite", ["owner", "owner.name.first"])
def test_created_object_stays_whole_if_a_field_conflicts(overwrite):
    ann, tom = ({"team": 1, "name": {"first": first, "last": "Lee"}} for first in ("Ann", "Tom"))
    log = RowLog({"assignee": "Ann Lee"}, {"owner": ann}, {"owner": tom})
    for _ in range(2):
        assert (log.undo(1), log.row) == (["owner.name.first"], {"assignee": "Ann Lee", "owner": tom})
    assert (log.undo(1, overwrite=[overwrite]), log.row) == ([], {"assignee": "Ann Lee"})


def test_overwrite_names_a_field_or_its_parent():
    rows = [{"a": {"b": value, "c": value}, "e": value} for value in (1, 2, 3)]
    assert RowLog(*rows).plan(1, overwrite=["a.b"]).row == text({"a": {"b": 1, "c": 3}, "e": 3})
    assert RowLog(*rows).plan(1, overwrite=["a"]).row == text({"a": {"b": 1, "c": 1}, "e": 3})
    deleted = RowLog(*rows[:2], None)
    assert deleted.plan(1, overwrite=["a"])[:2] == (None, [FieldConflict((), *rows[:2], MISSING)])
    assert deleted.plan(1, overwrite=["*"])[:2] == (text(rows[0]), [])


def test_older_writes_are_not_reverted_in_a_recreated_row():
    log = RowLog({"price": 9}, {"price": 0}, {"n": 1, "price": 0}, None, {"price": 0})
    assert log.undo(1, 3) == [""] and log.row == {"price": 0}


def test_a_conflict_shows_the_value_before_the_oldest_write():
    assert log_of("a", 1, 2, 3, 4, 5).plan(1, 3).conflicts == [FieldConflict(("a",), 1, 4, 5)]
    assert log_of("a", 1, 2, 3, 4, 1).plan(1, 3).conflicts == []


@pytest.mark.parametrize(
    ("values", "expected", "conflicts"),
    [
        ((10, 11, 10), 9, []),
        ((10, 11, 10, 11), 10, []),
        ((0.1, 0.2, 0.3), 0.2, []),
        ((1, 1.5, 2.5), 2, []),
        ((10, 11, "n/a", 7), 7, ["n"]),
        ((False, True, 5), 5, ["n"]),
        ((1e308, -1e308, 1.5e308), 1.5e308, ["n"]),
    ],
)
def test_delta_subtracts_the_difference_once(values, expected, conflicts):
    log = log_of("n", *values)
    for _ in range(2):
        assert log.undo(1, delta=["n"]) == conflicts and text(log.row) == text({"n": expected})


def test_delta_is_not_applied_again_after_further_writes_or_an_ordinary_undo():
    for options in ({"delta": ["n"]}, {}):
        log = log_of("n", 10, 11)
        log.undo(1, **options)
        log.write({"n": 7})
        assert log.undo(1, delta=["n"]) == [] and log.row == {"n": 7}


def test_delta_reverts_what_an_earlier_undo_left_as_a_conflict():
    log = RowLog({"n": 10, "a": 1}, {"n": 15, "a": 2}, {"n": 14, "a": 2})
    assert log.undo(1) == ["n"]
    assert log.undo(1, delta=["n"]) == [] and log.row == {"n": 9, "a": 1}


def test_a_write_after_the_undo_is_a_conflict_for_a_repeated_one():
    log = log_of("a", 1, 2)
    log.undo(1)
    log.write({"a": 2})
    assert log.undo(1) == ["a"] and log.row == {"a": 2}


def test_an_undo_of_an_older_write_is_a_later_write():
    log = log_of("a", 1, 2, 3)
    log.undo(1, overwrite=["a"])
    assert log.undo(2) == ["a"] and log.row == {"a": 1}


def test_overwrite_of_more_queries_does_not_reapply_a_reverted_value():
    log = log_of("a", 1, 2, 3)
    log.undo(1, overwrite=["a"])
    assert log.undo(1, 2, overwrite=["a"]) == [] and log.row == {"a": 1}


def test_repeated_overwrite_of_a_row_does_not_reapply_a_reverted_field():
    log = RowLog({"a": 1, "b": 1}, {"a": 2, "b": 2}, None)
    log.undo(1, overwrite="*")
    log.write({"a": 1, "b": 3})
    assert log.undo(1, overwrite="*") == [] and log.row == {"a": 1, "b": 1}


def test_overwritten_object_can_be_overwritten_again_after_an_undo_of_the_undo():
    log = log_of("a", {"x": 1}, None, {"x": 2})
    log.undo(1, overwrite=["a"])
    log.write({"a": {"x": 1}, "b": 1})
    assert log.undo(3) == [] and log.row == {"a": {"x": 2}, "b": 1}
    assert log.undo(1, overwrite=["a"]) == [] and log.row == {"a": {"x": 1}, "b": 1}


def test_delta_reverts_a_counter_that_an_undo_of_an_undo_left_alone():
    log = RowLog({"a": 1, "n": 10}, {"a": 2, "n": 11})
    log.undo(1)
    log.write({"a": 1, "n": 11})
    assert log.plan(2).counters == ["n"] and log.undo(2) == []
    assert log.undo(2, delta=["n"]) == [] and log.row == {"a": 2, "n": 12}


@pytest.mark.slow
def test_the_cost_of_a_repeated_undo_grows_with_the_number_of_writes():
    def calls(writes):
        log, targets = log_of("n", *range(2 * writes + 1)), range(1, 2 * writes, 2)
        log.undo(*targets, delta=["n"])
        assert log.row == {"n": writes}
        with cProfile.Profile() as profile:
            log.undo(*targets, delta=["n"])
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(400) < 5 * calls(100)


def test_too_many_changed_fields_or_items_make_their_parent_a_conflict(monkeypatch):
    monkeypatch.setattr(field_changes, "MAX_PATHS", 3)
    monkeypatch.setattr(field_changes, "MAX_ITEMS", 3)
    assert log_of("a", {"b": 1}, {"b": 2}, *({"b": 2, str(at): 0} for at in range(5))).undo(1) == ["a"]
    assert log_of("t", [1, 2], [1], *([at, 1] for at in range(3, 9))).undo(1) == ["t"]


@pytest.mark.parametrize("created", [{}, {"x": 1}])
def test_repeated_overwrite_keeps_an_object_that_the_first_undo_restored(created):
    log = RowLog({"a": {"x": 1}}, {"a": {"y": created}}, {"a": {"y": {"y": 2}}}, {})
    for _ in range(2):
        assert log.undo(1, 3, overwrite=["a"]) == [] and log.row == {"a": {"x": 1, "y": {"y": 2}}}


@pytest.mark.parametrize("values", [({}, {"x": 1}, {"y": 1}, None), (MISSING, {}, {"y": 1}, MISSING)])
def test_undo_that_changed_nothing_of_an_older_write_is_no_conflict_for_a_newer_one(values):
    log = RowLog(*({} if value is MISSING else {"a": value} for value in values))
    assert log.undo(1, 3) == log.undo(2) == [] and log.row == {"a": values[1]}


@pytest.mark.parametrize("discarded_from, conflicts", [(2, []), (1, [""])])
def test_restore_that_discards_a_write_and_its_undo_does_not_save_an_inserted_row(discarded_from, conflicts):
    builder = HistoryBuilder(None, reverted := [Reverted(2, 2)])
    builder.add(text({"n": 0}), 1, is_target=True)
    builder.add(text({"n": 1}), 2, is_target=False)
    builder.add(text({"n": 0}), 3, is_target=False, reverts=reverted)
    builder.history.replace(text({"n": 0}), 4, discarded_from)
    assert [conflict.field for conflict in undo_row(builder.history).conflicts] == conflicts
