"""A query finishes on the table and index that it began with, or fails with ReqlOpFailedError."""

import sys
from itertools import count

import pytest
from rethinkdb import r

from rewinddb.model import pacing
from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError
from tests.reql.conftest import SmallWorld

ROWS = 600
T = r.table("t")
EVERY_N = r.args(list(range(ROWS)))

QUERIES = {
    "scan": T.pluck("id"),
    "sum": T.sum("n"),
    "index order": T.order_by(index=r.desc("n")),
    "index count": T.between(0, r.maxval, index="n").count(),
    "get_all": T.get_all(EVERY_N).count(),
    "get_all by index": T.get_all(EVERY_N, index="n").sum("n"),
    "distinct": T.distinct(index="n").count(),
    "group": T.group(index="n").count().ungroup().count(),
    "eq_join": r.table("other").eq_join("n", T, index="n").count(),
    "gets in a function": r.table("other").filter(lambda row: T.get(row["id"]).ne(None)).count(),
    "lookups in a function": r.table("other").sum(lambda row: T.get_all(row["n"], index="n").count()),
    "computed name": r.table("other").sum(lambda row: r.table(r.expr("").add("t")).count()),
    "filter": T.filter(r.row["n"] >= 100).count(),
}
CHANGES = {
    "drop": [r.table_drop("t")],
    "drop database": [r.db_drop("test")],
    "recreate": [r.table_drop("t"), r.table_create("t"), T.index_create("n"), T.index_wait()],
    "swap": [T.config().update({"name": "old"}), r.table("empty").config().update({"name": "t"})],
    "drop index": [T.index_drop("n")],
    "replace index": [T.index_rename("shifted", "n", overwrite=True)],
}


def make_world():
    world = SmallWorld()
    for name, size in (("t", ROWS), ("other", ROWS), ("empty", 0)):
        world.make_table(name, [{"id": n, "n": n} for n in range(size)])
    for table in (T, r.table("empty")):
        world.run(table.index_create("n"))
    world.run(T.index_create("shifted", r.row["n"] + 10_000))
    return world


def run_with_change(world, query, changes, at_yield):
    """Runs a query, and makes the changes while it yields for the given time."""
    yields = count(1)

    def maybe_yield():
        is_in_arguments = sys._getframe(1).f_globals is vars(pacing)  # then the query may not have found its index yet
        if not is_in_arguments and next(yields) == at_yield:
            for change in changes:
                world.run(change)

    world.fibers.maybe_yield = maybe_yield
    return world.run(query)


@pytest.mark.sampled
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("name", QUERIES)
def test_answer_is_complete_or_an_error(name, change):
    world = make_world()
    expected = world.run(QUERIES[name])
    try:
        found = run_with_change(world, QUERIES[name], CHANGES[change], at_yield=2)
    except ReqlOpFailedError:
        return
    assert found == expected


@pytest.mark.parametrize(
    ("change", "subject"), [("drop", "Table `test.t`"), ("replace index", "Index `n` of table `test.t`")]
)
def test_cursor_names_what_was_dropped(change, subject):
    world = make_world()
    cursor = world.start(T if change == "drop" else T.order_by(index="n"), max_batch_rows=8).cursor
    world.run(*CHANGES[change])
    with pytest.raises(ReqlOpFailedError, match=f"{subject} was dropped"):
        while cursor is not None:
            cursor = cursor.next_batch().cursor


def test_scan_continues_after_renames():
    changes = [T.index_rename("n", "m"), T.config().update({"name": "u"})]
    assert run_with_change(make_world(), T.order_by(index="n")["n"], changes, at_yield=2) == list(range(ROWS))


def test_writes_of_one_query_do_not_go_to_two_tables():
    copy = r.table("other").for_each(lambda row: T.insert({"id": row["id"] + ROWS}))
    with pytest.raises(ReqlOpIndeterminateError, match="was replaced"):
        run_with_change(make_world(), copy, CHANGES["swap"], at_yield=50)


def test_query_sees_its_own_schema_changes():
    recreate = T.count().do(lambda _: r.table_drop("t")).do(lambda _: r.table_create("t")).do(lambda _: T.count())
    assert make_world().run(recreate) == 0
