"""A write acts on each row as it is when it is written. The other client writes between the selection and the write."""

from itertools import count

import pytest
from rethinkdb import r

from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError, ReqlUserError
from rewinddb.model.log.effect_types import DeleteRow
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.admission import Shortage
from tests.stepping_kit import OTHER, PAUSE, Server, T

ROWS = 600
LAST = ROWS - 1
HERE, ELSEWHERE = r.point(1, 1), r.point(50, 50)
UNSELECTED = {"state": "done", "n": 5000, "tags": ["c"], "due": None, "at": ELSEWHERE}
IS_NEW = r.row["state"].eq("new")

SELECTIONS = {
    "pattern": T.filter({"state": "new"}),
    "function": T.filter(IS_NEW),
    "default": T.filter(r.row["due"] > 0, default=False).filter(r.row["due"].ne(None)),
    "subquery": T.filter(lambda row: OTHER.get(0)["n"].eq(0) & row["state"].eq("new")),
    "has_fields": T.has_fields("due"),
    "between": T.between(0, 1000, index="n"),
    "index order": T.order_by(index="due"),
    "index order with ties": T.order_by("id", index="due"),
    "get_all": T.get_all("a", index="tags"),
    "get_intersecting": T.get_intersecting(r.circle(HERE, 1000), index="at"),
    "sorted": T.filter(IS_NEW).order_by("id"),
    "filter after a sort": T.order_by("id").filter(IS_NEW),
    "limit of a range": T.between(0, 1000, index="n").limit(ROWS),
    "slice of a filter": T.filter(IS_NEW).slice(0, ROWS).filter(r.row["id"] >= 0),
}


@pytest.fixture
def server():
    server = Server([{"id": key, "state": "new", "n": key, "tags": ["a"], "due": 1} for key in range(ROWS)])
    server.run(T.update({"at": HERE}))
    server.run(T.index_create("due"))
    server.run(T.index_create("at", geo=True))
    while server.world.machine.build_step():
        pass
    return server


def start_writing(server, query, **options):
    """Returns once the query has proposed its first entry, and so has not reached its last row."""
    entries = len(server.log.payloads)
    call = server.start(query, **options)
    server.run_until(lambda: len(server.log.payloads) > entries, applies=False)
    return call


def beside(server, query, change):
    call = start_writing(server, query)
    server.finish(server.start(change))
    return server.finish(call)


def erase(server, key):
    table = server.data.catalog.databases["test"].tables["t"]
    keys = KeyDigests.of("secret", [primary_key_bytes(key)])
    erasure = Erasure(id="e", name="t", cluster_id="", log_index=0, tables=((table.table_id, table.uuid),), keys=keys)
    effects = [
        ERASURE_LIST.put(server.data.catalog, "e", erasure),
        DeleteRow(table.table_id, primary_key_bytes(key)),
    ]
    done = server.pool.run_task(lambda: server.data.erase_rows(lambda catalog: effects, None, is_inherited=False))
    server.run_until(lambda: done.called)


@pytest.mark.sampled
@pytest.mark.parametrize("selection", SELECTIONS.values(), ids=SELECTIONS)
@pytest.mark.parametrize("write", ["update", "delete", "non_atomic"])
def test_row_that_no_longer_matches_is_skipped(server, selection, write):
    query = {
        "update": selection.update({"seen": True}),
        "delete": selection.delete(),
        "non_atomic": selection.update({"seen": r.uuid()}, non_atomic=True),
    }[write]
    result = beside(server, query, r.expr([T.get(LAST).update(UNSELECTED), T.get(LAST - 1).update({"other": 1})]))
    assert (result["skipped"], result["replaced"] + result["deleted"], result["errors"]) == (1, LAST, 0)
    assert server.run(T.get(LAST).has_fields("seen")) is False
    assert server.run(T.has_fields("seen", "other").count()) == (0 if write == "delete" else 1)


@pytest.mark.parametrize(
    "first",
    [T.filter(IS_NEW).limit(1), T.filter(IS_NEW).nth(0), T.get_all("a", index="tags")[0], T.min(index="due")],
    ids=["limit", "nth", "bracket", "min"],
)
def test_one_of_several_workers_claims_a_row(server, first):
    calls = [
        server.start(first.update(UNSELECTED | {"worker": worker}, return_changes="always")) for worker in range(4)
    ]
    server.run_until(lambda: not server.turns.calls, applies=False)
    results = [server.finish(call) for call in calls]
    assert results.pop(server.run(T.get(0)["worker"]))["replaced"] == 1
    assert [(one["skipped"], one["changes"]) for one in results] == [(1, [{"old_val": None, "new_val": None}])] * 3


def test_sample_keeps_the_conditions_of_its_input(server):
    call = start_writing(server, T.filter(IS_NEW).sample(ROWS).update({"seen": True}))
    done = server.finish(server.start(T.update(lambda row: r.branch(row.has_fields("seen"), {}, UNSELECTED))))
    assert server.finish(call)["skipped"] == done["replaced"] > 0


def test_unchanged_row_is_not_tested_again(server):
    for selection in (T.filter(lambda row: r.random() < 0.5), T.filter(lambda row: r.random() < 0.5).order_by("n")):
        assert server.run(selection.update({"n": r.row["n"] + 1}))["skipped"] == 0


def test_error_of_the_repeated_test_is_counted(server):
    result = beside(server, T.filter(r.row["n"] + 1 > 0).delete(), T.get(LAST).update({"n": "text"}))
    assert (result["deleted"], result["errors"]) == (LAST, 1)


def test_hook_does_not_run_for_a_skipped_row(server):
    server.run(T.set_write_hook(lambda context, old, new: r.branch(new.eq(None), None, new.merge({"n": new["n"] + 1}))))
    result = beside(server, T.filter(IS_NEW).update({"seen": True}), T.get(LAST).update({"state": "done"}))
    assert (result["skipped"], result["errors"], server.run(T.get(LAST)["n"])) == (1, 0, LAST + 1)


@pytest.mark.parametrize(
    "query",
    [
        T.replace(lambda row: {"id": row["id"].default(LAST)}),
        T.replace(lambda row: row.merge({"token": r.uuid()}), non_atomic=True),
        T.update({"token": r.uuid()}, non_atomic=True),
    ],
)
def test_write_over_a_selection_inserts_nothing(server, query):
    result = beside(server, query, T.get(LAST).delete())
    assert (result["skipped"], result["inserted"], server.run(T.get(LAST))) == (1, 0, None)


def test_non_atomic_function_gets_the_current_row(server):
    query = T.update(lambda row: {"copy": row["n"], "token": r.uuid()}, non_atomic=True)
    beside(server, query, T.get(LAST).update({"n": -1}))
    assert server.run(T.get(LAST).pluck("n", "copy")) == {"n": -1, "copy": -1}


@pytest.mark.parametrize(("write", "copy"), [("update", 0), ("replace", -1)])
@pytest.mark.parametrize("target", [T.get(0), T.get_all(0)], ids=["get", "selection"])
def test_row_changes_while_a_non_atomic_function_runs(server, target, write, copy):
    def slowly_copy(row):
        change = r.expr([PAUSE] * 30).do(lambda _: {"copy": row["n"], "token": r.uuid()})
        return change if write == "update" else row.merge(change)

    server.world.seconds = count().__next__
    call = server.start(getattr(target, write)(slowly_copy, non_atomic=True))
    for _ in range(10):
        server.step()
    server.run(T.get(0).update({"n": -1}))
    assert not call.is_done
    assert server.finish(call)["replaced"] == 1
    assert server.run(T.get(0).pluck("n", "copy")) == {"n": -1, "copy": copy}


def test_system_table_row_that_no_longer_matches_is_skipped(server):
    config = r.db("rethinkdb").table("table_config")
    names = server.run(config["name"].coerce_to("array"))
    query = config.filter(lambda row: r.expr(names).contains(row["name"])).update({"durability": "soft"})
    call = start_writing(server, query)
    renamed = server.start(r.table(names[-1]).config().update({"name": "renamed"}))
    assert (server.finish(call)["skipped"], server.finish(renamed)["replaced"]) == (1, 1)


# ---- erasures


@pytest.mark.slow
@pytest.mark.parametrize(
    "selection", [T, T.between(0, r.maxval, index="n"), T.order_by("id"), T.get_all("a", index="tags")]
)
@pytest.mark.parametrize("write", ["update", "for_each", "upsert"])
def test_write_continues_without_an_erased_row(server, selection, write):
    server.run(T.update({"padding": "x" * 4000}))  # so that it reads in several batches
    query = {
        "update": selection.update({"seen": True}),
        "for_each": selection.for_each(lambda row: T.insert(row.merge({"seen": True}), conflict="replace")),
        "upsert": T.insert(selection.merge({"seen": True}), conflict="replace"),
    }[write]
    call = start_writing(server, query)
    erase(server, LAST - 1)
    result = server.finish(call)
    assert (result["replaced"], result["inserted"], result["errors"]) == (LAST, 0, 0)
    assert (server.run(T.get(LAST - 1)), server.run(T.has_fields("seen").count())) == (None, LAST)


def test_copy_omits_a_row_that_was_erased_before_it_was_read(server):
    server.run(T.update({"padding": "x" * 4000}))
    call = start_writing(server, OTHER.insert(T, conflict="replace"))
    erase(server, LAST - 1)
    server.finish(call)
    assert (server.run(OTHER.count()), server.run(OTHER.get(LAST - 1))) == (LAST, None)


# ---- errors


@pytest.mark.parametrize(
    "break_server",
    [
        lambda server: server.data.admission.set_refusal("fence", "Demoted."),
        lambda server: server.data.admission.set_shortage("The disk is full.", Shortage.REFUSES_ALL),
        lambda server: server.data.admission.set_damage("A file is damaged."),
        lambda server: server.data.admission.read_only.update(dict.fromkeys(server.data.catalog.tables, "A copy.")),
    ],
    ids=["refusal", "shortage", "damage", "read-only"],
)
def test_failure_of_the_server_is_indeterminate_once_the_query_has_written(server, break_server):
    server.data.admission.read_only = {}
    call = start_writing(server, T.update({"seen": True}))
    break_server(server)
    with pytest.raises(ReqlOpIndeterminateError, match="already written"):
        server.finish(call)
    with pytest.raises(ReqlOpFailedError):
        server.run(T.update({"seen": 2}))


def test_lost_state_is_indeterminate_once_the_query_has_written(server):
    server.run(T.update({"padding": "x" * 4000}))
    call = start_writing(server, T.update({"seen": True}))
    server.log.catch_up()
    server.data.states.fail_pinned()
    with pytest.raises(ReqlOpIndeterminateError, match="replaced its storage"):
        server.finish(call)


@pytest.mark.parametrize(("then", "error"), [(r.error("no"), ReqlUserError), (r.table("missing"), ReqlOpFailedError)])
def test_fault_of_the_query_keeps_its_class(server, then, error):
    with pytest.raises(error):
        server.run(T.get(0).delete().do(lambda _: then))


# ---- names


def test_lists_have_the_names_that_the_query_can_read(server):
    lists = [r.db_list(), r.table_list(), T.index_list()]
    call = server.start(r.expr([T.count(), [PAUSE] * 200, lists]).nth(-1))
    server.run_until(lambda: server.data.states.unpinned)
    before = server.run(r.expr(lists))
    changes = [r.db_create("new"), r.table_create("new"), T.index_create("new"), OTHER.config().update({"name": "x"})]
    server.run(r.expr(changes))
    assert not call.is_done
    assert server.finish(call) == [before[0], ["t"], before[2]]
    assert server.run(r.expr([r.table_create("own"), r.table_list()])[1]) == ["new", "own", "t", "x"]
