"""Cost of finding and repairing an accident in hours of traffic: python -m benchmarks.busy_day.

The history and a tenth of it are really built (`busy_day_history`), and are measured in turns.
"""

import os
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest import mock

import click
import psutil
from rethinkdb import r

from benchmarks.busy_day_history import DEADLINE_S, build, wait_until_idle
from benchmarks.recovery.round_trips import SlowVault
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, cpu_seconds, run_timed
from integration.kit.vaults import SYSTEM
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.backup.recovery.reading.checkpoints import (
    CHECKPOINTS_DIR,
    RETAINED_LOG_DIR,
    list_checkpoints,
)
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.history.queries.activity import FindActivity, find_activity
from rewinddb.history.queries.write_search import FindWrites, WritesFilter, find_writes
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.pipe import NullPipe

POLL_INTERVAL_S: Final = 0.02
LATENCY_S: Final = 0.03
TIMELINE: Final = "the first timeline"
PAST_ROW: Final = "`at`, one row"
TASKS: Final = {  # the command, and a part of its right output
    "`writes`": ("writes --since {since} --limit 300", "100 changed"),
    "`writes --largest`": ("writes --since {since} --largest", "100 changed"),
    "`writes` of a rare user": ("writes --since {since} --by job", "10 changed"),
    "`writes` of a quiet table": ("writes test.plans --since {since}", "1 deleted"),
    "`writes` of one row": ("writes test.orders --key 1000 --since {since} --limit 300", "total"),
    TIMELINE: ("", "test.coupons"),
    "preview of `undo --by`, 10 rows": ("undo --by job --since {since} --dry-run", "10 rows"),
    "preview of one query, 100 rows": ("undo {query} --dry-run", "100 rows"),
    PAST_ROW: ("", "'total': 0"),
    "`undrop`": ("undrop test.coupons", "restore successful"),
}


def with_peak_memory(server: ServerProcess, work: Callable[[], Any]) -> tuple[Any, int]:
    """Returns the result of `work` and the peak resident bytes of any of the server's children while it ran."""
    stop, peak = threading.Event(), [0]

    def watch() -> None:
        while not stop.wait(POLL_INTERVAL_S):
            for child in psutil.Process(server.pid).children(recursive=True):
                try:
                    peak[0] = max(peak[0], child.memory_info().rss)
                except psutil.NoSuchProcess:
                    continue  # it has exited

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        return work(), peak[0]
    finally:
        stop.set()
        watcher.join()


class Subject:
    """A server on a copy of a history."""

    def __init__(self, server: ServerProcess, history: Path) -> None:
        self._server = server
        self._since, self._until = map(format_time, _period(history))
        self._query = ""  # the bad one, as the timeline reports it

    def measure(self, task: str) -> tuple[float, int]:
        """Returns the CPU seconds of the command and the server, and the peak memory of a worker."""
        words, expected = TASKS[task]
        before = cpu_seconds(self._server)
        output, peak = with_peak_memory(self._server, partial(self._run, task, words))
        assert expected in output, output
        time.sleep(0.5)  # for the worker's exit
        return cpu_seconds(self._server) - before, peak

    def _run(self, task: str, words: str) -> str:
        if words:
            arguments = words.format(since=self._since, query=self._query).split()
            return run_timed(None, *COMMAND, *arguments, "-c", f"127.0.0.1:{self._server.port}")[1]
        with self._server.connect() as conn:
            if task == PAST_ROW:
                return str(r.table("orders").get(1000).run(conn, at=f"index:{self._query}"))
            found = SYSTEM.table("activity").get([self._since, self._until, 600]).run(conn)
            self._query = found["large"][0]["query"]
            return str(found)


def _period(history: Path) -> tuple[int, int]:
    times = [one.time_ms for one in list_checkpoints(history / "data" / CHECKPOINTS_DIR)]
    return min(times) + 5000, max(times)


def _link_or_copy(source: str, destination: str) -> None:
    is_final = source.endswith(".sst") or f"/{CHECKPOINTS_DIR}/{RETAINED_LOG_DIR}/0" in source
    (os.link if is_final else shutil.copy)(source, destination)


@contextmanager
def serving(history: Path) -> Iterator[Subject]:
    with tempfile.TemporaryDirectory(dir=history.parent) as name:
        data = shutil.copytree(history / "data", Path(name, "data"), copy_function=_link_or_copy)
        flags = "--config", str(history / "settings.yaml"), "--readers", "0"
        with ServerProcess(data, *flags, deadline_s=DEADLINE_S) as server:
            wait_until_idle(server)
            yield Subject(server, history)


def measure_vault(history: Path) -> Iterator[tuple[str, str]]:
    """Runs the workers' functions in this process, on a vault that answers each request late."""
    url, (from_ms, to_ms) = (history / "vault").as_uri(), _period(history)
    source = HistorySource(vault=VaultRef(access_for_url(url)))
    writes = FindWrites(filter=WritesFilter(from_ms, to_ms, folds=True), source=source)
    activity = FindActivity(from_ms=from_ms, to_ms=to_ms, step_ms=600_000, source=source)
    for label, work in {
        "`writes`": partial(find_writes, writes, NullPipe()),
        TIMELINE: partial(find_activity, activity, NullPipe()),
        "`undrop`'s search": partial(source.plan, "before-drop:test.coupons"),
    }.items():
        vault, began_s = SlowVault(url, LATENCY_S), time.monotonic()
        with mock.patch.object(VaultRef, "open", return_value=vault):
            work()
        yield f"{label}, from the vault", f"{len(vault.starts_s)} requests, {time.monotonic() - began_s:.1f} s"


def measure_recovery(history: Path) -> float:
    """Returns the CPU seconds of a restore from the vault, nearly all of which replay the log."""
    with tempfile.TemporaryDirectory(dir=history.parent) as name:
        options = "--vault", (history / "vault").as_uri(), "--to", "latest", "--data-dir", str(Path(name, "data"))
        timing, output = run_timed(None, *COMMAND, "restore", *options)
    assert "restore successful" in output, output
    return timing.cpu_s


@click.command()
@click.option("--entries", default=8_640_000, help="Log entries of the longer history. Each needs 900 bytes of disk.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keeps the histories for later runs. [temporary]")
def main(entries: int, folder: Path | None) -> None:
    """Measures the search for an accident."""
    with tempfile.TemporaryDirectory() as name:
        short, long = (Path(folder or name, str(count)).absolute() for count in (entries // 10, entries))
        for history in (short, long):
            if not history.exists():
                build(history, int(history.name))
        sizes = f"{entries // 10:,} writes", f"{entries:,} writes"
        with serving(short) as tenth, serving(long) as day:
            print_columns("Task", *(f"{size}: CPU s" for size in sizes), "Worker's peak memory, MB")
            for task in TASKS:
                (tenth_s, _), (day_s, day_peak) = (one.measure(task) for one in (tenth, day))
                print_row(task, tenth_s, day_s, round(day_peak / MB))
        print_row("`restore --data-dir`, which replays all writes", measure_recovery(short), measure_recovery(long), "")
        click.echo()
        print_columns("Search", *sizes)
        for (label, of_tenth), (_, of_day) in zip(measure_vault(short), measure_vault(long), strict=True):
            print_row(label, of_tenth, of_day)


if __name__ == "__main__":
    main()
