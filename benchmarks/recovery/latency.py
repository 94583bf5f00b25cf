"""The latency of a client's queries while the server does other work."""

import multiprocessing
import random
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

from benchmarks import app_user
from benchmarks.recovery.loaded_server import ROWS, LoadedServer
from integration.kit.raw_driver import encode

SPAWN: Final = multiprocessing.get_context("spawn")
PAUSE_S: Final = 0.002  # between queries, so that the client leaves the cores to the work
KEY: Final = 123456789  # replaced in the encoded query
GET: Final = ROWS.get(KEY)


def latencies_during(loaded: LoadedServer, query: Any, work: Callable[[], object]) -> list[float]:
    """Runs `query` on random keys from another process while `work` runs, and returns its latencies in ms."""
    started, stop, results = SPAWN.Event(), SPAWN.Event(), SPAWN.Queue()
    arguments = (loaded.server.port, loaded.rows, encode(query), started, stop, results)
    client = SPAWN.Process(target=_run_queries, args=arguments, daemon=True)
    client.start()
    assert started.wait(60)
    try:
        work()
    finally:
        stop.set()
    latencies: list[float] = results.get(timeout=60)
    client.join()
    return latencies


def format_latencies(latencies_ms: list[float]) -> str:
    ordered = sorted(latencies_ms)
    p50, p99 = (ordered[len(ordered) * percent // 100] for percent in (50, 99))
    return f"p50 {p50:.2f}, p99 {p99:.2f}, max {ordered[-1]:.0f} ms"


def _run_queries(port: int, rows: int, query: bytes, started: Any, stop: Any, results: Any) -> None:
    latencies = []
    rng = random.Random()
    with closing(app_user.driver(port)) as driver:
        started.set()
        while not stop.wait(PAUSE_S):
            body = query.replace(b"%d" % KEY, b"%d" % rng.randrange(rows))
            start = time.perf_counter()
            response = driver.ask(body)
            latencies.append((time.perf_counter() - start) * 1000)
            assert response.startswith(b'{"t":1,'), response
    results.put(latencies)
