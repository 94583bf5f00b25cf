"""The list of writes amid an ORM's traffic, from the log's entries and from its summaries."""

import random

import pytest

from rewinddb.backup.recovery.reading import summary_reader
from rewinddb.history.queries.write_search import FindWrites, WritesFilter, find_writes
from rewinddb.history.queries.write_variants import statement_of
from rewinddb.model.log.origin import OriginMarks, QueryId, WritingQuery, catalog_mark
from rewinddb.server.jobs.pipe import NullPipe
from tests.backup.history_requests import source_of
from tests.backup.recovery.reading.filter_kit import add_vault_filters
from tests.backup.scripted_history import ScriptedHistory, drop_table, put_row
from tests.history.queries.kit import read as read_histories

SAVE = 'r.table("orders").get(...).update({%s})'


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        (SAVE % "a: ..., b: {...}", SAVE % 'c: x("n").add(...), ...', True),
        ('import 3fa9c1: r.table("t").insert([...])', 'import 77ab02: r.table("t").insert([...])', True),
        ('r.table("t").filter(x => x("u1")).delete()', 'r.table("t").filter(x => x("u22")).delete()', True),
        ('r.table("t1").delete()', 'r.table("t2").delete()', False),
        ('r.table("t").filter({a: ...}).update({b: ...})', 'r.table("t").filter({a: ...}).replace({b: ...})', False),
    ],
)
def test_statement_ignores_only_what_varies_with_the_data(one, other, is_same):
    assert (statement_of(one) == statement_of(other)) == is_same


@pytest.mark.slow
def test_accidents_keep_their_lines_and_ids(tmp_path, monkeypatch):
    monkeypatch.setattr(summary_reader, "MIN_LOG_BYTES", 1)
    past, rng = ScriptedHistory(tmp_path), random.Random(1)
    past.image(1)

    def write(text, *keys):
        past.marks = OriginMarks()
        past.by(WritingQuery("app", f"10.0.0.{rng.randrange(9)}", text), *(put_row(1, key) for key in keys))

    past.write(catalog_mark(WritingQuery("admin", "", "drop")), drop_table(2))
    write("fix", *range(20))
    for number in range(1200):
        write(SAVE % f"u{rng.randrange(500)}: ...", number)
        if 600 <= number < 660:
            write(SAVE % "email: ...", 5000 + number)
        if number == 900:
            write(SAVE % "phone: ...", *range(6000, 6030))
    past.ship()
    request = FindWrites(filter=WritesFilter(0, 1 << 42, folds=True, limit=3), source=source_of({"vault": past.access}))
    report = find_writes(request, NullPipe())
    add_vault_filters(past.vault)
    assert find_writes(request, NullPipe()) == report

    phone, email, example, fix, drop = report.writes
    assert [row.changed for row in (phone, email, example, fix)] == [30, 60, 1, 20] and drop.text == "drop"
    assert (example.variants.queries, example.variants.changed) == (1261, 1290)
    for row in (phone, email, example):
        found = read_histories(tmp_path, None, QueryId.parse(row.query), vault=past.access).events["targets"]
        assert found["changes"] == row.changed
