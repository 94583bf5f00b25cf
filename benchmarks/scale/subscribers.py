"""The CPU time of a hard write beside subscribers with a connection each, and of a sum over large rows."""

from __future__ import annotations

import itertools
import json
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.scale.cluster import TABLE, running_cluster
from benchmarks.scale.serving import Endpoint, in_turns, print_comparison, print_header, products, running
from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver

WRITES: Final = 5  # per measurement
PAUSE_S: Final = 0.02  # after a write, so that all subscribers wait again
DEADLINE_S: Final = 120.0
LARGE_ROWS: Final = 300
TOP_TEN: Final = TABLE.order_by(index=r.desc("score")).limit(10).changes()


class Workload(NamedTuple):
    """`feed` returns a user's query. A write reaches `recipients` users, or all."""

    feed: Callable[[int], Any]
    recipients: int | None = None


WORKLOADS: Final = {
    "own feed: equality": Workload(lambda me: TABLE.filter({"to": me}).changes(), 1),
    "own feed: `or`": Workload(lambda me: TABLE.filter((r.row["to"] == me) | (r.row["from"] == me)).changes(), 2),
    "own feed: `contains`": Workload(lambda me: TABLE.filter(r.row["members"].contains(me)).changes(), 2),
    "own feed: filter after `changes`": Workload(lambda me: TABLE.changes().filter(r.row["new_val"]["to"] == me), 1),
    "same feed": Workload(lambda _: TABLE.changes()),
    "same feed with later steps": Workload(lambda _: TABLE.changes()["new_val"].has_fields("to").without("members")),
    "same top ten: a best score": Workload(lambda _: TOP_TEN),
    "same top ten: a low score": Workload(lambda _: TOP_TEN, 0),
}


class Audience:
    """Users who subscribe on `hosts` while a writer on `measured` inserts rows."""

    def __init__(self, measured: Endpoint, hosts: Sequence[Endpoint], workload: Workload, users: int) -> None:
        self._measured, self._users = measured, users
        self._recipients = users if workload.recipients is None else workload.recipients
        self._numbers, self._awaited = itertools.count(1), 0
        self._conn = app_user.connect(measured.port)
        TABLE.delete().run(self._conn)
        TABLE.insert([{"score": 0}] * 100).run(self._conn)
        ports = itertools.cycle(host.port for host in hosts)
        self._pool = DriverPool(0, users, lambda _: app_user.quick_driver(next(ports)))
        for user, driver in enumerate(self._pool.drivers):
            driver.send(0, encode(workload.feed(user)))
            if user % 50 == 49:
                self._receive(50)
        self._receive(users % 50)
        measured.wait_until_idle()

    def close(self) -> None:
        self._pool.close()
        self._conn.close()
        self._measured.wait_until_idle()

    def measure(self) -> tuple[float]:
        before_s = self._measured.cpu_s()
        for number in itertools.islice(self._numbers, WRITES):
            pair = [number % self._users, (number + 1) % self._users]
            row = {"from": pair[0], "to": pair[1], "members": pair, "text": "hello " * 20}
            TABLE.insert(row | {"score": number if self._recipients else -number}).run(self._conn)
            self._receive(self._recipients)
            time.sleep(PAUSE_S)
        return ((self._measured.cpu_s() - before_s) * 1000 / WRITES,)

    def _receive(self, responses: int) -> None:
        self._awaited += responses
        self._pool.listen(self._handle, lambda: not self._awaited, DEADLINE_S)

    def _handle(self, driver: RawDriver, token: int, body: bytes) -> None:
        if not body.startswith(b'{"t":3,'):
            raise click.ClickException(f"Unexpected response: {body[:500].decode(errors='replace')}")
        self._awaited -= 1
        driver.send(token, CONTINUE)


def _compare(
    members: Mapping[str, Sequence[Endpoint]], label: str, workload: Workload, users: int, rounds: int
) -> None:
    """Measures the first member of each product. The subscribers are on the others, if there are any."""
    with ExitStack() as stack:
        measures = {
            name: stack.enter_context(closing(Audience(first, others or [first], workload, users))).measure
            for name, (first, *others) in members.items()
        }
        print_comparison([label, f"{users:,}"], in_turns(measures, rounds))


def _compare_sums(servers: Mapping[str, Endpoint], rounds: int) -> None:
    body = r.json(json.dumps([{"id": number, "text": f"line {number:4} " * 8} for number in range(1000)]))
    rows = body.do(lambda body: r.range(LARGE_ROWS).map(lambda key: {"id": key, "amount": 1, "body": body, "views": 1}))
    table = r.table("articles")

    def measure(server: Endpoint, field: str) -> tuple[float]:
        with app_user.connect(server.port) as conn:
            before_s = server.cpu_s()
            table.sum(field).run(conn)
            return ((server.cpu_s() - before_s) * 1000,)

    for server in servers.values():
        with app_user.connect(server.port) as conn:
            r.table_create("articles").run(conn)
            table.insert(rows).run(conn)
        server.wait_until_idle()
    for place, field in (("first", "amount"), ("last", "views")):
        measures = {name: partial(measure, server, field) for name, server in servers.items()}
        print_comparison([f"`sum` of the {place} field of {LARGE_ROWS} rows of 100 KB", ""], in_turns(measures, rounds))


@click.command()
@click.option("--users", "counts", multiple=True, default=(100, 1000), help="A number of subscribers. Repeatable.")
@click.option("--rounds", default=5, help="Measurements of each server; the median is printed.")
def subscribers(counts: Sequence[int], rounds: int) -> None:
    """Measures a write beside many subscribers."""
    names = products()
    print_header(["workload", "subscribers"], ["CPU ms"], names)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        clusters = {name: stack.enter_context(running_cluster(name, Path(directory))) for name in names}
        for users in counts:
            _compare(clusters, "the leader, with subscribers on followers", WORKLOADS["same feed"], users, rounds)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = {name: stack.enter_context(running(name, Path(directory, name), 256)) for name in names}
        for server in servers.values():
            with app_user.connect(server.port) as conn:
                r.table_create("docs").run(conn)
                TABLE.index_create("score").run(conn)
                TABLE.index_wait().run(conn)
        for (label, workload), users in itertools.product(WORKLOADS.items(), counts):
            _compare({name: [server] for name, server in servers.items()}, label, workload, users, rounds)
        _compare_sums(servers, rounds)
