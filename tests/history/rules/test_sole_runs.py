"""The short ways for rows that nobody else has written give the results of the general rules."""

import random

import pytest

from rewinddb.history.rules.field_texts import RowComparer, changed_fields, value_of
from rewinddb.history.rules.sole_runs import SelectiveUndo, SoleRun
from rewinddb.history.rules.undo_rules import HistoryBuilder, Reverted, undo_row
from rewinddb.model.field_changes import MISSING, is_plain_object, is_same
from rewinddb.model.field_selection import FieldSelection
from rewinddb.model.row_conditions import Ownership
from rewinddb.model.values import datum as d

NAMES = ["a", "b", "a.b", "", "é\n"]
SELECTED = ["a", "b", "a.a", "a.b", "b.a", "a.b.a", "a.0.a", "é\n", "c"]
TIME = {"$reql_type$": "TIME", "timezone": "+00:00"}
VALUES = [
    0,
    -0.0,
    1,
    True,
    None,
    "",
    "{",
    [],
    {},
    [{"a": 1}],
    [{"a": 2}],
    *(TIME | {"epoch_time": at} for at in (1, 2)),
]


def some_value(rng, depth):
    return some_object(rng, depth - 1) if depth and rng.random() < 0.5 else rng.choice(VALUES)


def some_object(rng, depth):
    return {name: some_value(rng, depth) for name in NAMES if rng.random() < 0.6}


def edited(rng, value):
    if not is_plain_object(value) or rng.random() < 0.1:
        return some_value(rng, 1) if rng.random() < 0.7 else value
    kept = {name: edited(rng, one) if rng.random() < 0.5 else one for name, one in value.items() if rng.random() < 0.9}
    return kept | ({rng.choice(NAMES): some_value(rng, 1)} if rng.random() < 0.2 else {})


def some_runs(rng):
    for _ in range(400):
        row = some_object(rng, 2)
        other = other if is_plain_object(other := edited(rng, row)) else {}
        before, after = (None if rng.random() < 0.05 else d.dumps(one | {"id": 1}) for one in (row, other))
        if before != after:
            yield SoleRun(5, 7, before, after)


def differences(old, new, path=()):
    if is_plain_object(old) and is_plain_object(new):
        for name in sorted({*old, *new}):
            yield from differences(old.get(name, MISSING), new.get(name, MISSING), (*path, name))
    elif not is_same(old, new):
        yield path, *(None if one is MISSING else d.dumps(one) for one in (old, new))


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("seed", range(5))
def test_expected_field_changes_no_comparison(seed, name):
    rng, compare = random.Random(seed), RowComparer()
    for run in some_runs(rng):
        row, outer = value_of(run.before or run.after), rng.choice(NAMES)
        other = row | {name: some_value(rng, 1)}
        compare(d.dumps(row | {name: 1}), d.dumps(row | {name: 2}))
        rows = rng.choice([(row, other), (row | {outer: row}, row | {outer: other}), (row, other | {outer: 7})])
        old, new = rng.choice([map(d.dumps, rows), (run.before, run.after)])
        assert old == new or compare(old, new) == changed_fields(old, new)


@pytest.mark.parametrize("seed", range(5))
def test_texts_differ_where_their_values_do(seed):
    for run in some_runs(random.Random(seed)):
        assert changed_fields(run.before, run.after) == list(differences(value_of(run.before), value_of(run.after)))


@pytest.mark.parametrize("seed", range(10))
def test_selected_fields_are_reverted_as_by_the_general_rules(seed):
    rng, outcomes = random.Random(seed), set()
    for run in some_runs(rng):
        names = rng.sample(SELECTED, rng.randrange(1, 4))
        fields = FieldSelection(names[: (at := rng.randrange(len(names) + 1))], names[at:])
        if (undone := SelectiveUndo(fields).undo(run)) is not None:
            (row, changes), history = undone, run.history()
            expected = undo_row(history, fields=fields)
            assert (row, [Reverted(5, 7, path, is_selective=True) for path, _, _ in changes]) == expected[:3:2]
            assert (expected.conflicts, list(expected.counters), history.skip_reason(fields)) == ([], [], None)
            assert changes == (changed_fields(run.after, row) if row != run.after else [])
            outcomes.add("all" if row == run.before else "none" if row == run.after else "some")
    assert outcomes == {"all", "some", "none"}


def test_only_a_history_of_plain_targeted_writes_has_the_short_form():
    def history(*writes, **options):
        builder = HistoryBuilder(b'{"n":0}')
        for position, (number, is_target) in enumerate(writes, 1):
            builder.add(b'{"n":%d}' % number, position, is_target, **options)
        return builder.history

    assert SoleRun.of(history((1, True), (2, True))) == SoleRun(1, 2, b'{"n":0}', b'{"n":2}')
    moved = history((1, True))
    moved.ownership = Ownership.MOVED
    others = [
        history((1, True), (2, False), (1, False)),
        history((1, True), (0, True)),
        history((1, True), unit="7"),
        history((1, True), reverts=[Reverted(0, 0)]),
        moved,
    ]
    assert list(map(SoleRun.of, others)) == [None] * len(others)
