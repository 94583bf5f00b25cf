"""What `run` and `stream` return and raise, on both clients and one healthy server."""

import enum
import pickle
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import TypedDict
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from rethinkdb import errors, r

import rewinddb
from integration.kit.clusters import free_port
from integration.kit.python_clients import running_queries, url_of
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("the clients choose their own server")

TASKS = r.table("tasks")
ENDLESS = r.range(10**12).filter(r.row < 0).count()
SECRET = "hunter2"


class State(enum.Enum):
    OPEN = "open"


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


FIELDS = {
    "id": (UUID, uuid4()),
    "state": (State, State.OPEN),
    "at": (datetime, datetime(2026, 3, 1, 12, 0, 0, 123000, timezone(-timedelta(hours=3, minutes=30)))),
    "due": (date, date(2026, 3, 2)),
    "price": (Decimal, Decimal("0.10")),
    "data": (bytes, b"\x00\xff"),
    "rights": (Rights, Rights.READ | Rights.WRITE),
    "pair": (tuple[int, float], (2**53, 2.0)),
    "labels": (set[str], {"a", "b"}),
    "note": (str | None, None),
}
TYPES = {name: kind for name, (kind, _) in FIELDS.items()}
VALUES = {name: value for name, (_, value) in FIELDS.items()}
MODELS = {
    "dataclass": dataclass(type("Task", (), {"__annotations__": TYPES})),
    "TypedDict": TypedDict("Task", TYPES),
    "struct": msgspec.defstruct("Task", list(TYPES.items()), rename={"due": "dueOn"}),
    "pydantic": pydantic.create_model("Task", **{name: (kind, ...) for name, kind in TYPES.items()}),
}


def test_run_returns_complete_values(client):
    rows = [{"id": number} for number in range(500)]
    assert TASKS.insert(rows).run(client)["inserted"] == 500
    assert TASKS.order_by(index="id").run(client, max_batch_rows=7) == rows
    assert TASKS.filter({"id": -1}).run(client) == []
    assert TASKS.get(-1).run(client) is None
    assert TASKS.group(r.row["id"] % 2).count().run(client) == {0: 250, 1: 250}
    assert TASKS.count().run(client, profile=True).keys() == {"value", "profile"}
    assert r.epoch_time(1).run(client, time_format="raw")["epoch_time"] == 1


@pytest.mark.parametrize("kind", MODELS)
def test_rows_come_back_as_they_went_in(client, conn, kind):
    tasks, task = rewinddb.table("tasks", MODELS[kind]), MODELS[kind](**VALUES)
    with client.watch(tasks) as feed:
        tasks.insert([task]).run(client)
        assert feed.next(30)["new_val"] == task
    assert tasks.get(VALUES["id"]).run(client) == task
    assert tasks.filter({"state": State.OPEN}).order_by("id").run(client) == list(client.stream(tasks)) == [task]
    assert tasks[0]["at"].run(client).utcoffset() == VALUES["at"].utcoffset()
    assert TASKS[0]["at"].run(conn).utcoffset() == VALUES["at"].utcoffset()
    assert tasks.pluck("price").run(client) == [{"price": "0.10"}]

    tasks.update({"state": SECRET[:2], "note": SECRET}).run(client)
    with pytest.raises(rewinddb.RowTypeError, match="state") as caught:
        tasks.run(client)
    assert caught.value.row["note"] == SECRET and SECRET not in "".join(traceback.format_exception(caught.value))


def test_times_are_rounded_to_milliseconds(client):
    for year in (1400, 1969, 2026, 9999):
        assert r.expr(datetime(year, 1, 2, 3, 4, 5, 678901, UTC)).run(client) == datetime(
            year, 1, 2, 3, 4, 5, 679000, UTC
        )


def test_write_errors_raise_with_the_result(client):
    TASKS.insert({"id": 1}).run(client)
    with pytest.raises(rewinddb.WriteError, match="Duplicate primary key") as caught:
        TASKS.insert([{"id": 1}, {"id": 2}]).run(client)
    assert pickle.loads(pickle.dumps(caught.value)).result.items() >= {"errors": 1, "inserted": 1}.items()
    with pytest.raises(rewinddb.WriteError, match="2 rows failed"):
        r.expr({"both": [TASKS.insert({"id": 1}), TASKS.insert({"id": 2})]}).run(client)
    lookalike = {"id": 3, "errors": 1, "inserted": 0, "first_error": "only data"}
    assert TASKS.insert(lookalike, return_changes=True).run(client)["inserted"] == 1
    assert TASKS.get(3).run(client) == lookalike


@pytest.mark.parametrize(
    "query",
    [
        r.db("rethinkdb").table("users").insert({"id": "admin", "password": SECRET}),
        r.db("rethinkdb").table("users").insert({"id": "app", "password": [SECRET]}),
        r.table("missing").insert({"password": SECRET}),
        r.expr({"password": SECRET})["other"],
        r.expr(SECRET).add(1),
        TASKS.filter(lambda row: row["token"] == SECRET, unknown_option=SECRET),
    ],
)
def test_no_error_shows_a_password(client, query):
    with pytest.raises(errors.ReqlError) as caught:
        query.run(client)
    assert SECRET not in repr(caught.value) + "".join(traceback.format_exception(caught.value))


def test_errors_have_the_drivers_classes_and_show_the_failed_term(client):
    with pytest.raises(errors.ReqlNonExistenceError) as caught:
        r.expr([TASKS.get("key").default({})["name"]]).run(client)
    assert caught.value.__notes__ == ["In: r.table('tasks').get(...).default({...})['name']"]
    with pytest.raises(errors.ReqlOpFailedError, match="does not exist"):
        r.table("missing").insert({}).run(client)


def test_login(open_client, server, conn):
    password = "pässwörd/@:%€"
    r.db("rethinkdb").table("users").insert({"id": "app", "password": password}).run(conn)
    assert r.expr(1).run(open_client(url_of(server.port), user="app", password=password)) == 1
    with pytest.raises(errors.ReqlAuthError, match="Wrong password"):
        r.expr(1).run(open_client(url_of(server.port), user="app", password=SECRET, deadline=3600))


def test_unreachable_hosts_are_skipped_or_named(open_client, server):
    dead = free_port()
    for _ in range(4):  # a client starts at a random host
        assert r.expr(1).run(open_client(url_of(dead, server.port))) == 1
    with pytest.raises(rewinddb.DeadlineError, match=f"0.3 seconds.*127.0.0.1:{dead}: Cannot connect"):
        TASKS.insert({}).run(open_client(url_of(dead), deadline=0.3))


def test_deadline_stops_the_query_on_the_server(client, conn):
    with pytest.raises(rewinddb.DeadlineError) as caught:
        ENDLESS.run(client, deadline=0.2)
    assert isinstance(caught.value, TimeoutError)
    wait_until(lambda: not running_queries(conn, "range"))
    assert r.expr(1).run(client) == 1


def test_slow_query_is_not_taken_for_a_frozen_member(client, conn):
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(ENDLESS.run, client, deadline=4.5)
        [job] = wait_until(lambda: running_queries(conn, "range"))
        time.sleep(3.7)
        assert [one["id"] for one in running_queries(conn, "range")] in ([job["id"]], [])
        assert "failure" not in str(slow.exception())


def test_stream_reads_lazily_and_stops_when_closed(client, conn):
    with client.stream(r.range(), max_batch_rows=10) as numbers:
        assert [next(numbers) for _ in range(25)] == list(range(25))
        assert r.expr(1).run(client) == 1
    assert list(numbers) == []
    wait_until(lambda: not running_queries(conn, "range"))
    assert list(client.stream(r.expr([1, 2]))) == [1, 2]
    with pytest.raises(errors.ReqlDriverError, match="not a sequence"):
        client.stream(TASKS.count())


def test_failed_stream_never_looks_complete(client):
    numbers = client.stream(r.range(10**5).map(lambda n: r.branch(n < 3000, n, r.error("broken"))), max_batch_rows=500)
    with pytest.raises(errors.ReqlUserError):
        list(numbers)
    with pytest.raises(rewinddb.ResumeError):
        next(numbers)


def test_run_refuses_what_has_no_complete_value(client, conn):
    with pytest.raises(errors.ReqlDriverError, match="watch"):
        TASKS.changes().run(client)
    wait_until(lambda: not running_queries(conn, "changes"))
    with pytest.raises(errors.ReqlDriverError, match="noreply"):
        TASKS.insert({}).run(client, noreply=True)


def test_what_the_server_would_ignore_is_refused(client):
    with pytest.raises(errors.ReqlDriverError, match="deadline"):
        TASKS.run(client, timeout=1)
    for query, options in ((r.db("test"), {}), (TASKS.changes(), {}), (TASKS, {"include_states": True})):
        with pytest.raises(errors.ReqlDriverError, match="`stream` reads any other feed"):
            client.watch(query, **options)


def test_tags_apply_to_their_own_block_and_thread(client):
    outer, inner = uuid4().hex, uuid4().hex
    with rewinddb.tags(request=outer, user="u"):
        with rewinddb.tags(request=inner):
            TASKS.insert({"id": 1}).run(client, tags={"step": "1"})
        thread = threading.Thread(target=lambda: TASKS.insert({"id": 2}).run(client))
        thread.start()
        thread.join()
        TASKS.insert({"id": 3}).run(client)
    TASKS.insert({"id": 4}).run(client)
    r.undo(tags={"request": inner, "user": "u", "step": "1"}, since="-1h").run(client)
    r.undo(tags={"request": outer}, since="-1h").run(client)
    assert TASKS.order_by("id")["id"].run(client) == [2, 4]


def test_closing_fails_running_and_later_queries(client, conn):
    with ThreadPoolExecutor() as pool:
        running = pool.submit(ENDLESS.run, client)
        wait_until(lambda: running_queries(conn, "range"))
        client.close()
        assert "closed" in str(running.exception())
    with pytest.raises(errors.ReqlDriverError, match="closed"):
        r.expr(1).run(client)
    wait_until(lambda: r.db("rethinkdb").table("connections").count().run(conn) == 1)
