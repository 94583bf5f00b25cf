"""The cost of live queries: python -m benchmarks.live_queries.

Times are the CPU time of the server's main thread. The two sides of a ratio run in turns, and it is the median of the
rounds.
"""

from __future__ import annotations

import itertools
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.tables import print_columns, print_row
from integration.server import census
from rewinddb.app.server_process import ServerProcess

ORDERS, ITEMS, UNWATCHED = map(r.table, ("orders", "items", "unwatched"))
MESSAGES, UNREAD = map(r.table, ("messages", "unread"))
MESSAGES_PER_USER: Final = 40
JOINED_ROWS: Final = 20
JOINS: Final = 20  # that one write concerns
SUBSCRIBERS: Final = 500
SUMS: Final = 10
WRITES: Final = 50
FEEDS_PER_CONNECTION: Final = 500
PAUSE_S: Final = 0.05  # lets the server finish, and keeps live queries below their share of the core
CONTINUE: Final = b"[2]"


def join(user: int) -> Any:
    return ORDERS.get_all(user, index="user").eq_join("item", ITEMS)


def touch(table: Any, key: int) -> bytes:
    return encode(table.get(key).update({"price": r.row["price"] + 1}))


class Feeds:
    """Open feeds, each of which waits for a change."""

    def __init__(self, port: int, feeds: Iterable[Any]) -> None:
        self._drivers = []
        self._count = 0
        for self._count, feed in enumerate(feeds, 1):
            if self._count % FEEDS_PER_CONNECTION == 1:
                self._drivers.append(app_user.driver(port))
            response = self._drivers[-1].ask(encode(feed), self._count)
            assert response.startswith(b'{"t":3'), response
            self._drivers[-1].send(self._count, CONTINUE)

    def receive(self) -> None:
        """Takes as many changes as there are feeds."""
        [driver], tokens = self._drivers, []
        while len(tokens) < self._count:
            for token, response in driver.receive():
                assert b"new_val" in response, response
                tokens.append(token)
        for token in tokens:
            driver.send(token, CONTINUE)

    def close(self) -> None:
        for driver in self._drivers:
            driver.close()


class Benchmark:
    def __init__(self, server: ServerProcess, rounds: int) -> None:
        self._server = server
        self._rounds = rounds
        self._driver = app_user.driver(server.port)

    def _cpu_s(self) -> float:
        return int(Path(f"/proc/{self._server.pid}/schedstat").read_text().split()[0]) / 1e9

    def _ask(self, *bodies: bytes) -> None:
        for body in bodies:
            response = self._driver.ask(body)
            assert response.startswith((b'{"t":1,', b'{"t":2,')) and b"first_error" not in response, response

    def _open(self, feeds: Iterable[Any]) -> closing[Feeds]:
        return closing(Feeds(self._server.port, feeds))

    def _compare(self, name: str, other: str, *sides: Callable[[], object]) -> None:
        ratios = []
        for number in range(self._rounds + 1):
            cost = {}
            for side in sides[:: 1 if number % 2 else -1]:
                began_s = self._cpu_s()
                side()
                time.sleep(PAUSE_S)
                cost[side] = self._cpu_s() - began_s
            ratios.append(cost[sides[0]] / cost[sides[1]])
        print_row(name, f"{statistics.median(ratios[1:]):.2f} times {other}")

    def reruns(self) -> None:
        plain = [encode(join(user)) for user in range(JOINS)]
        with self._open(join(user).changes(live=True) for user in range(JOINS)) as feeds:
            self._compare(
                f"A write, and new results of {JOINS} joins of {JOINED_ROWS} rows",
                "a write and the plain queries",
                lambda: (self._ask(touch(ITEMS, 0)), feeds.receive()),
                lambda: self._ask(touch(UNWATCHED, 0), *plain),
            )

    def unrelated_writes(self, count: int) -> None:
        with self._open(join(-user).changes(live=True) for user in range(1, count + 1)):
            self._compare(
                f"An unrelated write to the table of {count:,} live queries",
                "the write alone",
                lambda: self._ask(*[touch(ORDERS, 0)] * WRITES),
                lambda: self._ask(*[touch(UNWATCHED, 0)] * WRITES),
            )

    def pages(self, count: int, indexes: dict[str, Any], description: str) -> None:
        """Each user has a page of messages, and another user gets new ones. Some users and times are null."""

        def message(key: Any) -> Any:
            user, at = r.branch(key * 7 % 97 < 29, None, key % count), r.branch(key * 11 % 89 < 27, None, key)
            return {"id": key, "user": user, "at": at}

        def insert(table: Any) -> list[bytes]:
            return [encode(table.insert({"user": -1, "at": None if at % 10 < 3 else 1e9 + at})) for at in range(WRITES)]

        with app_user.connect(self._server.port) as conn:
            for table, name in (MESSAGES, "messages"), (UNREAD, "unread"):
                r.table_create(name).run(conn)
                table.insert(r.range(count * MESSAGES_PER_USER if table is MESSAGES else 1).map(message)).run(conn)
                r.expr([table.index_create(*index) for index in indexes.items()]).run(conn)
                table.index_wait().run(conn)
            pages = (MESSAGES.filter({"user": user}).order_by(r.desc("at")).limit(20) for user in range(count))
            with self._open(page.changes(live=True) for page in pages):
                self._compare(
                    f"An unrelated insert beside {count:,} live pages, with {description}",
                    "the write alone",
                    lambda: self._ask(*insert(MESSAGES)),
                    lambda: self._ask(*insert(UNREAD)),
                )
            r.expr([r.table_drop("messages"), r.table_drop("unread")]).run(conn)

    def subscribers(self) -> None:
        with (
            self._open([ITEMS.get(0).changes(live=True)] * SUBSCRIBERS) as live,
            self._open([ITEMS.get(1).changes()] * SUBSCRIBERS) as plain,
        ):
            self._compare(
                f"A change for {SUBSCRIBERS} subscribers of one query",
                "as many point feeds",
                lambda: (self._ask(touch(ITEMS, 0)), live.receive()),
                lambda: (self._ask(touch(ITEMS, 1)), plain.receive()),
            )

    def memory(self, count: int) -> None:
        for _ in range(2):  # the first time fills the caches
            before = census.take_census(self._server).allocated_bytes
            with self._open(join(user).changes(live=True) for user in range(count)):
                during = census.take_census(self._server).allocated_bytes
            time.sleep(1)
        after = census.take_census(self._server).allocated_bytes
        used_kb, left_kb = ((size - before) / count / 1000 for size in (during, after))
        print_row("Memory for one such join", f"{used_kb:.1f} KB, and {max(0, left_kb):.1f} KB after it has ended")

    def sums(self, rows: int, seconds: float) -> None:
        with self._open((ORDERS.sum("price") + number).changes(live=True) for number in range(SUMS)):
            began_s, began_cpu_s = time.monotonic(), self._cpu_s()
            for key in itertools.takewhile(lambda _: time.monotonic() < began_s + seconds, itertools.count()):
                self._ask(touch(ORDERS, key))
                time.sleep(PAUSE_S)
            share = (self._cpu_s() - began_cpu_s) / (time.monotonic() - began_s)
        print_row(f"{SUMS} sums of {rows:,} rows under {1 / PAUSE_S:.0f} writes per second", f"{share:.0%} of a core")


@click.command(help=__doc__)
@click.option("--rows", default=50_000, help="Orders.")
@click.option("--queries", default=10_000, help="The larger number of open live queries.")
@click.option("--rounds", default=21, help="Measurements of each side.")
@click.option("--seconds", default=8.0, help="Duration of the writes under the sums.")
def main(rows: int, queries: int, rounds: int, seconds: float) -> None:
    def order(key: Any) -> Any:
        return {"id": key, "user": (key / JOINED_ROWS).floor(), "item": key % JOINED_ROWS, "price": 1}

    with tempfile.TemporaryDirectory() as directory:
        with ServerProcess(Path(directory, "data"), "--readers=0") as server:
            with app_user.connect(server.port) as conn:
                r.expr(["orders", "items", "unwatched"]).for_each(lambda name: r.table_create(name)).run(conn)
                ITEMS.insert([{"id": key, "name": f"item {key}", "price": 1} for key in range(JOINED_ROWS)]).run(conn)
                for table, count in (ORDERS, rows), (UNWATCHED, 1):
                    r.expr(
                        [table.index_create("user"), table.index_wait(), table.insert(r.range(count).map(order))]
                    ).run(conn)
            print_columns("Work", "Cost")
            benchmark = Benchmark(server, rounds)
            benchmark.reruns()
            benchmark.subscribers()
            benchmark.sums(rows, seconds)
            for count in 100, queries:
                benchmark.unrelated_writes(count)
            user, at = r.row["user"], r.row["at"]
            benchmark.pages(min(1000, queries), {"user": user, "at": at}, "two indexes")
            benchmark.pages(min(1000, queries), {"page": [user, at]}, "a compound index")
            server.stop()
        with ServerProcess(Path(directory, "data"), "--readers=0", command=census.COMMAND) as server:
            Benchmark(server, rounds).memory(min(1000, rows // JOINED_ROWS))


if __name__ == "__main__":
    main()
