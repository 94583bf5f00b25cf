"""Helpers for servers with readers, including a checker for stale reads."""

import json
import os
import random
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from rethinkdb import r

from integration.kit.raw_driver import DriverPool, RawDriver, encode
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

ROOT = Path(__file__).parents[2]
BY_READERS = [sys.executable, "-m", "integration.kit.faults.altered_server", "by-readers"]
"""The command for a server whose readers get all connections; see altered_server."""

PROCESSES = r.db("rethinkdb").table("processes")
TABLE = r.table("fresh")
KEYS = 24
DEADLINE_S = 120.0
RUN_S = 600.0


def readers_of(conn: Any) -> list[dict[str, Any]]:
    """Returns the `processes` rows of ready readers."""
    return [row for row in PROCESSES.run(conn) if row["kind"] != "server" and row["is_ready"]]


def wait_for_readers(server: ServerProcess, count: int) -> list[dict[str, Any]]:
    """Waits until `count` readers are ready and returns their rows."""
    with server.connect() as conn:
        return wait_until(
            lambda: len(found := readers_of(conn)) >= count and found, lambda: f"{count} readers of:\n{server.output}"
        )


class FreshnessChecker:
    """Writes and reads a few rows, and counts the reads that miss a write acknowledged before they began.

    Each row holds an increasing number, and is read by key, by index and by table scan.
    """

    def __init__(self, server: ServerProcess, rng: random.Random, writers: int, readers: int) -> None:
        with server.connect() as conn:
            r.table_create("fresh").run(conn)
            TABLE.index_create("group").run(conn)
            TABLE.index_wait().run(conn)
            TABLE.insert([{"id": key, "group": f"g{key}", "n": 0} for key in range(KEYS)]).run(conn)
        self.server = server
        self.rng = rng
        self.acknowledged = [0] * KEYS
        self.reads = self.stale = self.lost = 0
        self._written = [0] * KEYS
        self._pool = DriverPool(server.port, writers + readers)
        self._writers = {id(driver): at % KEYS for at, driver in enumerate(self._pool.drivers[:writers])}
        self._in_flight: dict[int, Any] = {}
        self._gets = [encode(TABLE.get(key)) for key in range(KEYS)]
        whole = {"max_batch_seconds": 600}  # one response has all rows, even on a slow machine
        self._lookups = [encode(TABLE.get_all(f"g{key}", index="group"), **whole) for key in range(KEYS)]
        self._scan = encode(TABLE.filter(r.row["n"] >= 0), **whole)

    def run(self, reads: int, kill_every_s: float | None = None) -> None:
        """Runs until `reads` reads have completed, killing a reader about every `kill_every_s`."""
        for driver in self._pool.drivers:
            self._send_query(driver)
        killed_s = time.monotonic()
        until_s = killed_s + RUN_S
        while self.reads < reads or (kill_every_s is not None and not self.lost):
            now_s = time.monotonic()
            assert now_s < until_s, f"only {self.reads} reads in time:\n{self.server.output}"
            if kill_every_s is not None and now_s - killed_s > kill_every_s:
                killed_s = now_s
                self._kill_one()
            self._pool.poll(self._on_response, self._reconnect)

    def close(self) -> None:
        self._pool.close()

    def _kill_one(self) -> None:
        with self.server.connect() as conn:
            running = readers_of(conn)
        if running:
            with suppress(ProcessLookupError):  # the previous victim may still be listed
                os.kill(self.rng.choice(running)["pid"], signal.SIGKILL)

    def _reconnect(self, driver: RawDriver) -> RawDriver:
        """Reconnects a driver whose reader was killed."""
        self.lost += 1
        fresh = RawDriver(self.server.port)
        key = self._writers.pop(id(driver), None)
        if key is not None:
            self._writers[id(fresh)] = key
        self._in_flight.pop(id(driver), None)
        self._send_query(fresh)
        return fresh

    def _send_query(self, driver: RawDriver) -> None:
        key = self._writers.get(id(driver))
        if key is not None:
            self._written[key] += 1
            number = self._written[key]
            self._in_flight[id(driver)] = key, number
            durability = self.rng.choice(("hard", "soft"))
            driver.send(1, encode(TABLE.get(key).update({"n": number}), durability=durability))
            return
        key, kind = self.rng.randrange(KEYS), self.rng.random()
        body = self._gets[key] if kind < 0.7 else self._lookups[key] if kind < 0.9 else self._scan
        self._in_flight[id(driver)] = self.acknowledged.copy()
        driver.send(1, body)

    def _on_response(self, driver: RawDriver, token: int, body: bytes) -> None:
        answer, asked = json.loads(body), self._in_flight[id(driver)]
        assert answer["t"] in (1, 2), answer
        if isinstance(asked, tuple):
            key, number = asked
            assert answer["r"][0]["errors"] == 0, answer
            self.acknowledged[key] = max(self.acknowledged[key], number)
        else:
            self.reads += 1
            assert answer["r"], answer
            self.stale += any(row["n"] < asked[row["id"]] for row in answer["r"])
        self._send_query(driver)
