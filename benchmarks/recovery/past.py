"""Queries on the past, whose time and memory must not grow with the database and the log.

Times are medians, taken through the driver, since starting a command would take longer than most of these queries. CPU
times are means. Memory is the peak resident size of the job's worker process.
"""

import itertools
import statistics
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import psutil
from rethinkdb import r

from benchmarks.closed_loop import cpu_seconds
from benchmarks.recovery.loaded_server import DB, ROWS, SYSTEM, LoadedServer
from benchmarks.timing import MB

REPEATS: Final = 15
SETTLE_S: Final = 3.0  # for the key filters of the last writes
SAMPLE_INTERVAL_S: Final = 0.01
SMALL: Final = DB.table("small")
DIFF_SHARE: Final = 5  # 1/N of the rows are compared
UNDO_SHARE: Final = 20  # and 1/N are in the large undo


def measure(loaded: LoadedServer) -> None:
    loaded.ensure_backup()
    loaded.wait_until_archived()
    with loaded.server.connect() as conn:
        DB.table_create("small").run(conn)
        SMALL.insert([{"id": number, "n": 0} for number in range(10)]).run(conn)
        time.sleep(SETTLE_S)
        _measure_times(loaded, conn)
        _measure_memory(loaded, conn)
        DB.table_drop("small").run(conn)


def _measure_times(loaded: LoadedServer, conn: Any) -> None:
    values, ten_keys = itertools.count(1), [loaded.rows * tenth // 10 for tenth in range(10)]

    def report(label: str, run: Callable[[Any], object], prepare: Callable[[], Any] = lambda: None) -> None:
        run(prepare())  # also starts the fork server
        times_s, cpu_s = [], 0.0
        for _ in range(REPEATS):
            prepared = prepare()
            start_cpu, start = cpu_seconds(loaded.server.pid), time.perf_counter()
            run(prepared)
            times_s.append(time.perf_counter() - start)
            cpu_s += cpu_seconds(loaded.server.pid) - start_cpu
        loaded.report(label, f"{statistics.median(times_s) * 1000:.0f} ms (CPU: {cpu_s / REPEATS * 1000:.0f} ms)")

    def update_ten_rows() -> str:
        ROWS.get_all(*ten_keys).update({"flag": next(values)}).run(conn)
        return str(SYSTEM.table("history").get(["bench", "rows", 0, {"limit": 1}])["versions"][0]["query"].run(conn))

    def update_small_table() -> str:
        SMALL.update({"n": next(values)}).run(conn)
        return "latest"

    first_query = _insert_of(conn, 7)["query"]
    report("`history` of one row", lambda _: _insert_of(conn, 7))
    report("undo of a recent update of 10 rows", lambda query: _job(conn, "undos", queries=[query]), update_ten_rows)
    oldest = {"queries": [first_query], "table": "bench.rows", "keys": list(range(10)), "dry_run": True}
    report("dry run of an undo of 10 rows at the start of the log", lambda _: _job(conn, "undos", **oldest))
    report("`at` on a table of 10 rows", lambda at: SMALL.sum("n").run(conn, at=at), update_small_table)


def _measure_memory(loaded: LoadedServer, conn: Any) -> None:
    def report(label: str, run: Callable[[], object]) -> None:
        start = time.perf_counter()
        peak = _peak_of_new_workers(loaded.server.pid, run)
        loaded.report(label, f"{peak / MB:.0f} MB of memory, {time.perf_counter() - start:.1f} s")

    rows = loaded.rows
    last = _insert_of(conn, rows - 1)["log_index"]
    targets = [f"index:{_insert_of(conn, rows - rows // DIFF_SHARE)['log_index']}", f"index:{last}"]
    report(f"`diff` of 1/{DIFF_SHARE} of the rows", lambda: SYSTEM.table("differences").get(targets).run(conn))
    queries = [f"{_insert_of(conn, rows - rows // UNDO_SHARE)['query']}..{last}"]
    report(
        f"dry run of an undo of 1/{UNDO_SHARE} of the rows", lambda: _job(conn, "undos", queries=queries, dry_run=True)
    )
    keys = {"table": "bench.rows", "keys": list(range(0, rows, rows // 100)), "vault": "main", "dry_run": True}
    report("dry run of a restore of 100 keys from the vault", lambda: _job(conn, "restores", to="latest", **keys))


def _insert_of(conn: Any, key: int) -> Any:
    """Returns the oldest version of a row."""
    return SYSTEM.table("history").get(["bench", "rows", key])["versions"][0].run(conn)


def _job(conn: Any, table: str, /, **fields: Any) -> None:
    result = SYSTEM.table(table).insert(r.expr({**fields, "wait": True}), return_changes=True).run(conn)
    assert not result["errors"] and result["changes"][0]["new_val"]["state"] == "successful", result


def _peak_of_new_workers(server_pid: int, run: Callable[[], object]) -> int:
    """Returns the largest resident size of any process that the server starts during `run`."""
    server, is_done, peak = psutil.Process(server_pid), threading.Event(), [0]
    known = set(server.children(recursive=True))

    def sample() -> None:
        while not is_done.wait(SAMPLE_INTERVAL_S):
            for worker in set(server.children(recursive=True)) - known:
                with suppress(psutil.NoSuchProcess):
                    peak[0] = max(peak[0], worker.memory_info().rss)

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        run()
    finally:
        is_done.set()
        sampler.join()
    return peak[0]
