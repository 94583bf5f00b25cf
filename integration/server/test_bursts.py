"""What a client multiplies waits or overflows, and does not exhaust the server."""

import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psutil
import pytest
from rethinkdb import errors, r

from benchmarks import app_user
from integration.kit.bursts import log_in_at_once, receive, send_at_once, watching
from integration.kit.deployed.deployment import PASSWORD
from integration.kit.raw_driver import RawDriver, encode
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("it measures the processes of its server")

SYSTEM, T = r.db("rethinkdb"), r.table("t")
LIMIT_BYTES = 320 << 20


def limited(start, tmp_path, readers=0):
    config = tmp_path / "limited.yaml"
    config.write_text(f"limits: {{memory_bytes: {LIMIT_BYTES * (1 + readers)}}}\nstorage: {{cache_bytes: 20_000_000}}")
    return start("--config", str(config), "--readers", str(readers))


def test_bursts_through_a_follower_are_answered(deployment):
    """TLS logins, and then reads of the past by a user who may only read, at more targets than can be open."""

    def log_in(sock):
        sock.sendall(struct.pack(f"<II{len(PASSWORD)}sI", 0x400C2D20, len(PASSWORD), PASSWORD.encode(), 0x7E6970C7))
        assert (yield from receive(sock, 1)) == [b"SUCCESS"]

    follower = deployment.followers()[0]
    assert log_in_at_once(follower.driver_port, 100, log_in) == 100
    with follower.connect() as conn:
        r.table_create("t").run(conn)
        SYSTEM.table("users").insert({"id": "shop", "password": "secret"}).run(conn)
        T.grant("shop", {"read": True}).run(conn)
        latest = SYSTEM.table("recovery_targets").get("latest")["log_index"]
        targets = []
        for price in range(14):
            T.insert({"id": 1, "price": price}, conflict="replace").run(conn)
            targets.append(f"index:{latest.run(conn)}")

    def read(target):
        with follower.connect(user="shop", password="secret") as conn:
            versions = SYSTEM.table("history").get(["test", "t", 1])["versions"].count()
            return T.get(1)["price"].run(conn, at=target), versions.run(conn)

    with ThreadPoolExecutor(2 * len(targets)) as pool:
        assert list(pool.map(read, targets * 2)) == [(price, 14) for price in range(14)] * 2


def test_reads_of_history_wait_for_few_workers_and_end_with_their_connection(start):
    server = start("--readers", "0")
    conn = server.connect()
    r.table_create("t").run(conn)
    T.insert({"id": 1}).run(conn)
    versions = SYSTEM.table("history").get(["test", "t", 1])["versions"].count()
    with closing(RawDriver(server.port)) as driver, watching(server.pid) as peaks:
        assert set(send_at_once(driver, [encode(versions)] * 30)) == {b'{"t":1,"r":[1]}'}
        for token in range(1000):
            driver.send(token, encode(versions))
        wait_until(lambda: SYSTEM.table("jobs").count().run(conn) > 500, "the waiting requests")
    assert peaks.descendants <= 8  # with the process that forks the workers, and some that have just ended
    wait_until(lambda: SYSTEM.table("jobs").count().run(conn) == 1, "the end of the requests")
    with watching(server.pid):
        assert versions.run(conn) == 1
    assert len(psutil.Process(server.pid).children(recursive=True)) <= 3


@pytest.mark.parametrize("readers", [0, 1])
def test_unread_feeds_overflow_before_a_write_fails(start, tmp_path, readers):
    server = limited(start, tmp_path, readers)
    conn, stalled, names = server.connect(), server.connect(), ["a", "b", "c", "small"]
    r.expr(names).for_each(lambda name: r.table_create(name)).run(conn)
    feeds = [r.table(name).changes().run(stalled) for name in names]
    r.table("small").insert([{"id": 1}]).run(conn)
    r.table("small").insert([{"id": 2}]).run(conn)
    with watching(server.pid) as peaks:
        for turn in range(50):  # 200 MB of old and new rows for each feed
            for name in names[:3]:
                rows = r.range(200).map({"id": r.row, "turn": turn, "text": "x" * 10_000})
                assert not r.table(name).insert(rows, conflict="replace", durability="soft").run(conn)["errors"]
    assert peaks.server_bytes < 1.25 * LIMIT_BYTES * (1 + readers)
    assert [feeds[-1].next()["new_val"]["id"] for _ in range(2)] == [1, 2]
    error = next(change["error"] for change in feeds[0] if "error" in change)
    assert "skipped" in error


def test_largest_cursors_are_closed_at_the_memory_limit(start, tmp_path):
    server = limited(start, tmp_path)
    conn = server.connect()
    r.table_create("t").run(conn)
    T.insert([{"id": key} for key in range(100)]).run(conn)
    small = T.run(conn, max_batch_rows=10)
    texts = r.range(2000).map(lambda n: n.coerce_to("string") + "x" * 3000).coerce_to("array")  # 6 MB
    with watching(server.pid) as peaks:
        large = [
            texts.do(lambda held: T.map(lambda row: held[row["id"]])).run(conn, max_batch_rows=10) for _ in range(80)
        ]
    assert peaks.server_bytes < 1.25 * LIMIT_BYTES
    assert len(list(small)) == 100
    with pytest.raises(errors.ReqlResourceLimitError, match="memory limit"):
        list(map(list, large))


def test_cursors_that_are_read_at_once_all_reach_their_end(start, tmp_path):
    server = limited(start, tmp_path)
    conn = server.connect()
    r.table_create("t").run(conn)
    T.insert([{"id": key, "text": "x" * 500} for key in range(3000)]).run(conn)
    with closing(RawDriver(server.port)) as driver, watching(server.pid) as peaks:
        responses = send_at_once(driver, [encode(T)] * 600, continues=True)
    assert {response[:6] for response in responses} == {b'{"t":2'}
    assert peaks.server_bytes < LIMIT_BYTES


@pytest.mark.parametrize("large", [T.coerce_to("array"), r.table("wide").get(1)], ids=["scan", "get"])
def test_client_that_reads_no_responses_is_disconnected_at_the_memory_limit(start, tmp_path, large):
    server = limited(start, tmp_path)
    conn = server.connect()
    for name, rows in (("t", 8), ("wide", 1)):
        r.table_create(name).run(conn)
        r.table(name).insert([{"id": key + 1, "text": "x" * (8_000_000 // rows)} for key in range(rows)]).run(conn)
    with ExitStack() as stack:
        drivers = [stack.enter_context(closing(RawDriver(server.port))) for _ in range(300)]
        with watching(server.pid) as peaks:
            for driver in drivers:
                driver.send(1, encode(large))

            def serves_reader_and_has_closed_many():
                assert r.range(50_000).count().run(conn) == 50_000
                return server.output.count("it holds too much memory") >= 50

            wait_until(serves_reader_and_has_closed_many, "50 closed connections")
    assert peaks.server_bytes < LIMIT_BYTES * 8 / 7  # the container for which `auto` gives this limit


def test_client_that_opens_feeds_without_end_is_disconnected_at_the_memory_limit(start, tmp_path):
    server = limited(start, tmp_path)
    conn, body = server.connect(), encode(T.filter(r.row["n"] > 0).changes())
    r.table_create("t").run(conn)
    feed = T.changes().run(conn)
    with closing(RawDriver(server.port)) as driver, watching(server.pid) as peaks, pytest.raises(ConnectionError):
        for first in range(0, 200_000, 500):
            for token in range(first, first + 499):
                driver.send(token, body)
            driver.ask(body, first + 499)
    assert peaks.server_bytes < 1.25 * LIMIT_BYTES
    T.insert({"id": 1}).run(conn)
    assert feed.next()["new_val"] == {"id": 1}


def test_many_scans_wait_for_each_other_near_the_memory_limit(start, tmp_path):
    server = limited(start, tmp_path)
    conn = server.connect()
    r.table_create("t").run(conn)
    T.insert(r.range(600).map(lambda key: {"id": key, "items": [{"n": n} for n in range(40)]})).run(conn)
    scan = T.map(lambda row: row["items"].sum("n")).sum()  # each holds a decoded chunk of 3 MB whenever it yields
    with closing(app_user.driver(server.port)) as driver, watching(server.pid) as peaks:
        responses = send_at_once(driver, [encode(scan)] * 500)
    assert set(responses) == {b'{"t":1,"r":[468000]}'}
    assert peaks.server_bytes < LIMIT_BYTES  # all at once would take 1.2 GB


def test_compiled_patterns_stay_within_the_memory_limit(start, tmp_path):
    server = limited(start, tmp_path)
    with server.connect() as conn, watching(server.pid) as peaks:
        for number in range(300):
            assert r.expr("a").match(rf"\pL{{80}}{number}").run(conn) is None
    assert peaks.server_bytes < LIMIT_BYTES
