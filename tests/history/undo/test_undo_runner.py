"""An undo job and its worker process."""

from pathlib import Path

import pytest
from rethinkdb import r

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.cli.undo_report import format_undo
from rewinddb.history.queries.undo_reports import UndoneQuery, UnselectedWrites
from rewinddb.history.queries.undo_targets import TargetsFound
from rewinddb.history.queries.unselected_writes import Boundary, CountOlderWrites, ShapeFilter
from rewinddb.history.undo.undo_runner import MAX_VAULT_SEARCH_S
from rewinddb.model.documents import to_datum
from rewinddb.model.log.effect import PUT_ROW
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.launcher import WorkerFailed
from tests.backup.service.fake_server import SYSTEM

UNDOS = SYSTEM.table("undos")
QUERY = {"query": "1", "time": "", "until": "", "user": "bob", "address": "", "text": "r.table('secrets').delete()"}
QUERIES = [{**QUERY, "queries": 1, "rows": 0}]


def start_undo(world, **found):
    """Starts an undo and returns its worker, which has found a query that changed nothing."""
    world.launcher.hanging.add("read_row_histories")
    world.ask(UNDOS.insert({"id": "u", "user": "bob", "since": "-1h"}))
    [worker] = world.until(lambda: world.launcher.of("read_row_histories"))
    Path(worker.job["scratch"]).mkdir(parents=True)
    queries = [UndoneQuery(**query) for query in QUERIES]
    worker.say(
        to_datum(
            TargetsFound(log_index=1, queries=queries, more_queries=2, tables={}, changes=0, unattributed=[], **found)
        )
    )
    world.turn(0)
    return worker


@pytest.mark.parametrize("fault", ["hangs", "fails", "is cancelled"])
def test_undo_does_not_depend_on_the_search_of_a_vault(world, fault):
    world.add_vault()
    world.launcher.hanging.add("count_older_writes")
    older = CountOlderWrites(shapes=ShapeFilter(set(), [], None, set()), start=Boundary(1, 0, 0))
    before = UnselectedWrites(rows=0, searched_to="2027-01-01T00:00:00.000Z")
    start_undo(world, older=older, before=before).answer(None)
    [search] = world.until(lambda: world.launcher.of("count_older_writes"))
    if fault == "is cancelled":
        world.ask(UNDOS.get("u").delete())
        assert world.until(lambda: search.done.called)
        return
    if fault == "fails":
        search.answer(WorkerFailed("out of memory"))
    world.turn(0, MAX_VAULT_SEARCH_S)
    row = world.ask(UNDOS.get("u"))
    assert (row["state"], row["writes_before"]["searched_to"]) == ("successful", before.searched_to)
    assert search.done.called


@pytest.mark.parametrize(("outcome", "error"), [(None, None), (WorkerFailed("it is damaged"), "it is damaged")])
def test_undo_ends_with_worker_outcome(world, outcome, error):
    worker = start_undo(world)
    assert world.ask(UNDOS.get("u"))["state"] == "running"
    worker.answer(outcome)
    row = world.ask(UNDOS.get("u"))
    assert (row["state"], row["error"]) == ("failed" if error else "successful", error)
    assert (row["taken_back"], row["more_queries"]) == (QUERIES, 2)
    assert not Path(worker.job["scratch"]).exists()
    [reported] = world.ask(SYSTEM.table("backup_log").coerce_to("array"))
    assert (reported["undo"], reported["query"], reported["error"]) == ("u", None, error)


def test_history_is_needed_from_earliest_query(world, monkeypatch):
    needed, sources = [], HistoryReader.sources
    monkeypatch.setattr(
        HistoryReader, "sources", lambda past, moments: needed.extend(moments) or sources(past, moments)
    )
    world.do("undos", queries=["3", "1", "2"])
    assert needed == ["index:1"]


def test_undo_by_user_reports_the_writes_of_unknown_origin_in_readable_tables(world):
    world.ask(SYSTEM.table("users").insert({"id": "bob", "password": False}))
    for name in ("open", "secret"):
        world.ask(r.table_create(name))
    world.ask(r.table("open").grant("bob", {"read": True, "write": True}))
    world.apply(*((PUT_ROW, one, primary_key_bytes(1), b'{"id":1}') for one in world.machine.catalog.tables))
    for user, count in (("admin", 2), ("bob", 1)):
        world.ask(UNDOS.insert({"id": user, "user": "bob", "since": "-1h", "wait": True}), user)
        row = world.ask(UNDOS.get(user))
        [omission] = row["incomplete"]
        assert row["unknown_origin"] == count and f"{count} write" in omission and row["state"] == "failed"
        assert "nothing to undo" not in "".join(format_undo(row))
