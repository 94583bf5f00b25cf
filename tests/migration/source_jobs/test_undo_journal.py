"""A second run of an undo knows what became of the write of the first: 100 -> 1100 by mistake, then a deposit of 1."""

import pytest

from rewinddb.history.rules.undo_rules import Reverted, undo_row
from rewinddb.migration.source_jobs.undo_journal import (
    REFUSED,
    SENT,
    WRITTEN,
    Attempt,
    JournalRow,
    Version,
    build_history,
    version_digest,
)
from rewinddb.model.values import datum as d


def row(balance, **fields):
    return d.dumps({"balance": balance, "id": 1, **fields})


@pytest.mark.parametrize(
    ("outcome", "is_observed", "later", "result", "is_doubtful"),
    [
        (WRITTEN, True, [row(101), row(102)], row(102), False),
        (WRITTEN, False, [row(105)], row(105), False),
        (WRITTEN, False, [], row(1101), False),  # a deposit of 1000 has hidden it
        (REFUSED, True, [row(101)], row(-899), False),  # the application made the same change
        (None, True, [row(101), row(1101)], row(1101), False),
        (None, True, [row(1102)], row(102), False),
        (None, False, [], row(101), False),
        (None, False, [row(1101, note=None)], row(101, note=None), False),
        (None, False, [row(101)], row(101), False),
        (None, False, [row(102)], row(102), True),
        (None, False, [row(1102)], row(1102), True),
        (None, False, [row(101), row(1101)], row(1101), True),  # a failed shard has rolled it back
        (None, False, [row(101), row(1102)], row(1102), True),
        (None, False, [row(101), row(101, note=None)], row(101, note=None), False),
        (WRITTEN, False, [row(101), row(1101)], row(1101), False),
    ],
)
def test_counter_is_reverted_at_most_once(outcome, is_observed, later, result, is_doubtful):
    versions = [Version(1, row(1100), is_target=True), Version(2, row(1101), is_target=False)]
    versions += [Version(at, text, is_target=False) for at, text in enumerate(later, 10)]
    sent = JournalRow("", SENT, version_digest(row(101)), "changed", (Reverted(1, 1, ("balance",)),))
    journal = [Attempt(3, "first", sent, is_observed)]
    journal += [Attempt(4, "first", JournalRow("", outcome, sent.digest), is_observed)] if outcome else []

    found = build_history(row(100), lambda: versions, journal)

    assert (undo_row(found.builder.history, delta=["balance"]).row, bool(found.doubtful)) == (result, is_doubtful)


def test_field_whose_revert_may_have_been_rolled_back_is_a_conflict():
    versions = [
        Version(1, row(1100), is_target=True),
        Version(10, row(100), is_target=False),
        Version(11, row(1100), is_target=False),
    ]
    sent = JournalRow("", SENT, version_digest(row(100)), "changed", (Reverted(1, 1, ("balance",)),))

    found = build_history(row(100), lambda: versions, [Attempt(3, "first", sent, is_observed=False)])

    assert not found.applied
    assert [conflict.field for conflict in undo_row(found.builder.history).conflicts] == ["balance"]
