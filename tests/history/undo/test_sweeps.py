"""Rows that nobody else has written take a short way. It changes no row or report, and overwrites no later write."""

import random

import pytest
from rethinkdb import r

from rewinddb.backup.recovery.reading import sweeps
from rewinddb.history.rules.sole_runs import SoleRun
from rewinddb.history.undo import writing
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.service.fake_server import SYSTEM

pytestmark = pytest.mark.slow

ITEMS, UNDOS = r.table("items"), SYSTEM.table("undos")
ROWS = 120
COMPARED = [
    "state",
    "rows",
    "changed",
    "inserted",
    "deleted",
    "unchanged",
    "blocked",
    "partly_reverted",
    "bytes",
    "changed_tables",
    "skipped",
    "partly_skipped",
    "fields",
    "returned",
    "in_conflict",
    "conflicts",
    "counters",
    "written_values",
    "moved",
    "moved_rows",
]
ACCIDENTS = [
    ITEMS.update({"n": 0}),
    ITEMS.update({"n": r.row["n"] + 1, "box": {"x": 9}, "new": {"a": 1}}),
    ITEMS.filter(r.row["n"] < 3).delete(),
    ITEMS.replace(lambda row: row.without("box")),
    ITEMS.update({"tenant": r.branch(r.row["n"] == 1, "b", r.row["tenant"]), "n": 7}),
    ITEMS.insert([{"id": key, "n": 5, "tenant": "a"} for key in range(ROWS // 2, ROWS + 30)], conflict="replace"),
    r.range(ROWS).for_each(lambda key: ITEMS.get(key).update({"n": 8})),
    r.range(ROWS).for_each(lambda key: ITEMS.get(key * 7 % ROWS).update({"n": 8})),
]
OPTIONS = [
    {},
    {"only_fields": ["n"]},
    {"ignore_fields": ["box.x"]},
    {"overwrite": ["*"]},
    {"where": ["tenant=a"]},
    {"where": ["tenant=a"], "only_fields": ["n", "box"]},
]


@pytest.fixture
def items(world, monkeypatch):
    monkeypatch.setattr(writing, "MAX_ROWS", 25)
    monkeypatch.setattr(sweeps, "MIN_ROWS", 8)
    monkeypatch.setattr(sweeps, "BATCH_WRITES", 17)
    world.ask(r.table_create("items"))
    rows = [{"id": key, "n": key % 4, "tenant": "ab"[key % 3 == 0], "box": {"x": key, "y": 1}} for key in range(ROWS)]
    world.ask(ITEMS.insert(rows))
    return world


@pytest.fixture
def short_rows(monkeypatch):
    """The number of rows of each call that has taken the short way."""
    counts, add = [], writing.UndoBatch.add_sole_runs

    def counted(*arguments):
        counts.append(add(*arguments))
        return counts[-1]

    monkeypatch.setattr(writing.UndoBatch, "add_sole_runs", counted)
    return counts


def run_query(world, query):
    first = world.log.applied_index + 1
    assert not world.ask(query)["errors"]
    return str(first)


def undo(world, query, **options):
    """Returns the job's row, also if it has failed as incomplete."""
    name = f"undo{world.log.applied_index}-{world.ask(UNDOS.count())}"
    world.ask(UNDOS.insert({"id": name, "query": query, "wait": True, **options}))
    return world.ask(UNDOS.get(name))


def write_some(world, rng, count):
    for _ in range(count):
        key = rng.randrange(ROWS)
        row, new = ITEMS.get(key), ITEMS.insert({"id": key, "n": 1, "tenant": "a"}, conflict="replace")
        world.ask(rng.choice([row.update({"n": rng.randrange(4)}), row.update({"other": 1}), row.delete(), new]))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("accident", range(len(ACCIDENTS)))
def test_rows_and_reports_are_those_of_the_general_rules(items, monkeypatch, short_rows, accident, seed):
    rng = random.Random(3 * accident + seed)
    options = rng.choice(OPTIONS) if seed else {}
    write_some(items, rng, 5)
    query = run_query(items, ACCIDENTS[accident])
    write_some(items, rng, 10)
    with monkeypatch.context() as general:
        general.setattr(sweeps, "MAX_SWEEPS", 0)
        general.setattr(SoleRun, "of", lambda history: None)
        expected = undo(items, query, dry_run=True, **options)
        undo(items, query, into="test.expected", **options)
    assert not short_rows
    preview = undo(items, query, dry_run=True, **options)
    assert [preview.get(name) for name in COMPARED] == [expected.get(name) for name in COMPARED]

    done = undo(items, query, **options)
    for name in ("changed", "inserted", "deleted", "unchanged", "bytes", "in_conflict"):
        assert done[name] == expected[name]
    rows = items.rows("items")
    assert len(rows) == items.ask(ITEMS.count()) and all(row in rows for row in items.rows("expected"))
    assert options or sum(short_rows) > done["rows"]  # in the preview and the undo, more than half
    again = undo(items, query, **options)
    assert (again["changed"], again["inserted"], again["deleted"], items.rows("items")) == (0, 0, 0, rows)


@pytest.mark.parametrize("options", [{}, {"only_fields": ["n"]}], ids=["rows", "field"])
@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_a_write_just_ahead_of_the_undo_is_kept(items, monkeypatch, short_rows, options, durability):
    """The writer changes the next row and changes it back, so that only the log shows that somebody chose its value."""
    query, aimed = run_query(items, ITEMS.update({"n": 9})), []
    finish, keys = writing.RowUndo._finish, [primary_key_bytes(key).hex() for key in range(ROWS)]
    table_id = items.data.catalog.databases["test"].tables["items"].table_id

    def finish_and_write(self, batch):
        finish(self, batch)
        if (key := keys.index(batch.done[1]) + 1) < ROWS:
            aimed.append(key)
            wrong = self.data.get_pending(table_id, primary_key_bytes(key))
            for row in (wrong.replace(b'"n":9', b'"n":5'), wrong):
                rows = self.data.writing(table_id, None)
                rows.put(primary_key_bytes(key), wrong, row)
                rows.promise(durability)  # not applied yet, and perhaps not even proposed

    monkeypatch.setattr(writing.RowUndo, "_finish", finish_and_write)
    done = undo(items, query, **options)
    assert len(aimed) >= 4 and done["in_conflict"] == {"n": len(aimed)}
    assert [row["n"] for row in items.rows("items")] == [9 if key in aimed else key % 4 for key in range(ROWS)]
    assert sum(short_rows) >= ROWS - len(aimed) - 1
