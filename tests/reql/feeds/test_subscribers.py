"""Changefeeds through the real evaluator and connections, over a fake transport."""

from typing import Any

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import NotLeader
from rewinddb.reql.context.responses import NEEDS_FIBER
from rewinddb.reql.feeds.hub import FeedHub
from tests.call_tracing import profile
from tests.reql.conftest import SmallWorld
from tests.reql.feeds.kit import CONTINUE, QUERIES, STOP, Driver, FeedWorld, Server, T

CALLS_PER_ROUND, CALLS_PER_READER = 27, 17


@pytest.fixture
def server() -> Server:
    return Server()


def busy_fibers(server: Server) -> int:
    """Counts the queries that occupy a fiber."""
    return sum(query.fiber is not None for _, query in server.clients._queries())


def test_waiting_reader_uses_no_fiber(server: Server) -> None:
    driver = server.connect()
    assert driver.open_feed(1, T.changes()) == []
    driver.send(1, CONTINUE)
    assert (driver.read_responses(), busy_fibers(server), server.clients.active) == ([], 0, 1)
    server.write(T.get(1).update({"a": 7}))
    [(token, response)] = driver.read_responses()
    assert token == 1
    assert response == {"t": 3, "r": [{"old_val": {"id": 1, "a": 1}, "new_val": {"id": 1, "a": 7}}], "n": [1]}
    assert server.clients.active == 0


def test_queued_changes_are_returned_immediately(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    server.write(T.get(1).update({"a": 7}))
    server.write(T.get(2).delete())
    assert driver.read_responses() == []
    driver.send(1, CONTINUE)
    assert [element["new_val"] for element in driver.read_elements()] == [{"id": 1, "a": 7}, None]


@pytest.mark.parametrize("readers", [1, 21])
def test_delivering_a_change_takes_few_calls(server: Server, readers: int) -> None:
    """Counts calls from the CONTINUEs until the change is sent."""
    drivers = [server.connect() for _ in range(readers)]
    for driver in drivers:
        driver.open_feed(1, T.changes())
    calls: list[str] = []

    def note(called: Any, event: str, _: Any) -> None:
        if event == "call" and called.f_globals["__name__"].startswith(("rewinddb.proxy.", "rewinddb.reql.")):
            calls.append(called.f_code.co_qualname)

    for number in range(2):
        calls.clear()
        profile(lambda: [driver.send(1, CONTINUE) for driver in drivers], note)
        server.world.run(T.get(1).update({"a": number + 7}))
        profile(server.world.deliver, note)
        for driver in drivers:
            assert [element["new_val"]["a"] for element in driver.read_elements()] == [number + 7]
    assert len(calls) <= CALLS_PER_ROUND + readers * CALLS_PER_READER, calls


def test_identical_feeds_get_identical_responses(server: Server) -> None:
    drivers = [server.connect() for _ in range(3)]
    for driver in drivers:
        driver.open_feed(1, T.changes())
        driver.send(1, CONTINUE)
    server.write(T.get(1).update({"a": 7}))
    frames = {driver.wire.written for driver in drivers}
    assert len(frames) == 1
    assert len(drivers[0].read_elements()) == 1


def test_changes_during_a_pause_share_one_response(server: Server) -> None:
    world, clock = server.world, server.clock
    world.feeds = FeedHub(
        world.machine.watched.add, world.machine.watched.discard, world.soon.append, clock.callLater, clock.seconds
    )
    world.machine.on_changes = world.feeds.on_changes
    drivers = [server.connect() for _ in range(3)]
    for driver in drivers:
        driver.open_feed(1, T.changes())
        driver.send(1, CONTINUE)
    server.write(T.get(1).update({"a": 10}))
    assert [len(driver.read_elements()) for driver in drivers] == [1, 1, 1]
    for number in range(4):
        server.write(T.get(1).update({"a": 20 + number}))
        for driver in drivers[:2]:
            if not number:
                driver.send(1, CONTINUE)
            assert driver.read_responses() == []
    clock.advance(1)
    for driver in drivers[:2]:
        assert [element["new_val"]["a"] for element in driver.read_elements()] == [20, 21, 22, 23]
    clock.advance(1)
    drivers[2].send(1, CONTINUE)
    assert len(drivers[2].read_elements()) == 4


WRITES = [
    T.get(1).update({"a": 7}),
    T.get(2).delete(),
    T.insert({"id": 20, "a": 5, "b": 2}),
    T.update({"a": r.row["a"] + 1}),
    T.get(1).update({"a": 0}),
    T.filter(r.row["id"] > 5).delete(),
]


@pytest.mark.parametrize("name", QUERIES)
def test_all_ways_to_read_a_feed_agree(server: Server, name: str) -> None:
    """Reads before or after each change, alone or with other readers, and directly from the cursor."""
    query = QUERIES[name]
    eager, second, lazy = server.connect(), server.connect(), server.connect()
    elements: dict[Driver, list[Any]] = {driver: driver.open_feed(1, query) for driver in (eager, second, lazy)}
    answer = server.world.start(query)
    plain = [orjson.loads(item) for item in answer.items]
    cursor: Any = answer.cursor

    def receive(driver: Driver) -> None:
        for _, response in driver.read_responses():
            elements[driver] += response["r"]
            driver.send(1, CONTINUE)

    for driver in (eager, second):
        driver.send(1, CONTINUE)
        receive(driver)
    for write in WRITES:
        server.write(write)
        for driver in (eager, second, eager, second):
            receive(driver)
    lazy.send(1, CONTINUE)
    for _ in range(4):
        receive(lazy)
        plain += [orjson.loads(item) for item in cursor.first_batch().items]
    assert elements[second] == elements[eager]
    if name == "union":  # two feeds side by side
        for received in (*elements.values(), plain):
            received.sort(key=repr)
    if name != "first":  # a limit feed may report only the net effect
        assert elements[lazy] == elements[eager] == plain
    assert len(elements[eager]) >= 2
    assert busy_fibers(server) == 0


def open_twice(world: FeedWorld, first: Any, second: Any) -> tuple[Any, Any]:
    return world.start(first).cursor, world.start(second).cursor


def is_shared(first: Any, second: Any) -> bool:
    """Whether the second query's feed reuses the output of the first."""
    world = FeedWorld()
    one, other = open_twice(world, first, second)
    world.run(T.get(1).update({"a": 8}))
    assert one.listen(list) is NEEDS_FIBER
    answer = one.next_changes()
    body = other.listen(list)
    if body is NEEDS_FIBER:
        return False
    assert orjson.loads(body)["r"] == [orjson.loads(item) for item in answer.items]
    return True


def test_identical_feeds_share_their_output():
    assert is_shared(T.filter(r.row["a"] > 1).changes(), T.filter(r.row["a"] > 1).changes())
    assert is_shared(T.pluck("a").changes(), T.pluck("a").changes())
    assert is_shared(T.filter({"a": 8}).changes(squash=False), T.filter({"a": 8}).changes(squash=False))


@pytest.mark.slow
def test_different_feeds_do_not_share_output():
    assert not is_shared(T.filter(r.row["a"] > 1).changes(), T.filter(r.row["a"] > 2).changes())
    assert not is_shared(T.pluck("a").changes(), T.pluck("id").changes())
    assert not is_shared(T.pluck("a").changes(), T.pluck("a").changes(include_types=True))
    now = T.filter(r.row["a"] > r.now().to_epoch_time().mod(1)).changes()
    assert not is_shared(now, now)
    default = T.filter(lambda row: row["a"] > 1, default=r.error()).changes()
    assert not is_shared(default, default)


def test_feed_on_a_redefined_index_does_not_share_output():
    world = FeedWorld()
    query = T.get_all(8, index="a").changes()
    world.run(T.index_create("a"))
    one = world.start(query).cursor
    world.run(T.index_drop("a"))
    world.run(T.index_create("a", r.row["id"]))
    other = world.start(query).cursor
    world.run(T.get(8).update({"b": 1}))
    assert one.next_changes() is None
    assert len(other.next_changes().items) == 1


def test_stop_ends_a_waiting_feed(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, CONTINUE)
    driver.send(1, STOP)
    assert [response["t"] for _, response in driver.read_responses()] == [2, 2]
    assert server.world.feeds.open_count == 0
    server.write(T.get(1).update({"a": 7}))
    assert driver.read_responses() == []


def test_a_lost_connection_ends_its_feeds(server: Server) -> None:
    driver = server.connect()
    for token in range(3):
        driver.open_feed(token, T.changes())
        driver.send(token, CONTINUE)
    driver.connection.connection_lost(None)
    assert (server.world.feeds.open_count, len(server.clients.connections)) == (0, 0)
    server.write(T.get(1).update({"a": 7}))


def test_waiting_feed_can_be_killed(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, CONTINUE)
    [running] = server.clients.running()
    assert server.clients.kill(running.query_id)
    [(token, response)] = driver.read_responses()
    assert (token, response["t"]) == (1, 18)
    assert "jobs" in response["r"][0]
    assert server.world.feeds.open_count == 0


def test_pipelined_continues_each_get_a_batch(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, CONTINUE, CONTINUE)
    server.write(T.get(1).update({"a": 7}))
    assert len(driver.read_elements()) == 1
    server.write(T.get(1).update({"a": 8}))
    assert len(driver.read_elements()) == 1
    server.write(T.get(1).update({"a": 9}))
    assert driver.read_elements() == []


def test_noreply_continue_gets_no_response(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, b'[2,null,{"noreply":true}]')
    server.write(T.get(1).update({"a": 7}))
    assert driver.read_responses() == []
    driver.send(1, CONTINUE)
    server.write(T.get(1).update({"a": 8}))
    assert [element["new_val"]["a"] for element in driver.read_elements()] == [8]


def test_dropped_table_fails_a_waiting_feed(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, CONTINUE)
    server.world.feeds.on_table_dropped(server.world.machine.catalog.next_id - 1)
    server.world.deliver()
    [(_, response)] = driver.read_responses()
    assert (response["t"], response["e"]) == (18, 4100000)
    assert server.world.feeds.open_count == 0


def test_max_batch_rows_splits_responses(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes(), max_batch_rows=2)
    server.write(T.update({"a": 50}))
    sizes = []
    for _ in range(5):
        driver.send(1, CONTINUE)
        sizes.append(len(driver.read_elements()))
    assert sizes == [2, 2, 2, 2, 1]


def test_overflow_reports_the_number_of_skipped_changes(server: Server) -> None:
    driver, other = server.connect(), server.connect()
    driver.open_feed(1, T.changes(changefeed_queue_size=3))
    other.open_feed(1, T.changes())
    for number in range(10):
        server.write(T.get(1).update({"a": 10 + number}))
    driver.send(1, CONTINUE)
    error, *rest = driver.read_elements()
    assert error == {"error": "Changefeed cache over array size limit, skipped 8 elements."}
    assert [element["new_val"]["a"] for element in rest] == [18, 19]
    driver.send(1, CONTINUE)
    other.send(1, CONTINUE)
    assert len(other.read_elements()) == 10
    server.write(T.get(1).update({"a": 99}))
    assert [element["new_val"]["a"] for element in driver.read_elements()] == [99]


@pytest.mark.parametrize("name", ["all", "filter", "after", "union"])
def test_changes_are_queued_while_the_client_is_not_reading(server: Server, name: str) -> None:
    driver = server.connect()
    assert driver.open_feed(1, QUERIES[name]) == []
    driver.send(1, CONTINUE, CONTINUE, CONTINUE)
    driver.connection.pause_writing()
    for number in range(4):
        server.write(T.get(1).update({"a": 10 + number}))
    assert driver.read_responses() == []
    driver.connection.resume_writing()
    assert {element["new_val"]["a"] for element in driver.read_elements()} == {10, 11, 12, 13}
    server.write(T.get(1).update({"a": 20}))
    assert {element["new_val"]["a"] for element in driver.read_elements()} == {20}


def test_stop_is_answered_after_a_postponed_continue(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, T.changes())
    driver.send(1, CONTINUE)
    driver.connection.pause_writing()
    driver.send(1, STOP)
    server.write(T.get(1).update({"a": 10}))
    driver.connection.resume_writing()
    assert [response["t"] for _, response in driver.read_responses()] == [3, 2]
    assert server.world.feeds.open_count == 0


@pytest.mark.parametrize(
    ("query", "first_batch"),
    [
        (r.map(T.changes(), r.range(), lambda change, number: number), []),
        (r.map(r.range(), T.limit(0).coerce_to("array").union(T.changes()), lambda number, change: number), []),
        (T.changes().union(r.range(600), interleave=lambda row: row), list(range(600))),
        (T.filter(False).union(r.range(2), interleave=lambda row: row), [0, 1]),  # noqa: FBT003
    ],
)
def test_idle_feed_blocks_neither_its_query_nor_others(server: Server, query: Any, first_batch: list[Any]) -> None:
    """The query must not spin, and streams combined with the feed must still be returned."""
    driver = server.connect()
    driver.send(1, ReQLEncoder().encode([1, query]).encode())
    assert driver.read_elements() == first_batch
    driver.send(2, b"[1,5]")
    assert driver.read_elements() == [5]


def test_map_over_feed_and_range_resumes_on_change(server: Server) -> None:
    driver = server.connect()
    driver.open_feed(1, r.map(T.changes()["new_val"]["id"], r.range(), lambda key, number: [key, number]))
    driver.send(1, CONTINUE)
    for key in (30, 31):
        server.write(T.insert({"id": key}))
    driver.send(1, CONTINUE)
    assert driver.read_elements() == [[30, 0], [31, 1]]


def test_row_mapped_to_null_is_omitted(server: Server) -> None:
    server.write(T.get(1).update({"a": None}))
    driver = server.connect()
    first_batch = driver.open_feed(1, T.get_all(1, 2)["a"].changes(include_initial=True))
    assert first_batch == [{"new_val": 2}]
    driver.open_feed(2, T.map(lambda row: row["a"].default(None)).changes(include_types=True))
    driver.send(2, CONTINUE)
    server.write(T.insert({"id": 30, "a": None}))
    server.write(T.get(30).update({"a": 5}))
    server.write(T.get(30).delete())
    driver.send(2, CONTINUE)
    assert driver.read_elements() == [
        {"old_val": None, "new_val": 5, "type": "add"},
        {"old_val": 5, "new_val": None, "type": "remove"},
    ]


def test_is_empty_waits_for_the_first_change_without_polling(server: Server) -> None:
    driver = server.connect()
    calls = server.clock.getDelayedCalls()
    driver.send(1, ReQLEncoder().encode([1, T.changes().is_empty()]).encode())
    server.clock.advance(1)
    assert driver.read_responses() == []
    assert server.clock.getDelayedCalls() == calls
    server.write(T.get(1).update({"a": 7}))
    server.clock.advance(0)
    assert driver.read_responses() == [(1, {"t": 1, "r": [False]})]
    assert server.clients.active == 0


@pytest.mark.parametrize(
    ("query", "message", "path"),
    [
        (T.union(T).limit(2), "Cannot call `changes` on a slice of a union.", [0, 0]),
        (T.union(r.expr([1])).limit(2), "Cannot call `changes` on an eager stream.", [0]),
        (T.union(T).limit(2).map(lambda row: row), "Changefeeds are not supported on queries that have a transf", [0]),
        (T.limit(2).pluck("a"), "Changefeeds are not supported on queries that have a transformation following", [0]),
        (T.skip(2).pluck("a"), "Changefeeds are not supported on queries that have a transformation following", [0]),
        (T.limit(2).filter(True), "Cannot get changes on the first elements of an unordered stream.", []),  # noqa: FBT003
    ],
)
def test_unsupported_slices_are_rejected(server: Server, query: Any, message: str, path: list[int]) -> None:
    driver = server.connect()
    driver.send(1, ReQLEncoder().encode([1, query.changes()]).encode())
    [(_, response)] = driver.read_responses()
    assert response["t"] == 18
    assert response["r"][0].startswith(message)
    assert response["b"] == path
    assert server.world.feeds.open_count == 0


def test_nested_unions_apply_their_operations(server: Server) -> None:
    whole = T.get_all(1).union(T.get_all(1)).filter(r.row["a"] < 9).union(T.between(0, 3)).map(r.row["a"] * 2)
    driver = server.connect()
    driver.open_feed(1, whole.changes())
    driver.send(1, CONTINUE)
    server.write(T.get(1).update({"a": 7}))
    elements = driver.read_elements()
    assert elements == [{"old_val": 2, "new_val": 14}] * 3
    driver.send(1, CONTINUE)
    server.write(T.get(1).update({"a": 10}))
    elements = sorted(driver.read_elements(), key=lambda element: element["new_val"] or 0)
    assert elements == [{"old_val": 14, "new_val": None}] * 2 + [{"old_val": 14, "new_val": 20}]


def test_feed_needs_the_leader_even_in_outdated_mode() -> None:
    world = SmallWorld()
    world.make_table("t", [])
    world.log.can_serve = world.log.has_lease = False
    rows = r.table("t", read_mode="outdated")
    assert world.run(rows) == []
    for query in (rows, rows.get(1), rows.order_by(index="id").limit(1)):
        with pytest.raises(NotLeader):
            world.run(query.changes())
