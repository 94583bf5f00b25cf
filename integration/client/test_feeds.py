"""`watch` on one healthy server, and what stops a feed or a query on it."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest
from rethinkdb import errors, r

import rewinddb
from integration.kit.python_clients import running_queries
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("the clients choose their own server")

TASKS = r.table("tasks")
ENDLESS = r.range(10**12).filter(r.row < 0).count()


def new_ids(feed, count):
    return [feed.next(30)["new_val"]["id"] for _ in range(count)]


def insert_each(conn, ids):
    for key in ids:
        TASKS.insert({"id": key}).run(conn)


def test_position_continues_behind_the_last_change_that_was_returned(client, conn):
    with client.watch(TASKS) as feed:
        start = feed.position
        insert_each(conn, range(4))
        assert new_ids(feed, 1) == [0]
        change = feed.next(30)
    assert change == {"old_val": None, "new_val": {"id": 1}, "position": feed.position}
    with client.watch(TASKS, after=feed.position, include_initial=True) as feed:
        assert new_ids(feed, 2) == [2, 3]
    with client.watch(TASKS, after=start) as feed:
        assert new_ids(feed, 4) == [0, 1, 2, 3]


def test_only_the_last_initial_value_has_a_position(client, conn):
    insert_each(conn, range(30))
    with client.watch(TASKS, include_initial=True, max_batch_rows=4) as feed:
        assert len(new_ids(feed, 29)) == 29 and feed.position is None
        assert feed.next(30)["position"] == feed.position is not None


def test_refused_position_is_reported(client, conn):
    with client.watch(TASKS) as feed:
        position = feed.position
    r.table_drop("tasks").run(conn)
    r.table_create("tasks").run(conn)
    for after in (position, "nonsense"):
        with pytest.raises(rewinddb.ResumeError, match="Cannot resume"):
            client.watch(TASKS, after=after).next(30)


def test_dropped_table_ends_the_feed(client, conn):
    with client.watch(TASKS) as feed:
        r.table_drop("tasks").run(conn)
        with pytest.raises(errors.ReqlOpFailedError, match="does not exist"):
            feed.next(30)


def test_overflow_of_the_servers_queue_loses_nothing(client, conn):
    with client.watch(TASKS, changefeed_queue_size=5) as feed:
        insert_each(conn, range(60))
        assert new_ids(feed, 60) == list(range(60))


def test_timeout_leaves_the_feed_usable(client, conn):
    with client.watch(TASKS.get(1), deadline=0.1) as feed:
        with pytest.raises(TimeoutError) as caught:
            feed.next(0.3)
        assert not isinstance(caught.value, rewinddb.DeadlineError)
        insert_each(conn, [1])
        assert new_ids(feed, 1) == [1]


def test_feed_without_positions_works_and_says_that_it_cannot_resume(client, conn):
    with client.watch(TASKS.order_by(index="id").limit(1), changefeed_queue_size=5) as feed:
        insert_each(conn, [5])
        assert new_ids(feed, 1) == [5] and feed.position is None
        r.table_drop("tasks").run(conn)
        with pytest.raises(rewinddb.ResumeError, match="no positions"):
            feed.next(30)


def test_live_query(client, conn):
    with (
        client.watch(TASKS.count(), live=True) as later,
        client.watch(TASKS.count(), live=True, include_initial=True) as every,
    ):
        assert every.next(30)["new_val"] == 0
        insert_each(conn, [1])
        assert later.next(30) == every.next(30) == {"old_val": 0, "new_val": 1, "position": None}


def test_closing_a_feed_ends_the_loop_of_another_reader(client, conn):
    feed = client.watch(TASKS)
    with ThreadPoolExecutor() as pool:
        changes = pool.submit(list, feed)
        wait_until(changes.running)
        feed.close()
        assert changes.result(30) == []
    wait_until(lambda: not running_queries(conn, "changes"))


def test_left_or_dropped_blocking_feed_stops_on_the_server(url, conn):
    with rewinddb.Client(url) as client:
        feed = client.watch(TASKS)
        insert_each(conn, range(2))
        for change in feed:
            assert change["new_val"] == {"id": 0}
            break
        wait_until(lambda: not running_queries(conn, "changes"))
        insert_each(conn, [2])
        assert new_ids(feed, 2) == [1, 2]  # reading on resumes it
        del feed
        wait_until(lambda: not running_queries(conn, "changes"))


def test_cancellation_stops_only_the_cancelled_queries(url, conn):
    async def follow(client):
        async for _ in client.watch(TASKS.get("never")):
            pass

    async def until(condition):
        await asyncio.to_thread(wait_until, condition)

    async def main():
        async with rewinddb.AsyncClient(url) as client, client.watch(TASKS) as feed:
            tasks = [asyncio.create_task(one) for one in (ENDLESS.run(client), *(follow(client) for _ in range(20)))]
            await until(lambda: len(running_queries(conn, "never")) == 20 and running_queries(conn, "range"))
            for task in tasks:
                task.cancel()
            await until(lambda: not running_queries(conn, "never") and not running_queries(conn, "range"))
            await TASKS.insert({"id": 1}).run(client)
            assert (await anext(feed))["new_val"] == {"id": 1}
            assert r.db("rethinkdb").table("connections").count().run(conn) == 2

            await client.watch(TASKS.get("never")).__aenter__()
            gc.collect()
            await until(lambda: not running_queries(conn, "never"))

    asyncio.run(main())


def test_async_client_serves_one_event_loop_after_another(url, conn):
    client = rewinddb.AsyncClient(url)

    async def count():
        return await asyncio.gather(*(r.expr(number).run(client) for number in range(1200)))

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda _: asyncio.run(count()), range(4))) == [list(range(1200))] * 4
    wait_until(lambda: r.db("rethinkdb").table("connections").count().run(conn) == 1)


def test_cancelled_query_spares_a_connection_of_the_driver(server, url, conn):
    async def main():
        driver = type(r)()
        driver.set_loop_type("asyncio")
        async with await driver.connect("127.0.0.1", server.port) as shared:
            feed = await TASKS.changes().run(shared)
            for query in (TASKS.get(1), TASKS.get("never").changes(), r.error("unread")):
                task = asyncio.create_task(query.run(shared))
                await asyncio.sleep(0)
                task.cancel()
            await TASKS.insert({"id": 1}).run(shared)
            assert (await feed.next(wait=30))["new_val"] == {"id": 1}
            await asyncio.to_thread(wait_until, lambda: not running_queries(conn, "never"))

    asyncio.run(main())
