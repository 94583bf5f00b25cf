"""Runs the benchmarks behind the README and docs/: RETHINKDB=BINARY python -m benchmarks.report --kit DIRECTORY.

By default it runs those of docs/performance.md, in about 25 minutes plus the time to load 5 GB into both servers. It
needs an otherwise idle machine. RETHINKDB names a RethinkDB 2.4.4 binary; --kit is the directory of the C load
generator and its `bench.py`. Queries run as an ordinary user. Each result is printed under its page and heading.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from benchmarks import app_user
from integration.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

CACHE_MB: Final = 4096

# The kit's workloads, with their labels and units in the first table of docs/performance.md.
WORKLOADS: Final = {
    "connect": ("connect (SCRAM)", "handshake"),
    "connect_v0_4": ("connect (the older handshake)", "handshake"),
    "load_batch": ("batches of 200 inserts, hard", "document"),
    "load_batch_soft": ("batches of 200 inserts, soft", "document"),
    "insert_1_latency": ("single inserts, one client", "insert"),
    "insert_1_throughput": ("single inserts, 64 clients", "insert"),
    "index_build": ("build four indexes", "document"),
    "ycsb_c": ("point gets, 64 clients", "get"),
    "ycsb_c_pipelined": ("point gets, 64 clients, 16 at a time", "get"),
    "get_1": ("point gets, one client", "get"),
    "ycsb_b": ("95 gets to 5 updates", "operation"),
    "ycsb_a": ("half gets, half updates", "operation"),
    "ycsb_f": ("half gets, half read-modify-write", "operation"),
    "ycsb_e": ("ranges of 50 rows", "query"),
    "hot_counter": ("64 clients update one row", "update"),
    "sindex_get_all": ("`get_all` by an index, 10 rows", "query"),
    "sindex_between": ("`between` by an index, 20 rows", "query"),
    "sindex_compound": ("compound index, 17 rows", "query"),
    "filter_scan": ("`filter` over a table", "row"),
    "map_sum": ("`map` and `sum` over a table", "row"),
    "group_count": ("`group` and `count`", "row"),
    "group_sum": ("`group` and `sum`", "row"),
    "order_by_limit": ("`order_by` and `limit` without an index", "row"),
    "eq_join": ("`eq_join`", "row"),
    "full_read": ("read a whole table", "row"),
    "distinct_index": ("`distinct` of an index, 50 values", "query"),
    "changefeed": ("changefeed, 50 subscribers, one writer", "event"),
    "dump": ("`rethinkdb-dump`", "row"),
    "restore": ("`rethinkdb-restore`", "row"),
}


class Part(NamedTuple):
    """A benchmark and the documentation that quotes its results.

    Attributes:
        command: What follows `python -m benchmarks.`. KIT stands for the kit's directory, DATA for that of --data,
            RETHINKDB for the port of a RethinkDB. Empty for the kit's own workloads.
    """

    pages: str
    command: str


PARTS: Final = {
    "throughput": Part("docs/performance.md, Throughput; README.md", ""),
    "everyday": Part("docs/performance.md, Everyday queries", "everyday --other RETHINKDB --rows 4000 --rounds 2"),
    "disk": Part("docs/performance.md, Data beyond memory", "scale disk --seconds 2 --clients 64 --directory DATA"),
    "memory": Part("docs/performance.md, Throughput", "scale memory"),
    "feeds": Part("docs/performance.md, Many changefeeds", "scale feeds --seconds 1"),
    "followers": Part("docs/performance.md, Reads in a cluster", "scale cluster --seconds 2 --clients 64"),
    "mixed_load": Part("docs/performance.md, Gets beside other work", "mixed_load"),
    "start_and_memory": Part("docs/performance.md, Memory and start", "start_and_memory"),
    "recovery": Part("docs/backup-performance.md", "recovery"),
    "tools": Part("docs/backup-performance.md; README.md", "recovery --sizes 500 --only tools"),
    "readers": Part("docs/readers.md, Speedup", "readers --kit KIT --turns 5 --seconds 2 --docs 50000"),
    "long_queries": Part("docs/readers.md, Speedup", "long_queries --kit KIT"),
    "undo": Part("docs/undo.md, What it costs", "undo"),
    "growth": Part("docs/sizing.md, Growth, and docs/growth.svg", "growth --most 10000000"),
    "initial_copy": Part("docs/live-replication.md, Load on the source", "initial_copy --rows 60000"),
    "upstream": Part("docs/proxy-mode.md, Latency", "upstream --rounds 60"),
    "branches": Part("docs/branches.md, What it costs", "branches"),
    "cluster": Part("docs/cluster.md, Failover", "cluster"),
}
DEFAULT_PARTS: Final = [name for name, part in PARTS.items() if part.pages.startswith("docs/performance.md")]


def compare_throughput(kit: Path, directory: Path, rethinkdb: RethinkDB) -> None:
    """Runs the kit's workloads on both servers alternately and prints the comparison."""
    out = directory / "pair.json"
    with ServerProcess(directory / "rewinddb", "--no-http") as server:
        bench = [sys.executable, str(kit / "bench.py"), "pair", "--json", str(out), "--user", app_user.USER]
        addresses = [f"127.0.0.1:{rethinkdb.port}:{rethinkdb.process.pid}", f"127.0.0.1:{server.port}:{server.pid}"]
        options = ["--docs", "50000", "--seconds", "2", "--repeat", "2"]
        subprocess.run([*bench, "--a", addresses[0], "--b", addresses[1], *options], check=True, stdout=sys.stderr)
    _print_table(json.loads(out.read_text()))


def _print_table(result: dict[str, Any]) -> None:
    """Prints the kit's result, in which `a` is RethinkDB and `b` is RewindDB."""
    click.echo("| workload | unit | RewindDB, CPU µs | RethinkDB, CPU µs | RewindDB per s | RethinkDB per s | ratio |")
    click.echo(f"|{' --- |' * 7}")
    for workload, (name, unit) in WORKLOADS.items():
        (cpu, rate), (other_cpu, other_rate) = (
            _means(result[side]["workloads"][workload]["runs"], workload) for side in ("b", "a")
        )
        costs = f"{cpu:,.1f} | {other_cpu:,.1f} | {rate:,.0f} | {other_rate:,.0f} | {rate / other_rate:.2f}"
        click.echo(f"| {name} | {unit} | {costs} |")


def _means(runs: list[dict[str, Any]], workload: str) -> tuple[float, float]:
    """Returns the mean CPU microseconds per unit and the mean units per second."""
    if any("failed" in run for run in runs):
        raise click.ClickException(f"{workload}: {runs}")
    return statistics.fmean(run["server_cpu_us_per_unit"] for run in runs), statistics.fmean(
        run["rate"] for run in runs
    )


@click.command()
@click.option("--kit", type=click.Path(path_type=Path, exists=True, file_okay=False), required=True)
@click.option("--only", default=",".join(DEFAULT_PARTS), help=f"Comma-separated parts of: {', '.join(PARTS)}.")
@click.option("--data", type=click.Path(exists=True, file_okay=False), help="Keeps the large table for later runs.")
def main(kit: Path, only: str, data: str | None) -> None:
    """Prints each result under the page and heading where it belongs."""
    if not BINARY:
        raise click.UsageError("The environment variable RETHINKDB must name RethinkDB's binary.")
    for part in only.split(","):
        pages, command = PARTS[part]
        click.echo(f"\n== {pages}")
        with tempfile.TemporaryDirectory(prefix="report-") as name:
            directory = Path(name)
            if command and "RETHINKDB" not in command:
                _run(command.replace("KIT", str(kit.resolve())).replace("DATA", data or name))
                continue
            rethinkdb = RethinkDB(directory / "rethinkdb", cache_mb=CACHE_MB)
            try:
                if command:
                    _run(command.replace("RETHINKDB", str(rethinkdb.port)))
                else:
                    compare_throughput(kit.resolve(), directory, rethinkdb)
            finally:
                rethinkdb.kill()


def _run(command: str) -> None:
    click.echo(f"   python -m benchmarks.{command}")
    subprocess.run([sys.executable, "-m", *f"benchmarks.{command}".split()], check=True)


if __name__ == "__main__":
    main()
