"""Undoing a wrong bulk update from the command line while clients keep writing."""

import json
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from rethinkdb import errors, r

import rewinddb  # noqa: F401  (adds `undo` to the driver)
from integration import DEADLINE_S, ROOT
from integration.kit.clusters import Cluster, free_port
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

ITEMS = r.db("shop").table("items")
ORDERS = r.db("shop").table("orders")
ROWS = 3000
WRONG = 2300
TEXT = "x" * 10_000  # per item, so that the rows span several entries


class Shop:
    """A shop with continuous sales, and a model of its tables."""

    def __init__(self, port):
        self.port = port
        self.prices = {number: number % 90 + 10 for number in range(ROWS)}
        self.sold = dict.fromkeys(range(ROWS), 0)
        self._is_open = True
        self._is_undoing = threading.Event()
        with self.connect() as conn:
            r.db_create("shop").run(conn)
            for table in ("items", "orders"):
                r.db("shop").table_create(table).run(conn)
            for begin in range(0, ROWS, 500):
                rows = [
                    {"id": number, "price": self.prices[number], "old": number < WRONG, "sold": 0, "text": TEXT}
                    for number in range(begin, begin + 500)
                ]
                assert ITEMS.insert(rows).run(conn)["inserted"] == 500
            SYSTEM.table("users").insert({"id": "anna", "password": "lunch"}).run(conn)
            r.db("shop").grant("anna", {"read": True, "write": True}).run(conn)

    def connect(self, **options):
        return r.connect(host="127.0.0.1", port=self.port, **options)

    @contextmanager
    def selling(self):
        """Runs sales, one at a time, for the duration of the block."""
        customer = threading.Thread(target=self._sell)
        customer.start()
        try:
            yield
        finally:
            self._is_open = False
            customer.join()

    def _sell(self):
        conn = None
        for number in range(0, 1 << 30, 7):
            item = number % ROWS
            while self._is_open:
                try:
                    conn = conn or self.connect(timeout=5)
                    if ORDERS.get(number).run(conn) is None:  # a response may have been lost with its server
                        ORDERS.insert({"id": number, "item": item}).run(conn)
                    sold = ITEMS.get(item).update({"sold": self.sold[item] + 1}).run(conn)
                    assert not sold["errors"], sold
                    self.sold[item] += 1
                    break
                except errors.ReqlError, OSError:
                    conn = None
                    time.sleep(0.05)
            if not self._is_open:
                return
            self._is_undoing.wait(0.05)

    def make_a_mistake(self):
        with self.connect(user="anna", password="lunch") as conn:
            said = ITEMS.filter({"old": True}).update({"price": 0, "sale": True}).run(conn)
            assert said["replaced"] == WRONG

    def undo(self, name):
        """Sales are slow until now, and then as fast as possible."""
        self._is_undoing.set()
        return command(self.port, "undo", name)

    def check(self, sold=20):
        """Checks that all prices are correct and that no sale is missing. `sold` is the minimum number of sales."""
        with self.connect() as conn:
            rows = list(ITEMS.without("text").run(conn))
        assert {row["id"]: row["price"] for row in rows} == self.prices
        assert not any("sale" in row for row in rows)
        assert {row["id"]: row["sold"] for row in rows} == self.sold
        assert sum(self.sold.values()) >= sold


def begin(port, *words):
    """Starts a `rewinddb` subcommand with JSON output."""
    words = [sys.executable, "-m", "rewinddb", *map(str, words), "--json", "-c", f"127.0.0.1:{port}"]
    return subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def command(port, *words):
    """Runs a subcommand and returns its output."""
    return document(begin(port, *words))


def document(running):
    said, why = running.communicate(timeout=DEADLINE_S)
    assert running.returncode == 0, said + why
    return json.loads(said)


def rows_done(conn):
    """Waits until an undo has written rows, and returns their number."""
    while not (rows := sum(SYSTEM.table("undos").filter({"dry_run": False})["rows"].run(conn))):
        time.sleep(0.002)
    return rows


def find(port):
    """Returns the ID of Anna's mistaken query."""
    [query] = command(port, "writes", "shop.items", "--by", "anna")["writes"]
    assert query["changed"] == WRONG and "update({price: ..." in query["text"]
    return query["query"]


def test_writes_and_undo_restore_prices(start):
    shop = Shop(start().port)
    with shop.selling():
        wait_until(lambda: sum(shop.sold.values()) > 10)
        shop.make_a_mistake()
        sold = sum(shop.sold.values())
        wait_until(lambda: sum(shop.sold.values()) > sold + 10)
        row = shop.undo(find(shop.port))
    assert (row["changed"], row["in_conflict"]) == (WRONG, {})
    shop.check()
    with shop.connect() as conn:
        assert r.undo(row["undo"]).run(conn)["changed"] == WRONG
        assert ITEMS.filter({"price": 0, "sale": True}).count().run(conn) == WRONG


def test_filters_counters_conflict_export_and_chosen_drop(start, tmp_path):
    server, table, file = start(), r.table("t"), tmp_path / "conflicts.jsonl"
    with server.connect() as conn:
        r.table_create("t").run(conn)
        table.insert([{"id": number, "n": 10} for number in range(300)]).run(conn)
        table.update({"n": r.row["n"] + 1}).run(conn)
        wrong = command(server.port, "writes", "test.t")["writes"][0]["query"]
        table.update({"n": r.row["n"] - 3}).run(conn)
        assert command(server.port, "undo", wrong, "--conflicts", file)["changed"] == 0
        same = {"table": "test.t", "field": "n", "before": 10, "after": 11, "now": 8}
        assert list(map(json.loads, file.read_text().splitlines())) == [{**same, "key": key} for key in range(300)]
        limited = ("--table", "test.t", "--key", 1, "--key", 2, "--delta", "n")
        assert [command(server.port, "undo", wrong, *limited)["changed"] for _ in range(2)] == [2, 0]
        assert table.filter({"n": 7}).count().run(conn) == 2
        table.insert([{"id": "a"}, {"id": "b"}]).run(conn)
        (tmp_path / "rows.json").write_text('[{"id": "c"}, {"id": "d"}]')
        command(server.port, "import", "-f", tmp_path / "rows.json", "--table", "test.t", "--force")
        imported = next(line for line in command(server.port, "writes", "test.t")["writes"] if line["inserted"])
        assert command(server.port, "undo", imported["query"])["deleted"] == 2
        for query in (r.table_drop("t"), r.table_create("t"), r.table_drop("t")):
            query.run(conn)
        _, older = command(server.port, "undrop", "test.t", "--list")["drops"]
        assert command(server.port, *older["command"].split()[1:])["rows"] == 302


def test_undo_resumes_after_interrupt_and_crash(tmp_path):
    """First Ctrl-C, then a server crash."""
    port = free_port()
    with ServerProcess(tmp_path / "data", "--driver-port", str(port)) as server:
        shop = Shop(port)
        shop.make_a_mistake()
        name = find(port)
        running = begin(port, "undo", name)
        with shop.connect() as conn:
            assert 0 < rows_done(conn) < WRONG
        running.send_signal(signal.SIGINT)
        _, why = running.communicate(timeout=DEADLINE_S)
        assert running.returncode == 1 and "The same command reverts the rest" in why
        with shop.connect() as conn:
            ITEMS.get(WRONG - 1).update({"price": 1}).run(conn)
            shop.prices[WRONG - 1] = 1
            running = begin(port, "undo", name, "--conflicts", tmp_path / "conflicts")
            assert 0 < rows_done(conn) < WRONG
        server.kill()
    with ServerProcess(tmp_path / "data", "--driver-port", str(port)):
        row = document(running)
        assert row["changed"] + row["unchanged"] == WRONG and row["unchanged"] > 0
        shop.check(sold=0)
        assert json.loads((tmp_path / "conflicts").read_text())["key"] == WRONG - 1


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(tmp_path).grow(3)
    yield made
    print(made.output())  # noqa: T201
    made.close()


def test_undo_survives_leader_failure(cluster):
    leader = cluster.leader()
    follower = cluster.followers()[0]
    shop = Shop(follower.driver_port)
    with shop.selling(), ThreadPoolExecutor(1) as pool:
        wait_until(lambda: sum(shop.sold.values()) > 10)
        shop.make_a_mistake()
        name = find(shop.port)
        killed = pool.submit(kill_in_the_middle, leader, follower)
        row = shop.undo(name)
        assert 0 < killed.result() < WRONG
    assert (row["changed"], row["unchanged"], row["in_conflict"]) == (WRONG, 0, {})
    shop.check()


def kill_in_the_middle(leader, follower):
    """Kills the leader once the undo has written some rows, and returns their number."""
    with follower.connect() as conn:
        rows = rows_done(conn)
    leader.kill()
    return rows
