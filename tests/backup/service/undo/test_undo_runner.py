"""An undo job and its worker process."""

from pathlib import Path

import pytest

from rewinddb.backup.recovery.undo_targets import TargetsFound, UndoneQuery
from rewinddb.backup.service.restore.history_reader import HistoryReader
from rewinddb.model.documents import to_datum
from rewinddb.server.jobs.launcher import WorkerFailed
from tests.backup.service.fake_server import SYSTEM

UNDOS = SYSTEM.table("undos")
QUERY = {"query": "1", "time": "", "until": "", "user": "bob", "address": "", "text": "r.table('secrets').delete()"}
QUERIES = [{**QUERY, "queries": 1, "rows": 0}]


def start_undo(world):
    """Starts an undo and returns its worker, which has found a query that changed nothing."""
    world.launcher.hanging.add("read_row_histories")
    world.ask(UNDOS.insert({"id": "u", "user": "bob", "since": "-1h"}))
    [worker] = world.until(lambda: world.launcher.of("read_row_histories"))
    Path(worker.job["scratch"]).mkdir(parents=True)
    queries = [UndoneQuery(**query) for query in QUERIES]
    worker.say(
        to_datum(TargetsFound(log_index=1, queries=queries, more_queries=2, tables={}, changes=0, unattributed=[]))
    )
    world.turn(0)
    return worker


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
