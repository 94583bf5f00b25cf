"""An undo's totals: everything is counted, and the samples are bounded."""

from rewinddb.history.rules.undo_rules import FieldConflict, RowHistory
from rewinddb.history.undo.request import UndoJob
from rewinddb.history.undo.totals import (
    MAX_CONFLICTS,
    MAX_CONFLICTS_PER_FIELD,
    MAX_FIELDS,
    MAX_RETURNED,
    OTHER_FIELDS,
    UndoTotals,
    conflict_sample,
)
from rewinddb.model.documents import to_datum
from rewinddb.model.field_changes import MISSING
from rewinddb.model.text.shortening import MAX_SAMPLE_CHARACTERS
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.documents import Timestamp

KEY = primary_key_bytes(1)


UNDO = UndoJob(id="u", name="undo", requested=Timestamp.at(0), requested_by="admin")


def fields_of(totals):
    return to_datum(totals.applied_to(UNDO))


def row(**fields):
    return d.dumps(fields)


def test_preview_counts_all_values_and_lists_the_first():
    totals = UndoTotals(UNDO)
    for number in range(MAX_RETURNED):
        totals.record_preview("shop.items", KEY, RowHistory([], row(a=0, b=0)), row(a=number + 1, b=1))
    fields = fields_of(totals)
    assert fields["fields"] == {"a": MAX_RETURNED, "b": MAX_RETURNED}
    assert len(fields["returned"]) == MAX_RETURNED
    assert fields["returned"][-1] == {"table": "shop.items", "key": 1, "field": "b", "now": 0, "then": 1}


def test_excess_fields_are_counted_together():
    totals = UndoTotals(UNDO)
    for number in [*range(MAX_FIELDS + 5), 1]:
        totals.record_preview("shop.items", KEY, RowHistory([], row(**{f"f{number}": 0})), row(**{f"f{number}": 1}))
        totals.record_conflict(conflict_sample("shop.items", KEY, FieldConflict((f"f{number}",), 1, 2, 3)))
    for counts in (fields_of(totals)["fields"], fields_of(totals)["in_conflict"]):
        assert len(counts) == MAX_FIELDS + 1 and counts[OTHER_FIELDS] == 5 and (counts["f0"], counts["f1"]) == (1, 2)


def test_conflict_samples_cover_several_fields():
    totals = UndoTotals(UNDO)
    for field in "abcd":
        for number in range(MAX_CONFLICTS_PER_FIELD + 5):
            totals.record_conflict(
                conflict_sample("shop.items", KEY, FieldConflict((field,), number, MISSING, "x" * 500))
            )
    fields = fields_of(totals)
    assert fields["in_conflict"] == dict.fromkeys("abcd", MAX_CONFLICTS_PER_FIELD + 5)
    listed = [conflict["field"] for conflict in fields["conflicts"]]
    assert [listed.count(field) for field in "abcd"] == [
        MAX_CONFLICTS_PER_FIELD,
        MAX_CONFLICTS_PER_FIELD,
        MAX_CONFLICTS - 2 * MAX_CONFLICTS_PER_FIELD,
        0,
    ]
    first = fields["conflicts"][0]
    assert (first["before"], "after" in first, first["now"]) == (0, False, f'"{"x" * (MAX_SAMPLE_CHARACTERS - 1)}...')


def test_resumed_undo_continues_totals():
    before = UndoTotals(UNDO)
    before.record_preview("shop.items", KEY, RowHistory([], None), row(a=1))
    before.record_conflict(conflict_sample("shop.items", KEY, FieldConflict(("a",), 1, 2, 3)))
    before.count_skipped("shop.gone", 4)
    before.counts["inserted"] += 2
    totals = UndoTotals(before.applied_to(UNDO))
    assert fields_of(totals) == fields_of(before) and totals.rows == 6
    totals.count_skipped("shop.gone", 1)
    assert (fields_of(totals)["left_out"], totals.rows) == ({"shop.gone": 5}, 7)
