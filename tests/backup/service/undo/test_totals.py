"""An undo's totals: everything is counted, and the samples are bounded."""

from rewinddb.backup.service.undo.totals import (
    INITIAL_FIELDS,
    MAX_CONFLICTS,
    MAX_CONFLICTS_PER_FIELD,
    MAX_FIELDS,
    MAX_RETURNED,
    MAX_VALUE_CHARS,
    OTHER_FIELDS,
    UndoTotals,
    conflict_row,
)
from rewinddb.model import datum as d
from rewinddb.model.field_changes import MISSING
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.undo_rules import FieldConflict

KEY = primary_key_bytes(1)


def row(**fields):
    return d.dumps(fields)


def test_preview_counts_all_values_and_lists_the_first():
    outcome = UndoTotals(INITIAL_FIELDS)
    for number in range(MAX_RETURNED):
        outcome.record_preview("shop.items", KEY, row(a=0, b=0), row(a=number + 1, b=1))
    told = outcome.as_plain()
    assert told["fields"] == {"a": MAX_RETURNED, "b": MAX_RETURNED}
    assert len(told["returned"]) == MAX_RETURNED
    assert told["returned"][-1] == {"table": "shop.items", "key": 1, "field": "b", "now": 0, "then": 1}


def test_excess_fields_are_counted_together():
    outcome = UndoTotals(INITIAL_FIELDS)
    for number in [*range(MAX_FIELDS + 5), 1]:
        outcome.record_preview("shop.items", KEY, row(**{f"f{number}": 0}), row(**{f"f{number}": 1}))
        outcome.record_conflict(conflict_row("shop.items", KEY, FieldConflict((f"f{number}",), 1, 2, 3)))
    for counts in (outcome.as_plain()["fields"], outcome.as_plain()["in_conflict"]):
        assert len(counts) == MAX_FIELDS + 1 and counts[OTHER_FIELDS] == 5 and (counts["f0"], counts["f1"]) == (1, 2)


def test_conflict_samples_cover_several_fields():
    outcome = UndoTotals(INITIAL_FIELDS)
    for field in "abcd":
        for number in range(MAX_CONFLICTS_PER_FIELD + 5):
            outcome.record_conflict(
                conflict_row("shop.items", KEY, FieldConflict((field,), number, MISSING, "x" * 500))
            )
    told = outcome.as_plain()
    assert told["in_conflict"] == dict.fromkeys("abcd", MAX_CONFLICTS_PER_FIELD + 5)
    listed = [conflict["field"] for conflict in told["conflicts"]]
    assert [listed.count(field) for field in "abcd"] == [
        MAX_CONFLICTS_PER_FIELD,
        MAX_CONFLICTS_PER_FIELD,
        MAX_CONFLICTS - 2 * MAX_CONFLICTS_PER_FIELD,
        0,
    ]
    first = told["conflicts"][0]
    assert (first["before"], "after" in first, first["now"]) == (0, False, f'"{"x" * (MAX_VALUE_CHARS - 1)}...')


def test_resumed_undo_continues_totals():
    before = UndoTotals(INITIAL_FIELDS)
    before.record_preview("shop.items", KEY, None, row(a=1))
    before.record_conflict(conflict_row("shop.items", KEY, FieldConflict(("a",), 1, 2, 3)))
    before.count_skipped("shop.gone", 4)
    before.counts["inserted"] += 2
    outcome = UndoTotals({**INITIAL_FIELDS, **before.as_plain()})
    assert outcome.as_plain() == before.as_plain() and outcome.rows == 6
    outcome.count_skipped("shop.gone", 1)
    assert (outcome.as_plain()["left_out"], outcome.rows) == ({"shop.gone": 5}, 7)
