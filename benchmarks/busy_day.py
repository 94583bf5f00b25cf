"""Cost of finding and repairing an accident in a day of traffic: python -m benchmarks.busy_day.

The day and a tenth of it are really built (`busy_day_history`). An earlier release takes turns with this one on the
shorter history, and its CPU time beyond the start of the command is scaled to the day.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from unittest import mock

import click
import msgspec
from rethinkdb import r

from benchmarks.busy_day_history import DEADLINE_S, build, wait_until_idle
from benchmarks.recovery.round_trips import SlowVault
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, cpu_seconds, run_timed
from benchmarks.undo import with_peak_memory
from integration.kit.releases import Release
from integration.kit.vaults import SYSTEM
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.backup.recovery.queries.activity import FindActivity, find_activity
from rewinddb.backup.recovery.queries.write_search import FindWrites, WritesFilter, find_writes
from rewinddb.backup.recovery.reading.checkpoints import (
    CHECKPOINTS_DIR,
    FILTERS_DIR,
    RETAINED_LOG_DIR,
    list_checkpoints,
)
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.local_filters import _read_frame
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.format.key_filters import FILTERS, QUERIES_SUFFIX
from rewinddb.model.formatting import format_time
from rewinddb.server.jobs.pipe import NullPipe

BEFORE_SUMMARIES: Final = "62cc611e"  # release 0.7.0
LATENCY_S: Final = 0.03
TIMELINE: Final = "the first timeline"
PAST_ROW: Final = "`at`, one row"
START: Final = "writes --help"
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
UNSCALED: Final = (PAST_ROW,)


class Subject:
    """A server on a copy of a history."""

    def __init__(self, server: ServerProcess, command: Sequence[str], history: Path) -> None:
        self._server, self._command = server, command
        self._since, self._until = map(format_time, _period(history))
        self._query = ""  # the bad one, as the timeline reports it

    def measure(self, task: str) -> tuple[float, int]:
        """Returns the CPU seconds of the command and the server, and the peak memory of a worker."""
        words, expected = TASKS.get(task, (task, ""))
        before = cpu_seconds(self._server)
        output, peak = with_peak_memory(self._server, partial(self._run, task, words))
        assert expected in output, output
        time.sleep(0.5)  # for the worker's exit
        return cpu_seconds(self._server) - before, peak

    def _run(self, task: str, words: str) -> str:
        if words:
            arguments = words.format(since=self._since, query=self._query).split()
            return run_timed(None, *self._command, *arguments, "-c", f"127.0.0.1:{self._server.port}")[1]
        with self._server.connect() as conn:
            if task == PAST_ROW:
                return str(r.table("orders").get(1000).run(conn, at=f"index:{self._query}"))
            while not (found := SYSTEM.table("activity").get([self._since, self._until, 600]).run(conn))["is_complete"]:
                pass
            self._query = found["large"][0]["query"]
            return str(found)


def _period(history: Path) -> tuple[int, int]:
    times = [one.time_ms for one in list_checkpoints(history / "data" / CHECKPOINTS_DIR)]
    return min(times) + 120_000, max(times)


def _link_or_copy(source: str, destination: str) -> None:
    is_final = source.endswith(".sst") or f"/{CHECKPOINTS_DIR}/{RETAINED_LOG_DIR}/0" in source
    (os.link if is_final else shutil.copy)(source, destination)


@contextmanager
def serving(history: Path, command: Sequence[str] = COMMAND) -> Iterator[Subject]:
    with tempfile.TemporaryDirectory(dir=history.parent) as name:
        data = shutil.copytree(history / "data", Path(name, "data"), copy_function=_link_or_copy)
        flags = "--config", str(history / "settings.yaml"), "--readers", "0"
        with ServerProcess(data, *flags, command=command, deadline_s=DEADLINE_S) as server:
            wait_until_idle(server)
            yield Subject(server, command, history)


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

    def size(pattern: str) -> int:
        return sum(path.stat().st_size for path in history.glob(pattern))

    summaries = size(f"vault/{FILTERS}/*{QUERIES_SUFFIX}")
    yield "summaries ÷ archived log", f"{100 * summaries / size('vault/log/*'):.1f} %"
    yield "local summaries ÷ WAL", f"{100 * _local_share(history / 'data' / CHECKPOINTS_DIR / FILTERS_DIR):.1f} %"


def _local_share(folder: Path) -> float:
    summaries = log = 0
    for path in folder.glob("?" * 16):
        with path.open("rb") as file:
            first_index = int(path.name, 16)
            while stored := _read_frame(file, first_index):
                summaries += len(msgspec.msgpack.encode(stored.filter.summary))
                log, first_index = log + stored.filter.size, stored.filter.last_index + 1
    return summaries / log


@click.command()
@click.option("--entries", default=8_640_000, help="Log entries of the day. Each needs 900 bytes of disk.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keeps the histories for later runs. [temporary]")
@click.option("--earlier", metavar="PROGRAM", help="The `rewinddb` of release 0.7.0. [installed from git]")
def main(entries: int, folder: Path | None, earlier: str | None) -> None:
    """Measures the search for an accident."""
    with tempfile.TemporaryDirectory() as name:
        short, long = (Path(folder or name, str(count)).absolute() for count in (entries // 10, entries))
        for history in (short, long):
            if not history.exists():
                build(history, int(history.name))
        sizes = f"{entries // 10:,} writes", f"{entries:,} writes"
        old_command = [earlier] if earlier else Release(BEFORE_SUMMARIES).install()
        with serving(short, old_command) as old, serving(short) as tenth, serving(long) as day:
            print_columns("CPU seconds", f"0.7.0, {sizes[0]}", *sizes, "0.7.0, scaled ÷ now", "Worker's MB")
            start_s, _ = old.measure(START)
            for task, (words, _) in TASKS.items():
                (old_s, _), (tenth_s, tenth_peak), (day_s, day_peak) = (one.measure(task) for one in (old, tenth, day))
                ratio = "" if task in UNSCALED else (10 * old_s - 9 * start_s * bool(words)) / day_s
                print_row(task, old_s, tenth_s, day_s, ratio, f"{tenth_peak / MB:.0f}, {day_peak / MB:.0f}")
        click.echo()
        print_columns("Vault and sizes", *sizes)
        for (label, of_tenth), (_, of_day) in zip(measure_vault(short), measure_vault(long), strict=True):
            print_row(label, of_tenth, of_day)


if __name__ == "__main__":
    main()
