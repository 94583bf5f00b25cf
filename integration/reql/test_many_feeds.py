"""Ten thousand changefeeds or connections on one server, and clients that stop reading."""

import json
import resource

import pytest
from rethinkdb import r

from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver, encode, resident_bytes
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("it measures the process of one server")

MIB = 1 << 20
CONNECTIONS, FEEDS_EACH = 20, 500
QUERIES = {
    "table": lambda number: r.table("t").changes(),
    "filter": lambda number: r.table("t").filter(r.row["n"] >= 0).changes(),
    "row": lambda number: r.table("t").get(number % 100).changes(),
}


def open_feeds(pool, query_of):
    """Opens the feeds and sends a CONTINUE for each."""
    for at, driver in enumerate(pool.drivers):
        for number in range(FEEDS_EACH):
            driver.send(number + 1, encode(query_of(at * FEEDS_EACH + number)))
    opened = 0

    def handle(driver, token, body):
        nonlocal opened
        assert body.startswith(b'{"t":3,"r":[],'), body
        opened += 1
        driver.send(token, CONTINUE)

    return pool.listen(handle, lambda: opened == CONNECTIONS * FEEDS_EACH, 120)


def await_change(pool, stamp):
    """Waits until every feed has reported the change, and continues each."""
    waiting = {(driver, token + 1) for driver in pool.drivers for token in range(FEEDS_EACH)}

    def handle(driver, token, body):
        if stamp in body:
            waiting.discard((driver, token))
        driver.send(token, CONTINUE)

    return pool.listen(handle, lambda: not waiting, 120)


@pytest.mark.parametrize("kind", QUERIES)
def test_ten_thousand_feeds_fit_in_one_gibibyte(start, kind):
    server = start("--no-http")
    with server.connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n, "n": n, "stamp": "", "filling": "x" * 500} for n in range(100)]).run(conn)
        before = resident_bytes(server.pid)
        pool = DriverPool(server.port, CONNECTIONS)
        try:
            open_s = open_feeds(pool, QUERIES[kind])
            opened = resident_bytes(server.pid)
            took = []
            for number in range(3):
                stamp = f"stamp {number}"
                changed = r.table("t") if kind == "row" else r.table("t").get(5)
                changed.update({"stamp": stamp}).run(conn, durability="soft")
                took.append(await_change(pool, stamp.encode()))
            after = resident_bytes(server.pid)
        finally:
            pool.close()
        print(  # noqa: T201
            f"10,000 feeds on {kind}: opened in {open_s:.1f} s, notified in {min(took):.2f}-{max(took):.2f} s; "
            f"resident {before / MIB:.0f} MB before, {opened / MIB:.0f} MB with them, {after / MIB:.0f} MB at the end"
        )
        assert after < 1024 * MIB
        jobs = r.db("rethinkdb").table("jobs").filter({"type": "query"})
        wait_until(lambda: jobs.count().run(conn) <= 1, "the end of the feeds")


def read_all(server, conn, reader, rows):
    """Writes 20 KB rows in batches of 10 while the reader keeps up. Returns the peak resident memory."""
    received, highest = 0, 0
    for number in range(rows // 10):
        batch = [{"id": number * 10 + at, "filling": "x" * 20_000} for at in range(10)]
        r.table("t").insert(batch).run(conn, durability="soft")
        while received < (number + 1) * 10:
            for token, body in reader.receive():
                received += body.count(b'"new_val"')
                reader.send(token, CONTINUE)
        highest = max(highest, resident_bytes(server.pid))
    return highest


def test_stalled_reader_has_a_bounded_queue(start, tmp_path):
    rows, grown = 3000, []
    for has_stalled_reader in (False, True):
        server = start("--no-http", data_dir=tmp_path / str(has_stalled_reader))
        with server.connect() as conn:
            r.table_create("t").run(conn)
            stalled, reader = RawDriver(server.port), RawDriver(server.port)
            feed = r.table("t").changes(changefeed_queue_size=100)
            if has_stalled_reader:
                assert stalled.ask(encode(feed), 1).startswith(b'{"t":3')
                for _ in range(500):
                    stalled.send(1, CONTINUE)  # requests batches but never reads them
            assert reader.ask(encode(r.table("t").changes()), 1).startswith(b'{"t":3')
            reader.send(1, CONTINUE)
            before = resident_bytes(server.pid)
            grown.append(read_all(server, conn, reader, rows) - before)
            delivered, skipped = 0, 0
            while has_stalled_reader and delivered + skipped < rows:
                for _, body in stalled.receive():
                    for element in json.loads(body)["r"]:
                        if "error" in element:
                            skipped += int(element["error"].split()[-2])
                        else:
                            delivered += 1
        for driver in (stalled, reader):
            driver.close()
        server.stop()
    print(f"grown by {grown[0] / MIB:.0f} MB without, {grown[1] / MIB:.0f} MB with a stalled reader")  # noqa: T201
    assert grown[1] - grown[0] < 40 * MIB  # of 60 MB that were written
    assert skipped > rows / 2
    assert delivered + skipped == rows


def test_idle_connections_use_little_memory(start):
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    count = min(8_900, hard_limit - 500)  # the per-user limit, or the process's file limit
    server = start("--no-http")
    before = resident_bytes(server.pid)
    drivers = [RawDriver(server.port) for _ in range(count)]
    after = resident_bytes(server.pid)
    each = (after - before) / len(drivers)
    print(f"{len(drivers)} connections: {each / 1024:.1f} KiB each, {(after - before) / MIB:.0f} MB in all")  # noqa: T201
    assert each < 16 * 1024
    assert drivers[-1].ask(b"[1,5]") == b'{"t":1,"r":[5]}'
    for driver in drivers:
        driver.close()
    with server.connect() as conn:
        wait_until(
            lambda: r.db("rethinkdb").table("stats").get(["server", server_id(conn)]).run(conn)
            ["query_engine"]["client_connections"] <= 1,
            "the end of the connections",
        )  # fmt: skip


def server_id(conn):
    return conn.server()["id"]
