"""The one-pass execution of masking statements gives the rows, counts and failures of ordinary execution."""

import json
import tempfile
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.branches.prepare import audit, job
from rewinddb.branches.prepare.job import BranchPreparer
from rewinddb.branches.prepare.offline_reql import OfflineWorld
from rewinddb.branches.prepare.statements import Statement, plan_steps
from rewinddb.model.errors import ReqlError, RewindError
from tests.branches.prepare.kit import Pipe, build
from tests.reql.conftest import SmallWorld

TABLE = r.table("t")
TIMES = [{"$reql_type$": "TIME", "epoch_time": 5, "timezone": zone} for zone in ("+00:00", "+01:00")]
FIELDS = st.sampled_from("ab")
VALUES = st.sampled_from([None, True, False, 0, 1, "x", [1], {}, {"c": 1}, {"c": {"d": 2}, "e": None}, *TIMES])
OBJECTS = st.dictionaries(FIELDS, VALUES)
ROWS = st.lists(OBJECTS, max_size=5).map(lambda rows: [{**row, "id": key} for key, row in enumerate(rows)])


def templates(*makers):
    """Arguments for a term, each made of a field name and a value."""
    return st.builds(lambda make, field, value: make(field, value), st.sampled_from(makers), FIELDS, VALUES)


CONDITIONS = templates(
    lambda field, value: {field: value},
    lambda field, value: value,
    lambda field, value: r.row[field] == value,
    lambda field, value: r.row.has_fields(field),
    lambda field, value: lambda row: row[field],
    lambda field, value: lambda row: row["id"] % 2 == 0,
    lambda field, value: lambda row: row[field] + 1 > 1,
)
CHANGES = templates(
    lambda field, value: {field: value},
    lambda field, value: value,
    lambda field, value: {"id": 0, field: value},
    lambda field, value: {field: r.literal(value)},
    lambda field, value: {field: r.literal()},
    lambda field, value: {field: r.minval},
    lambda field, value: {field: r.row["id"]},
    lambda field, value: r.branch(True, {field: value}, None),
    lambda field, value: r.row.without(field),
    lambda field, value: lambda row: row,
    lambda field, value: lambda row: row[field],
    lambda field, value: lambda row: r.literal({"id": row["id"], field: value}),
    lambda field, value: lambda row: row.merge({field: value}),
    lambda field, value: lambda row: row.merge({field: row[field].default(0) + 1}),
    lambda field, value: lambda row: r.branch(row.has_fields(field), row.merge({field: value}), None),
    lambda field, value: lambda row: r.branch(row.has_fields(field), {field: value}, None),
)


@st.composite
def statements(draw):
    selection = TABLE
    for condition in draw(st.lists(CONDITIONS, max_size=2)):
        selection = selection.filter(condition, **draw(st.sampled_from([{}, {}, {"default": True}])))
    kind = draw(st.sampled_from(["update", "update", "update", "replace", "replace", "delete"]))
    return build(selection.delete() if kind == "delete" else getattr(selection, kind)(draw(CHANGES)))


def ordinary(rows, queries):
    """The counts of each statement and the final rows, or None if anything fails."""
    world = SmallWorld()
    world.make_table("t", rows)
    try:
        results = [world.run(query) for query in queries]
    except ReqlError:
        return None
    return None if any(result["errors"] for result in results) else (results, world.run(TABLE.order_by("id")))


def in_one_pass(rows, queries):
    steps = plan_steps([Statement("mask.py:1", query) for query in queries])
    with tempfile.TemporaryDirectory() as directory:
        preparer = BranchPreparer(Path(directory) / "rows", Pipe().step)
        with preparer.opened() as machine:
            machine.apply([(1, b"")])
            for query in (r.db_create("test"), r.table_create("t"), TABLE.insert(rows)):
                OfflineWorld(machine).run(build(query))
        try:
            with patch.object(job, "require_change"), patch.object(audit, "require_change"):  # compare the rest
                for step in steps:
                    preparer.run(step) if isinstance(step, Statement) else preparer.change_tables(step)
        except RewindError:
            return None
        with preparer.opened() as machine:
            found = OfflineWorld(machine).run(build(r.expr({"rows": TABLE.order_by("id").coerce_to("array")})))["rows"]
            assert OfflineWorld(machine).run(build(TABLE.count())) == len(found)
    return [report.result for report in preparer.reports], found


def comparable(outcome):
    if outcome is None:
        return None
    results, rows = outcome
    counts = [{name: count for name, count in result.items() if count} for result in results]
    return counts, json.dumps(rows, sort_keys=True)  # as text, because True == 1


@pytest.mark.slow
@given(ROWS, st.lists(statements(), min_size=1, max_size=3))
@example([{"id": 0}], [build(TABLE.update(lambda row: None))])
@example([{"id": 0}], [build(TABLE.update(lambda row: row.merge({"a": row["a"].default(0) + 1})))])
@example([{"id": 0, "a": TIMES[0]}], [build(TABLE.update({"a": TIMES[1]}))])
@example([{"id": 0}], [build(TABLE.update({"a": r.minval})), build(TABLE.update({"a": 1}))])
def test_one_pass_equals_ordinary_execution(rows, queries):
    assert comparable(in_one_pass(rows, queries)) == comparable(ordinary(rows, queries))
