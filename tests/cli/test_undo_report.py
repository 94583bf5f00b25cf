"""The output of `rewinddb undo`, from a row of the system table `undos`."""

import re

import pytest

from rewinddb.cli.undo_report import format_undo
from rewinddb.history.rules.undo_rules import FieldConflict, RowHistory
from rewinddb.history.undo.request import UndoJob
from rewinddb.history.undo.totals import UndoTotals, conflict_sample
from rewinddb.model.documents import to_datum
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.documents import Timestamp

QUERY = {
    "query": "56",
    "time": "2026-12-22T07:57:37.120Z",
    "until": "2026-12-22T07:57:38.000Z",
    "user": "anna",
    "address": "127.0.0.1",
    "text": 'r.db("shop").table("items").update({price: ...})',
    "queries": 1,
    "rows": 2300,
}
ROW = {
    **to_datum(UndoJob(id="u", name="undo", requested=Timestamp.at(0), requested_by="admin")),
    "taken_back": [QUERY],
    "undo": "812",
}


def output(**fields):
    return list(format_undo({**ROW, **fields}))


def numbers(line):
    return re.findall(r"\d[\d,]*\b", line)


def test_query_counts_and_redo_command_are_shown():
    origin, text, _, counts, _, redo = output(changed=2292, inserted=3, unchanged=8)
    assert all(part in origin for part in ("anna", "127.0.0.1", "2,300", "2026-12-22T07:57:37", "query 56"))
    assert text.strip() == QUERY["text"]
    assert numbers(counts) == ["2,292", "3", "8"]
    assert redo.endswith("rewinddb undo 812")


@pytest.mark.parametrize(
    "fields",
    [{"deleted": 5, "dry_run": True, "undo": None}, {"unchanged": 9}, {"changed": 2, "into": "shop.preview"}],
)
def test_no_redo_command_if_the_table_was_not_changed(fields):
    lines = output(**fields)
    assert "rewinddb undo" not in "\n".join(lines)
    assert ("would be" in lines[3]) == ("unchanged" not in fields)
    assert fields.get("into", "") in lines[-1]


def test_conflicts_are_a_table_with_hints():
    price = {"table": "shop.items", "key": 27, "field": "price", "before": 37, "after": 0, "now": 7}
    row = {"table": "shop.items", "key": "a-9", "field": "", "before": {"id": "a-9"}, "after": {"id": "a-9"}}
    lines = output(changed=1, unchanged=8, in_conflict={"": 8, "price": 1000}, conflicts=[price, row])
    assert lines[7:10] == [
        "FIELD      ROWS   ROW               BEFORE  QUERY  NOW",
        "price      1,000  shop.items 27     37      0      7",
        '(the row)  8      shop.items "a-9"  a row   a row  -',
    ]
    assert re.findall("`(.*?)`", "\n".join(lines[10:])) == ["--overwrite price", "--delta price", "--conflicts FILE"]


@pytest.mark.parametrize(("only_fields", "option"), [([], "--overwrite '*'"), (["price"], "--field")])
def test_overwrite_is_suggested_for_a_deleted_row_only_if_it_restores_it(only_fields, option):
    row = {"table": "shop.items", "key": 9, "field": "", "before": {"id": 9}, "after": {"id": 9, "price": 0}}
    lines = output(unchanged=1, only_fields=only_fields, in_conflict={"": 1}, conflicts=[row])
    assert re.findall("`(.*?)`", "\n".join(lines)) == [option]


def test_queries_beyond_the_limit_are_counted():
    group = {**QUERY, "query": "70", "queries": 40, "rows": 40, "text": ""}
    lines = output(taken_back=[QUERY, *[group] * 12], more_queries=5, changed=3)
    assert "40 queries" in lines[2]
    assert numbers(lines[11]) == ["125"]


def test_tables_and_partly_reverted_rows_are_named():
    counts, *tables = output(changed=9, partly_reverted=2, changed_tables={"shop.b": 4, "shop.a": 5})[3:6]
    assert counts == "7 rows reverted, 2 partly reverted."
    assert [line.strip() for line in tables] == ["shop.a: 5 rows", "shop.b: 4 rows"]


def test_no_matching_query_is_one_line():
    assert len(output(taken_back=[], undo=None)) == 1


@pytest.mark.parametrize("prefix", [0, 20, 100, 140, 190, 195, 300, 10_000])
def test_preview_shows_changes_before_conflicts_and_where_long_values_differ(prefix):
    job = UndoJob(id="u", name="undo", requested=Timestamp.at(0), requested_by="admin", dry_run=True)
    totals, (old, wrong, new) = UndoTotals(job), ("x" * prefix + end for end in ("old", "wrong" + "y" * 400, "newer"))
    for key in map(primary_key_bytes, range(150)):
        totals.record_preview("a.b", key, RowHistory([], d.dumps({"total": 0})), d.dumps({"total": 7}))
        totals.record_conflict(conflict_sample("a.b", key, FieldConflict(("note",), old, wrong, new)))
    totals.record_preview("a.b", key, RowHistory([], d.dumps({"rare": wrong})), d.dumps({"rare": old}))
    text = "\n".join(output(**{**to_datum(totals.applied_to(job)), "taken_back": [QUERY]}))
    assert re.search(r"total +150 +a.b 0 +0 +7\nrare +1 +a.b 149 .*wrong.*old.*\n\nConflicts", text), text
    assert len(re.findall("old.*wrong.*newer", text)) == 3, text
    assert "--ignore note" in text


@pytest.mark.parametrize(("counts", "is_shown"), [((2, 2), False), ((47, 1), True), ((200, 141), True)])
def test_written_value_is_shown_only_if_it_dominates(counts, is_shown):
    common = {"field": "price", "is_exact": True, "is_whole": True}
    values = [{**common, "value_json": str(at), "rows": rows} for at, rows in enumerate(counts)]
    assert any("MOST OFTEN" in line for line in output(fields={"price": 341}, written_values=values)) == is_shown
