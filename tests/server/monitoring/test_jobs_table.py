"""The system table `jobs`."""

import re
from typing import Any

import orjson
import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlPermissionError
from rewinddb.server.monitoring.jobs_table import MAX_QUERY_BYTES, JobsTable, query_text
from tests.reql.conftest import SmallWorld
from tests.server.monitoring.kit import IDS, Queries

JOBS = r.db("rethinkdb").table("jobs")


class JobsWorld(SmallWorld):
    """A test server with the table `jobs`."""

    def __init__(self) -> None:
        super().__init__()
        self.queries = Queries()
        self.sizes: dict[str, int] = {}
        self.passed_s = 100.0
        self.jobs = JobsTable(self.system, [self.queries], lambda: self.sizes, lambda: self.passed_s)
        self.system.add(self.jobs.definition())

    def start(self, query: Any, **optargs: Any) -> Any:
        """Leaves index builds to the test."""
        from rethinkdb.ast import ReQLEncoder

        from rewinddb.reql.context.responses import QueryContext

        body = ReQLEncoder().encode([1, query, optargs]).encode()
        context = QueryContext(self.user, ("127.0.0.1", 0), 1, self.fibers)
        return self.evaluator.start(body, context)


@pytest.fixture
def world() -> JobsWorld:
    return JobsWorld()


def test_row_describes_a_query(world: JobsWorld) -> None:
    assert world.run(JOBS.get(["query", IDS[1]])) == {
        "duration_sec": 2.5,
        "id": ["query", IDS[1]],
        "info": {
            "client_address": "10.0.0.1",
            "client_port": 5001,
            "query": 'r.db("d").table("t")',
            "user": "ann",
        },
        "servers": ["small"],
        "type": "query",
    }


def test_delete_kills_the_query(world: JobsWorld) -> None:
    assert world.run(JOBS.get(["query", IDS[1]]).delete())["deleted"] == 1
    assert world.queries.killed == [IDS[1]]
    assert world.run(JOBS.get(["query", IDS[2]]).delete())["skipped"] == 1
    assert world.run(JOBS.get("x").delete())["skipped"] == 1
    assert world.queries.killed == [IDS[1]]


def test_only_queries_can_be_killed(world: JobsWorld) -> None:
    refused = world.run(JOBS.get(["index_construction", IDS[0]]).delete())
    assert refused["first_error"] == "Jobs of type `index_construction` cannot be interrupted."
    refused = world.run(JOBS.get(["query", IDS[0]]).update({"duration_sec": 0}))
    assert refused["first_error"] == (
        "The `rethinkdb.jobs` system table only allows deletions, not inserts or updates."
    )


def test_users_see_and_kill_only_their_own_queries(world: JobsWorld) -> None:
    world.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    world.user = "ann"
    with pytest.raises(ReqlPermissionError):
        world.run(JOBS.count())
    world.user = "admin"
    world.run(JOBS.grant("ann", {"read": True, "write": True}))
    world.user = "ann"
    assert world.run(JOBS["id"]) == [["query", IDS[1]]]
    assert world.run(JOBS.get(["query", IDS[0]]).delete())["skipped"] == 1
    assert world.run(JOBS.delete())["deleted"] == 1
    assert world.queries.killed == [IDS[1]]


def test_index_build_is_listed_until_ready(world: JobsWorld) -> None:
    world.make_table("t", [{"id": at, "a": at} for at in range(10)])
    world.machine.on_catalog = lambda effect: world.jobs.index_build_started(effect[2]) if effect[0] == 30 else None
    world.run(r.table("t").index_create("a"))
    world.passed_s += 7
    job = world.run(JOBS.filter({"type": "index_construction"}).nth(0))
    assert job["duration_sec"] == 7
    assert job["info"] == {"db": "test", "index": "a", "progress": 0, "table": "t"}
    while world.machine.build_step():
        pass
    assert world.run(JOBS.filter({"type": "index_construction"}).count()) == 0


def test_compaction_has_no_duration(world: JobsWorld) -> None:
    world.sizes["running_compactions"] = 1
    assert world.run(JOBS.filter({"type": "disk_compaction"}).pluck("duration_sec", "info", "servers")) == [
        {"duration_sec": None, "info": {}, "servers": ["small"]}
    ]


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (r.table("t").get(1).update({"a": r.row["b"] + 1}), 'r.table("t").get(1).update({a: r.add('),
        (r.expr(1), "r.expr(1)"),
    ],
)
def test_query_text(query: Any, text: str) -> None:
    from rethinkdb.ast import ReQLEncoder

    body = ReQLEncoder().encode([1, query, {}]).encode()
    printed = re.sub(r"\n *", "", query_text(body))  # where lines break depends on how many variables there were before
    assert printed.startswith(text[:20])


def test_text_of_invalid_or_oversized_query() -> None:
    assert query_text(b"[1]") == "[1]"
    assert query_text(b"\xff") == "�"
    assert query_text(b"[1,[99999,[]]]") == "[1,[99999,[]]]"
    long = orjson.dumps([1, "x" * MAX_QUERY_BYTES])
    assert query_text(long) == f"(a query of {len(long)} bytes)"
