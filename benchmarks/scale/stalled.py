"""The peak memory of a subscriber that stops reading until its queue overflows, while other feeds keep up."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import click
import orjson
import psutil
from rethinkdb import r

from benchmarks.tables import print_columns, print_row
from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver, encode
from rewinddb.app.server_process import ServerProcess
from rewinddb.reql.feeds.channel import MAX_QUEUED_BYTES

TABLE: Final = r.table("orders")
QUEUE_SIZE: Final = 100_000  # the default
TABLE_BYTES: Final = 1 << 20
DEADLINE_S: Final = 120.0
ACTIVE_FEEDS: Final = (TABLE.changes(), TABLE.filter(r.row["total"] >= 0).changes())


class ActiveFeeds:
    """Subscribers for which the server decodes and serializes every change."""

    def __init__(self, port: int) -> None:
        self._pool = DriverPool(port, len(ACTIVE_FEEDS))
        self.close = self._pool.close
        self._responses = self._awaited = 0
        for driver, feed in zip(self._pool.drivers, ACTIVE_FEEDS, strict=True):
            driver.send(0, encode(feed))
        self._pool.listen(self._handle, lambda: self._responses == len(ACTIVE_FEEDS), DEADLINE_S)

    def receive(self, changes: int) -> None:
        self._awaited = changes * len(ACTIVE_FEEDS)
        self._pool.listen(self._handle, lambda: not self._awaited, DEADLINE_S)

    def _handle(self, driver: RawDriver, token: int, body: bytes) -> None:
        self._responses += 1
        self._awaited -= body.count(b'"new_val"')
        driver.send(token, CONTINUE)


def _measure(server: ServerProcess, items: int) -> tuple[int, int, int]:
    """Returns the size of a row, the changes in a full queue, and by how much it raises the peak resident memory."""
    order = {"total": 0, "items": [{"sku": f"A-{n}", "price": 9.5, "tags": ["new"]} for n in range(items)]}
    row_bytes = len(orjson.dumps(order))
    rows, capacity = TABLE_BYTES // row_bytes, min(QUEUE_SIZE, MAX_QUEUED_BYTES // (2 * row_bytes))

    def peak_bytes() -> int:
        peak = 0
        for _ in range(capacity * 8 // 5 // rows):  # the server may find the overflow half a queue late
            active.receive(TABLE.update({"total": r.row["total"] + 1}).run(conn)["replaced"])
            peak = max(peak, psutil.Process(server.pid).memory_info().rss)
        return peak

    with server.connect() as conn, server.connect() as subscriber:
        r.table_create("orders").run(conn)
        TABLE.insert([{"id": key, **order} for key in range(rows)]).run(conn)
        with closing(ActiveFeeds(server.port)) as active:
            usual = peak_bytes()
            feed = TABLE.changes().run(subscriber)
            growth = peak_bytes() - usual
        while "error" not in feed.next(wait=DEADLINE_S):  # fails unless the queue has overflowed
            pass
    return row_bytes, capacity, growth


@click.command()
@click.option("--items", "counts", multiple=True, default=(30, 300), help="Nested objects in a row. Repeatable.")
def stalled(counts: Sequence[int]) -> None:
    """Measures the memory of a full changefeed queue."""
    print_columns("bytes per row", "changes in a full queue", "added peak memory, MB", "ratio to the limit")
    for items in counts:
        with tempfile.TemporaryDirectory() as directory:
            server = ServerProcess(Path(directory), "--readers", "0", "--cache-bytes", str(64 << 20))
            try:
                row_bytes, capacity, growth = _measure(server, items)
            finally:
                server.kill()
        print_row(f"{row_bytes:,}", f"{capacity:,}", growth >> 20, f"{growth / MAX_QUEUED_BYTES:.2f}")
