"""The cost of a write with many changefeeds of other keys, and the event rate of one feed with many subscribers."""

import itertools
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.scale.serving import RETHINKDB, REWINDDB, Endpoint, in_turns, products
from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver
from integration.kit.rethinkdb_process import RethinkDB
from rewinddb.app.server_process import ServerProcess

TABLE: Final = r.table("messages")
WRITTEN_ROOMS: Final = 100
CONNECTIONS: Final = 10  # that share the feeds of other keys
OPENED_AT_ONCE: Final = 500
WRITE_TOKEN: Final = 1 << 32
DEADLINE_S: Final = 600.0

SELECTIONS: Final[dict[str, Callable[[int], Any]]] = {
    "get_all": lambda room: TABLE.get_all(room, index="room"),
    "between": lambda room: TABLE.between(room, room + 1, index="room"),
    "order_by.limit": lambda room: (
        TABLE.between([room, r.minval], [room, r.maxval], index="newest").order_by(index=r.desc("newest")).limit(10)
    ),
    "filter": lambda room: TABLE.filter({"room": room}),
}


class Subscribers:
    """Open feeds that are read continuously, and a writer that sends one soft update after another."""

    def __init__(self, server: Endpoint, feeds: Sequence[bytes], connections: int) -> None:
        self._server = server
        self._pool = DriverPool(server.port, connections + 1, app_user.driver)
        self._writer, *readers = self._pool.drivers
        update = {"n": r.row["n"] + 1}
        self._updates = itertools.cycle(
            [encode(TABLE.get(room).update(update, durability="soft")) for room in range(WRITTEN_ROOMS)]
        )
        self._responses = self._events = self._writes = 0
        self._until_s = 0.0
        self._is_writing = False
        for count, feed in enumerate(feeds, 1):
            readers[count % connections].send(count, feed)
            if count % OPENED_AT_ONCE == 0 or count == len(feeds):
                self._pool.listen(self._handle, lambda sent=count: self._responses >= sent, DEADLINE_S)

    def close(self) -> None:
        self._pool.close()

    def measure(self, seconds: float, events_per_write: int) -> tuple[float, float, float]:
        """Writes for a while. Returns (µs of the server's CPU per write, writes per second, events per second)."""
        self._events = self._writes = 0
        cpu_s = self._server.cpu_s()
        self._until_s, self._is_writing = time.monotonic() + seconds, True
        self._writer.send(WRITE_TOKEN, next(self._updates))
        elapsed_s = self._pool.listen(
            self._handle, lambda: not self._is_writing and self._events >= self._writes * events_per_write, DEADLINE_S
        )
        cpu_us = (self._server.cpu_s() - cpu_s) * 1e6
        return cpu_us / self._writes, self._writes / elapsed_s, self._events / elapsed_s

    def _handle(self, driver: RawDriver, token: int, body: bytes) -> None:
        if not body.startswith(b'{"t":1,' if token == WRITE_TOKEN else b'{"t":3,'):
            raise click.ClickException(f"Unexpected response: {body[:500].decode(errors='replace')}")
        if token != WRITE_TOKEN:
            self._responses += 1
            self._events += body.count(b'"new_val"')
            driver.send(token, CONTINUE)
            return
        self._writes += 1
        self._is_writing = time.monotonic() < self._until_s
        if self._is_writing:
            driver.send(WRITE_TOKEN, next(self._updates))


@contextmanager
def _servers(rooms: int) -> Iterator[dict[str, Endpoint]]:
    """Starts one server of each product, with a message in each room."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        ours = stack.enter_context(ServerProcess(Path(directory) / "rewinddb"))
        servers = {REWINDDB: Endpoint(ours.port, ours.pid)}
        if RETHINKDB in products():
            theirs = RethinkDB(Path(directory) / "rethinkdb")
            stack.callback(theirs.kill)
            servers[RETHINKDB] = Endpoint(theirs.port, theirs.process.pid)
        for server in servers.values():
            with app_user.connect(server.port) as conn:
                r.table_create("messages").run(conn)
                TABLE.index_create("room").run(conn)
                TABLE.index_create("newest", [r.row["room"], r.row["n"]]).run(conn)
                TABLE.index_wait().run(conn)
                TABLE.insert(r.range(rooms).map(lambda room: {"id": room, "room": room, "n": 0})).run(conn)
        yield servers


def _compare(
    servers: dict[str, Endpoint],
    label: str,
    feeds: Sequence[bytes],
    *,
    connections: int,
    events_per_write: int,
    seconds: float,
    rounds: int,
) -> None:
    """Prints a table row for each server."""
    with ExitStack() as stack:
        clients = {
            name: stack.enter_context(closing(Subscribers(server, feeds, connections)))
            for name, server in servers.items()
        }
        measures = {name: partial(client.measure, seconds, events_per_write) for name, client in clients.items()}
        for name, (cpu_us, writes, events) in in_turns(measures, rounds).items():
            click.echo(f"| {label} | {len(feeds):,} | {name} | {cpu_us:,.0f} | {writes:,.0f} | {events:,.0f} |")


@click.command()
@click.option(
    "--feeds",
    "counts",
    multiple=True,
    default=(100, 1000, 10_000),
    type=click.IntRange(WRITTEN_ROOMS),
    help="A number of feeds, each of another key. Repeatable.",
)
@click.option("--kind", "kinds", multiple=True, default=tuple(SELECTIONS), type=click.Choice(list(SELECTIONS)))
@click.option("--subscribers", default=50, help="The subscribers of the feed of the whole table.")
@click.option("--seconds", default=3.0, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each server; the median is printed.")
def feeds(counts: Sequence[int], kinds: Sequence[str], subscribers: int, seconds: float, rounds: int) -> None:
    """Measures writes to a table with many changefeeds."""
    compare = partial(_compare, seconds=seconds, rounds=rounds)
    click.echo("| feed | feeds | server | CPU µs per write | writes/s | events/s |\n" + "| --- " * 6 + "|")
    with _servers(max(counts)) as servers:
        whole_table = [encode(TABLE.changes())] * subscribers
        compare(servers, "whole table", whole_table, connections=subscribers, events_per_write=subscribers)
    for kind in kinds:
        with _servers(max(counts)) as servers:  # new ones: RethinkDB can crash when 10,000 sorted feeds are closed
            for count in sorted(counts):
                queries = [encode(SELECTIONS[kind](room).changes()) for room in range(count)]
                compare(servers, kind, queries, connections=CONNECTIONS, events_per_write=1)


if __name__ == "__main__":
    feeds()
