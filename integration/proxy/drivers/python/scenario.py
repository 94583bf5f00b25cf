"""A scenario of typical driver use, shared by all event loops of the official driver.

The scenario is a generator that is independent of any loop. It yields steps (`Query`, `Concurrent`, `Changefeed`,
`PartialRead`, `Reconnect`); a runner for each loop performs them and sends back the result or throws the error.
"""

import datetime
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from rethinkdb import r
from rethinkdb.errors import ReqlError, ReqlNonExistenceError, ReqlOpFailedError, ReqlQueryLogicError

ROWS = 1_500  # several batches
UTC = r.make_timezone("+00:00")


@dataclass
class Query:
    """Runs a query. The result is its value, with a cursor read into a list."""

    query: Any
    options: dict[str, Any] = field(default_factory=dict)


@dataclass
class Concurrent:
    """Runs queries concurrently on one connection. The result is the list of their values, in order."""

    queries: list[Any]


@dataclass
class Changefeed:
    """Opens a changefeed, runs the writes, reads `changes` changes and closes it. The result is the changes."""

    feed: Any
    writes: list[Any]
    changes: int


@dataclass
class PartialRead:
    """Reads `rows` rows of a cursor and closes it early. The result is those rows."""

    query: Any
    rows: int


class Reconnect:
    """Waits for noreply queries, closes the connection and opens another."""


Step = Query | Concurrent | Changefeed | PartialRead | Reconnect
Scenario = Generator[Step, Any]


def full_scenario() -> Scenario:
    """The whole scenario, in a database that it creates and drops."""
    yield Query(r.db_create("scenario"))
    table = r.db("scenario").table("items")
    assert (yield Query(r.db("scenario").table_create("items")))["tables_created"] == 1
    yield from _rows(table)
    yield from _types(table)
    yield from _errors(table)
    yield from _feeds(table)
    yield from _noreply(table)
    yield Query(r.db_drop("scenario"))


def _rows(table: Any) -> Scenario:
    rows = [{"id": n, "group": n % 7, "text": "x" * (n % 300)} for n in range(ROWS)]
    done = yield Query(table.insert(rows))
    assert (done["inserted"], done["errors"]) == (ROWS, 0), done
    read = yield Query(table, {"max_batch_rows": 40})
    assert sorted(row["id"] for row in read) == list(range(ROWS))
    assert (yield Query(table.get(3)))["group"] == 3
    assert (yield Query(table.get(-1))) is None
    done = yield Query(table.get(3).update({"group": r.row["group"] + 100}, return_changes=True))
    assert done["changes"][0]["new_val"]["group"] == 103, done
    yield Query(table.get(3).replace({"id": 3, "group": 3}))
    assert (yield Query(table.insert({"id": 3}, conflict="update")))["unchanged"] == 1
    yield Query(table.index_create("group"))
    assert [(entry["ready"]) for entry in (yield Query(table.index_wait("group")))] == [True]
    assert len((yield Query(table.get_all(3, index="group")))) == len(range(3, ROWS, 7))
    first = yield Query(table.order_by(index=r.desc("id")).limit(3)["id"])
    assert first == [ROWS - 1, ROWS - 2, ROWS - 3], first
    counts = yield Query(table.group("group").count())
    assert sum(counts.values()) == ROWS, counts
    answers = yield Concurrent([table.get(n)["id"] for n in range(40)] + [table.count(), table.between(5, 9)["id"]])
    assert answers[:40] == list(range(40)), answers
    assert answers[40] == ROWS, answers
    assert sorted(answers[41]) == [5, 6, 7, 8], answers
    assert len((yield PartialRead(table.order_by(index="id"), 60))) == 60
    big = "y" * 3_000_000
    yield Query(table.insert({"id": "big", "text": big}))
    assert (yield Query(table.get("big")["text"])) == big
    assert (yield Query(table.get("big").delete()))["deleted"] == 1


def _types(table: Any) -> Scenario:
    moment = datetime.datetime(2026, 2, 3, 4, 5, 6, 789_000, tzinfo=UTC)
    row = {"id": "kinds", "time": moment, "bytes": b"\0\xff\n", "none": None, "deep": {"list": [1, 2.5, "three", True]}}
    yield Query(table.insert(row))
    kept = yield Query(table.get("kinds"))
    assert {**kept, "bytes": bytes(kept["bytes"])} == row, kept
    raw = yield Query(table.get("kinds"), {"time_format": "raw", "binary_format": "raw"})
    assert raw["time"] == {"$reql_type$": "TIME", "epoch_time": 1770091506.789, "timezone": "+00:00"}, raw
    assert raw["bytes"] == {"$reql_type$": "BINARY", "data": "AP8K"}, raw
    point = yield Query(r.point(-122.4, 37.8))
    assert point == {"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [-122.4, 37.8]}, point
    profiled = yield Query(table.get("kinds")["none"], {"profile": True})
    assert profiled["value"] is None, profiled
    assert profiled["profile"], profiled
    yield Query(table.get("kinds").delete())


def _errors(table: Any) -> Scenario:
    yield from _refused(ReqlQueryLogicError, "Expected type STRING but found NUMBER.", r.expr("a") + 1)
    yield from _refused(ReqlNonExistenceError, "No attribute `missing` in object:", table.get(1)["missing"])
    yield from _refused(ReqlOpFailedError, "Table `scenario.none` does not exist.", r.db("scenario").table("none"))
    done = yield Query(table.insert({"id": 1}))
    assert done["first_error"].startswith("Duplicate primary key `id`:"), done
    rows = table.order_by(index="id").map(lambda row: r.branch(row["id"] < 500, row["id"], r.error("enough")))
    yield from _refused(ReqlError, "enough", rows)  # after some batches
    assert (yield Query(r.expr(1))) == 1


def _refused(kind: type[Exception], message: str, query: Any) -> Scenario:
    try:
        answer = yield Query(query, {"max_batch_rows": 50})
    except kind as error:
        assert error.message.startswith(message), error.message
        return
    raise AssertionError(f"{message!r} was expected, but it gave {answer!r}")


def _feeds(table: Any) -> Scenario:
    writes = [table.insert({"id": f"feed {n}", "n": n}) for n in range(5)] + [table.get("feed 0").delete()]
    changes = yield Changefeed(table.filter(r.row.has_fields("n")).changes(), writes, 6)
    assert [change["new_val"] and change["new_val"]["n"] for change in changes] == [0, 1, 2, 3, 4, None], changes
    changes = yield Changefeed(
        table.get("feed 1").changes(include_initial=True), [table.get("feed 1").update({"n": 9})], 2
    )
    assert changes[0] == {"new_val": {"id": "feed 1", "n": 1}}, changes
    assert changes[1]["new_val"]["n"] == 9, changes
    last = table.order_by(index=r.desc("id")).limit(2).changes(include_initial=True, include_states=True)
    changes = yield Changefeed(last, [table.insert({"id": "zzz"})], 5)
    assert [change.get("state") for change in changes] == ["initializing", None, None, "ready", None], changes
    assert changes[4]["new_val"]["id"] == "zzz", changes


def _noreply(table: Any) -> Scenario:
    yield Query(r.db("scenario").table_create("later"))
    later = r.db("scenario").table("later")
    for n in range(100):
        yield Query(later.insert({"id": n}, durability="soft"), {"noreply": True})
    yield Reconnect()
    assert (yield Query(later.count())) == 100
