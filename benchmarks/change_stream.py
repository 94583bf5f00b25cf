"""A change stream against a feed for each of 100 tables: [RETHINKDB=BINARY] python -m benchmarks.change_stream

It prints the server's CPU time per row of 1 KB. The ways of reading are measured in turns.
"""

from __future__ import annotations

import random
import statistics
import tempfile
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user, closed_loop
from benchmarks.closed_loop import encode
from benchmarks.scale.serving import RETHINKDB, Endpoint, in_turns, products, running
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB
from integration.kit.raw_driver import CONTINUE, resident_bytes
from rewinddb.app.server_process import ServerProcess

DB: Final = r.db("test")
TABLES: Final = [DB.table(f"t{number}") for number in range(100)]
CACHE_MB: Final = 64
BATCH_ROWS: Final = 50
CLIENTS: Final = 8
WRITES: Final = 2000
STREAM, FEEDS, UPSTREAM = "Change stream", "100 feeds", f"100 feeds: {RETHINKDB}"


class Subscriber:
    """Reads feeds on one connection without decoding them, and samples the server's memory."""

    def __init__(self, server: Endpoint, feeds: Sequence[Any]) -> None:
        self.rows = 0
        self.peak_bytes = self.first_bytes = resident_bytes(server.pid)
        self._pid = server.pid
        self._driver = app_user.quick_driver(server.port)
        self.close = self._driver.close
        self._opening = set(range(len(feeds)))
        for token, feed in enumerate(feeds):
            self._driver.send(token, encode(feed))
        self.read(0)

    def read(self, rows: int) -> None:
        while self._opening or self.rows < rows:
            for token, body in self._driver.receive():
                if not body.startswith(b'{"t":3'):
                    raise click.ClickException(f"A feed has failed: {body[:300]!r}")
                self._opening.discard(token)
                self.rows += body.count(b'"new_val"')
                self._driver.send(token, CONTINUE)
            self.peak_bytes = max(self.peak_bytes, resident_bytes(self._pid))


def _inserts(tables: Iterable[Any], rows: int) -> Iterator[bytes]:
    """Yields an insert for each table. The server generates the keys."""
    rng = random.Random(1)
    batch = [{f"field{n}": rng.randbytes(41).hex() for n in range(10)} for _ in range(rows)]
    bodies = {id(table): encode(table.insert(batch if rows > 1 else batch[0])) for table in TABLES}
    return (bodies[id(table)] for table in tables)


def create_tables(server: Endpoint) -> None:
    with app_user.connect(server.port) as conn:
        r.range(len(TABLES)).for_each(lambda n: DB.table_create(r.add("t", n.coerce_to("string")))).run(conn)


def load(server: Endpoint, tables: Sequence[Any]) -> None:
    closed_loop.run(server.port, server.pid, _inserts(tables, BATCH_ROWS), 2, 0, len(tables))


def _read(server: Endpoint, feeds: Sequence[Any], rows: int) -> tuple[float, float]:
    """Returns the CPU time per row in µs, and the growth of the server's memory in MB."""
    server.wait_until_idle()
    before_s = server.cpu_s()
    with closing(Subscriber(server, feeds)) as reader:
        reader.read(rows)
        return (server.cpu_s() - before_s) / rows * 1e6, (reader.peak_bytes - reader.first_bytes) / MB


def _write_us(server: Endpoint, feeds: Sequence[Any]) -> float:
    """Returns the CPU time per durable insert, until the feeds have delivered all of them."""
    bodies = _inserts(TABLES * (WRITES // len(TABLES)), 1)
    with closing(Subscriber(server, feeds)) as reader:
        thread = threading.Thread(target=reader.read, args=(rows := WRITES if feeds else 0,))
        thread.start()
        cpu_s = closed_loop.run(server.port, server.pid, bodies, CLIENTS, 0, WRITES).cpu_s - server.cpu_s()
        thread.join()
        if reader.rows != rows:
            raise click.ClickException(f"The feeds have delivered {reader.rows} of {rows} rows.")
        return (cpu_s + server.cpu_s()) / WRITES * 1e6


def _write_cost(server: Endpoint, feeds: Sequence[Any], rounds: int) -> str:
    pairs = [(_write_us(server, []), _write_us(server, feeds)) for _ in range(rounds)]
    added = statistics.median(followed / alone - 1 for alone, followed in pairs)
    return f"{statistics.median(followed for _, followed in pairs):.0f} ({added:+.0%})"


def _measure(servers: dict[str, Endpoint], megabytes: int, rounds: int) -> None:
    own, batches = servers[STREAM], TABLES * max(1, megabytes * 1000 // BATCH_ROWS // len(TABLES))
    rows = len(batches) * BATCH_ROWS
    for server in set(servers.values()):
        create_tables(server)
    with app_user.connect(own.port) as conn:
        # A table's feed reads the log of all tables. For its best case, one table is loaded last, and replayed alone.
        resumed = DB.changes(resume_after=next(DB.changes().limit(1).run(conn))["position"])
        load(own, [table for table in batches if table is not TABLES[0]])
        last = TABLES[0].changes(resume_after=next(TABLES[0].changes(heartbeat=1).limit(1).run(conn))["position"])
        load(own, batches[:: len(TABLES)])
    if UPSTREAM in servers:
        load(servers[UPSTREAM], batches)

    def feeds(name: str, **options: bool) -> list[Any]:
        return [source.changes(**options) for source in ([DB] if name == STREAM else TABLES)]

    replays = {STREAM: partial(_read, own, [resumed], rows), FEEDS: partial(_read, own, [last], rows // len(TABLES))}
    initial = {name: partial(_read, one, feeds(name, include_initial=True), rows) for name, one in servers.items()}
    growth = f"{replays[STREAM]()[1]:.0f}, {initial[STREAM]()[1]:.0f}"  # later runs would reuse the memory
    for label, measures in ("replay", replays), ("snapshot", initial):
        results = in_turns(measures, rounds)
        print_row(f"{megabytes} MB: {label}, µs", *(results[name][0] if name in results else "" for name in servers))
    costs = (_write_cost(one, feeds(name), rounds * (3 if name == STREAM else 1)) for name, one in servers.items())
    print_row(f"{megabytes} MB: insert while subscribed, µs", *costs)
    print_row(f"{megabytes} MB: memory added by a replay and a snapshot, MB", growth, *[""] * (len(servers) - 1))


@click.command(help=__doc__)
@click.option("--sizes", default="50,500", help="Sizes of the database in MB, separated by commas.")
@click.option("--rounds", default=3, help="Measurements of each; the median is printed.")
def main(sizes: str, rounds: int) -> None:
    has_upstream = RETHINKDB in products()
    print_columns("", STREAM, FEEDS, *([UPSTREAM] if has_upstream else []))
    for megabytes in map(int, sizes.split(",")):
        with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
            (settings := Path(scratch, "yaml")).write_text(f"log: {{retain_bytes: {(2 * megabytes + 100) * MB}}}")
            flags = "--config", str(settings), "--readers=0", "--cache-bytes", str(CACHE_MB << 20)
            own = stack.enter_context(ServerProcess(Path(scratch, "data"), *flags))
            servers = dict.fromkeys((STREAM, FEEDS), Endpoint(own.port, own.pid))
            if has_upstream:
                servers[UPSTREAM] = stack.enter_context(running(RETHINKDB, Path(scratch, "rethinkdb"), CACHE_MB))
            _measure(servers, megabytes, rounds)


if __name__ == "__main__":
    main()
