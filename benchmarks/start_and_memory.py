"""Memory use and startup time with many rows: python -m benchmarks.start_and_memory [--rows N] [--cache-mb MB].

Measures the resident set size of one server with rows of 1 KB, as the kernel reports it: during a load, a full read,
many point reads and updates, and with clients that read slowly or send and request large amounts at once. Then measures
the time until the first get is answered after a clean shutdown and after `kill -9` under load.
"""

import random
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import click
import orjson
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import cpu_seconds, run
from benchmarks.tables import print_columns, print_row
from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver, encode, resident_bytes
from rewinddb.app.server_process import ServerProcess

BATCH = 200
CONNECTIONS = 4
POINT_QUERIES = 200_000  # rows of 1 KB: more than fit in the cache
MB = 1 << 20
TABLE = r.db("test").table("docs")
INSERT = b'[1,[56,[[15,[[14,["test"]],"docs"]],[2,%b]],{"durability":"soft"}]]'


def batches(first: int, last: int) -> Iterator[bytes]:
    """Yields deterministic batch inserts of 1 KB rows."""
    rng = random.Random(first)
    for begin in range(first, last, BATCH):
        rows = [
            {"id": number, "age": number % 60, "city": f"city {number % 50}", "text": rng.randbytes(460).hex()}
            for number in range(begin, min(begin + BATCH, last))
        ]
        yield INSERT % orjson.dumps(rows)


class MemoryMonitor:
    """Reports the server's resident set size and its peak since the previous report."""

    def __init__(self, server: ServerProcess, cache_mb: int) -> None:
        self._server = server
        self._limit = cache_mb * MB + 300 * MB

    def report(self, label: str) -> None:
        status = Path(f"/proc/{self._server.pid}/status").read_text()
        peak = next(int(line.split()[1]) * 1024 for line in status.splitlines() if line.startswith("VmHWM"))
        Path(f"/proc/{self._server.pid}/clear_refs").write_text("5")
        now = resident_bytes(self._server.pid)
        verdict = "" if peak <= self._limit else f", {(peak - self._limit) // MB} MB over cache + 300 MB"
        print_row(label, f"{now // MB} MB resident, {peak // MB} MB peak{verdict}")


def load(server: ServerProcess, first: int, last: int, max_s: float = 3600.0) -> int:
    """Loads rows at full speed and returns the number acknowledged."""
    pool, bodies, done = DriverPool(server.port, CONNECTIONS, app_user.driver), batches(first, last), 0
    in_flight = 0

    def send(driver: RawDriver) -> None:
        nonlocal in_flight
        body = next(bodies, None)
        if body is not None:
            in_flight += 1
            driver.send(1, body)

    def handle(driver: RawDriver, token: int, body: bytes) -> None:
        nonlocal done, in_flight
        assert b'"errors":0' in body, body
        done += BATCH
        in_flight -= 1
        if time.monotonic() < deadline_s:
            send(driver)

    deadline_s = time.monotonic() + max_s
    for driver in pool.drivers:
        send(driver)
    pool.listen(handle, lambda: in_flight == 0, 36_000)
    pool.close()
    return done


def read_all(server: ServerProcess) -> None:
    """Reads the whole table through one cursor."""
    driver, is_done = app_user.driver(server.port), False
    driver.send(1, encode(TABLE))
    while not is_done:
        for _, body in driver.receive():
            is_done = body.startswith(b'{"t":2')
            if not is_done:
                driver.send(1, CONTINUE)
    driver.close()


def run_point_queries(server: ServerProcess, rows: int) -> None:
    """Gets and updates random rows."""
    rng = random.Random(rows)
    for make_query in (
        TABLE.get,
        lambda key: TABLE.get_all(key, key + 1),
        lambda key: TABLE.get(key).update({"age": key % 50}),
    ):
        bodies = [encode(make_query(rng.randrange(rows))) for _ in range(min(POINT_QUERIES, rows))]
        run(server.port, server.pid, bodies, 16, 0, count=len(bodies))


def start(directory: Path, cache_mb: int, after: str) -> ServerProcess:
    """Starts a server and waits for the response to its first get."""
    started = time.monotonic()
    server = ServerProcess(directory, "--no-http", "--cache-bytes", str(cache_mb * MB))
    driver = app_user.driver(server.port)
    driver.ask(encode(TABLE.get(1)))
    elapsed_s, cpu_s = time.monotonic() - started, cpu_seconds(server.pid)
    driver.close()
    print_row(f"from `rewinddb serve` to the first response, after {after}", f"{elapsed_s:.1f} s (CPU: {cpu_s:.1f} s)")
    return server


def run_demanding_clients(server: ServerProcess, monitor: MemoryMonitor, rows: int) -> None:
    """Measures memory with clients that do not read their results, request a large array or send a large insert."""
    stalled = [app_user.driver(server.port) for _ in range(20)]
    for driver in stalled:
        for token in range(20):
            driver.send(token, encode(TABLE))
        for token in range(20):
            driver.send(token, CONTINUE)
    with server.connect() as conn:
        TABLE.count().run(conn)
    monitor.report("20 clients with 400 unread results")
    for driver in stalled:
        driver.close()
    greedy = app_user.driver(server.port)
    greedy.ask(encode(TABLE.limit(100_000).coerce_to("array")))
    monitor.report(f"an array of {min(rows, 100_000):,} rows")
    documents = [{"id": rows + number, "text": "x" * 1000} for number in range(60_000)]
    greedy.ask(INSERT % orjson.dumps(documents))
    monitor.report("an insert of 60,000 rows at once")
    greedy.ask(encode(TABLE.between(rows, r.maxval).delete()))
    greedy.close()


@click.command()
@click.option("--rows", default=1_000_000, show_default=True, help="Rows of 1 KB.")
@click.option("--cache-mb", default=512, show_default=True, help="storage.cache_bytes of the server.")
def main(rows: int, cache_mb: int) -> None:
    """Measures memory and start-up."""
    print_columns("measurement", "result")
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name) / "data"
        with ServerProcess(directory, "--no-http", "--cache-bytes", str(cache_mb * MB)) as server:
            monitor = MemoryMonitor(server, cache_mb)
            with server.connect() as conn:
                r.table_create("docs").run(conn)
            monitor.report("empty")
            started = time.monotonic()
            load(server, 0, rows)
            print_row(f"load {rows:,} rows", f"{time.monotonic() - started:.0f} s")
            monitor.report("loaded")
            with server.connect() as conn:
                assert TABLE.count().run(conn) == rows
                TABLE.filter(r.row["age"] == 7).count().run(conn)
                monitor.report("after a scan")
            read_all(server)
            monitor.report("after all rows were read over a cursor")
            run_point_queries(server, rows)
            monitor.report("after random gets and updates")
            run_demanding_clients(server, monitor, rows)
            started = time.monotonic()
            server.stop(signal.SIGTERM)
            print_row("a clean stop", f"{time.monotonic() - started:.2f} s")
        with start(directory, cache_mb, "a clean stop") as server:
            MemoryMonitor(server, cache_mb).report("started")
            acknowledged = load(server, rows, rows + 10_000_000, max_s=10.0)
            server.kill()
        with start(directory, cache_mb, "kill -9 under load") as server, server.connect() as conn:
            print_row("soft writes that survived it", f"{TABLE.count().run(conn) - rows} of {acknowledged}")


if __name__ == "__main__":
    main()
